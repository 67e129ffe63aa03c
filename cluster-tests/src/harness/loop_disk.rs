//! A new file system of one of the supported types on a loop device.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::mount::{UnmountFlags, unmount};

use super::programs::{require_program, run};

/// The file systems that servers support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// ext4.
    Ext4,
    /// XFS, which needs at least 300 MiB.
    Xfs,
    /// btrfs, which needs at least 128 MiB.
    Btrfs,
}

impl FileSystem {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Ext4, Self::Xfs, Self::Btrfs];

    /// Returns the program that creates it, and the Debian package of that program.
    fn tool(self) -> (&'static str, &'static str) {
        match self {
            Self::Ext4 => ("mkfs.ext4", "e2fsprogs"),
            Self::Xfs => ("mkfs.xfs", "xfsprogs"),
            Self::Btrfs => ("mkfs.btrfs", "btrfs-progs"),
        }
    }
}

/// The mounted file system. It is unmounted when dropped.
pub struct LoopDisk {
    image: tempfile::NamedTempFile,
    point: PathBuf,
}

impl LoopDisk {
    /// Creates an empty file system with its default options in a sparse image, and mounts it on `point`.
    pub fn mount(file_system: FileSystem, mib: u64, point: &Path) -> Self {
        let (program, package) = file_system.tool();
        require_program(program, package);
        let image = tempfile::Builder::new().prefix("cairn-disk-").tempfile().expect("image");
        image.as_file().set_len(mib << 20).expect("image");
        run(Command::new(program).arg("-q").arg(image.path()));
        fs::create_dir_all(point).expect("mount point");
        let disk = Self { image, point: point.to_owned() };
        disk.attach("defaults");
        if file_system == FileSystem::Ext4 {
            fs::remove_dir(point.join("lost+found")).expect("ext4 has it");
        }
        fs::set_permissions(point, fs::Permissions::from_mode(0o700)).expect("chmod");
        disk
    }

    /// Unmounts and mounts it, so that later reads come from the device.
    pub fn remount(&self) {
        self.remount_with("defaults");
    }

    /// Unmounts it, and mounts it with these options.
    pub fn remount_with(&self, options: &str) {
        unmount(&self.point, UnmountFlags::empty()).expect("nothing uses it");
        self.attach(options);
    }

    /// Returns the bytes in use according to `statvfs`, after all pending changes are written.
    pub fn used_bytes(&self) -> u64 {
        let root = File::open(&self.point).expect("open");
        rustix::fs::syncfs(&root).expect("syncfs");
        let space = rustix::fs::fstatvfs(&root).expect("statvfs");
        (space.f_blocks - space.f_bfree) * space.f_frsize
    }

    /// Makes all writers sleep until the result is dropped. Not even SIGKILL wakes them.
    #[must_use]
    pub fn freeze(&self) -> FrozenDisk<'_> {
        run(Command::new("fsfreeze").arg("--freeze").arg(&self.point));
        FrozenDisk(self)
    }

    fn attach(&self, options: &str) {
        // mount(8) creates a loop device that is removed with the mount.
        run(Command::new("mount").args(["-o", "loop", "-o", options]).arg(self.image.path()).arg(&self.point));
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.point, UnmountFlags::DETACH) {
            eprintln!("cannot unmount {}: {error}", self.point.display());
        }
    }
}

/// A frozen file system. It works again when this value is dropped.
pub struct FrozenDisk<'d>(&'d LoopDisk);

impl Drop for FrozenDisk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0.point).status();
    }
}
