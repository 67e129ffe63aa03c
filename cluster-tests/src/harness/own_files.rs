//! Mounts of a test's own: it changes `/etc`, `/sbin` and `/dev/fuse` as an administrator does, and nobody else sees that.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use cairn_runtime::{config, mount_table};
use rustix::fs::{FileType, Mode, makedev, mknodat};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_change, unmount};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::cluster::DevCluster;
use super::programs::program;

/// Folders that can be changed.
const CHANGED: [&str; 3] = ["/etc", "/sbin", "/var/log"];
/// What mount(8) and umount(8) look for.
const HELPERS: [&str; 3] = ["mount.cairn", "mount.fuse.cairn", "umount.fuse.cairn"];

/// The thread that made it has them, and what that thread starts from then on: begin a test with it.
pub struct OwnFiles {
    folder: tempfile::TempDir,
}

impl OwnFiles {
    /// With the helpers of mount(8) in place.
    ///
    /// # Panics
    /// If this is not root.
    pub fn with_helpers() -> Self {
        // SAFETY: it takes the table of mounts away from this thread and those it will start, and no descriptor.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.expect("mounts of its own need root");
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).expect("private mounts");
        // Copies of other tests' mounts would keep those file systems and their caches alive after they are unmounted.
        for other in mount_table::all().expect("the mount table") {
            let source = other.source.to_string_lossy();
            let is_loop = other.kind == "ext4" && source.starts_with("/dev/loop");
            let is_disk = matches!(&*source, "cairn-small-disk" | "cairn-thin-disk");
            if other.kind.starts_with("fuse") || is_disk || (is_loop && other.path.starts_with(std::env::temp_dir())) {
                let _ = unmount(&other.path, UnmountFlags::DETACH);
            }
        }
        let folder = tempfile::Builder::new().prefix("cairn-files-").tempdir().expect("temporary folder");
        let own = Self { folder };
        mount("cairn-files", own.path(""), "tmpfs", MountFlags::empty(), c"mode=755").expect("a file system in memory");
        for (number, changed) in CHANGED.into_iter().enumerate() {
            let below = fs::canonicalize(changed).expect("every machine has it");
            let (upper, work) = (own.path(&format!("upper{number}")), own.path(&format!("work{number}")));
            fs::create_dir(&upper).and_then(|()| fs::create_dir(&work)).expect("mkdir");
            let (lower, upper, work) = (below.display(), upper.display(), work.display());
            let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
            let options = std::ffi::CString::new(options).expect("paths of tests have no zero bytes");
            mount("cairn-files", &below, "overlay", MountFlags::empty(), options.as_c_str()).expect("an overlay");
        }
        // What mount(8) writes down of a mount.
        fs::create_dir_all("/run/mount").expect("mkdir");
        mount("cairn-files", "/run/mount", "tmpfs", MountFlags::empty(), c"mode=755").expect("a file system in memory");
        // Where ordinary users reach it, too.
        let installed = own.path("cairn-mount");
        File::create(&installed).expect("create");
        mount_bind(program("cairn-mount"), &installed).expect("a bind mount");
        for helper in HELPERS {
            let link = Path::new("/sbin").join(helper);
            // The machine's own, if Cairn is installed.
            let _ = fs::remove_file(&link);
            symlink(&installed, link).expect("link");
        }
        own
    }

    /// A path among them.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// An empty folder to mount at.
    pub fn mount_point(&self, name: &str) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(&path).expect("mkdir");
        path
    }

    /// Writes `/etc/cairn/NAME.toml` for a mount of this cluster.
    pub fn configure(&self, cluster: &DevCluster, name: &str) {
        let mut config = config::load(&cluster.config("mount1")).expect("configuration");
        config.metrics = None;
        fs::create_dir_all("/etc/cairn").expect("mkdir");
        fs::write(format!("/etc/cairn/{name}.toml"), config.to_toml().expect("TOML")).expect("write");
    }

    /// Lets ordinary users open `/dev/fuse`, as distributions do.
    pub fn open_fuse_to_users(&self) {
        let device = self.path("fuse");
        mknodat(rustix::fs::CWD, &device, FileType::CharacterDevice, Mode::empty(), makedev(10, 229)).expect("mknod");
        fs::set_permissions(&device, Permissions::from_mode(0o666)).expect("chmod");
        mount_bind(&device, "/dev/fuse").expect("a bind mount");
    }
}

impl Drop for OwnFiles {
    fn drop(&mut self) {
        let _ = unmount(self.folder.path(), UnmountFlags::DETACH);
    }
}
