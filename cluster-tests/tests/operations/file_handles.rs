//! A file handle opens nothing outside the directory that a mount has as its root.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape};

/// A `struct file_handle` of FUSE. The words are the two halves of an inode number, and a generation.
#[derive(Clone, Copy)]
#[repr(C)]
struct Handle {
    bytes: u32,
    kind: i32,
    words: [u32; 3],
}

impl Handle {
    fn of(path: &Path) -> Self {
        let (mut handle, mut mount) = (Self { bytes: 12, kind: 0, words: [0; 3] }, 0_i32);
        let (call, path) = (libc::SYS_name_to_handle_at, CString::new(path.as_os_str().as_bytes()).expect("a path"));
        // SAFETY: The path, the handle and the number outlive the call, and the handle has the size that it states.
        let result = unsafe { libc::syscall(call, libc::AT_FDCWD, path.as_ptr(), &raw mut handle, &raw mut mount, 0) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        handle
    }

    /// Returns the handle of another inode in the same snapshot or the same kind of directory. The upper half of a
    /// small inode number is only its tag.
    fn with_inode_of(self, other: Self) -> Self {
        Self { words: [self.words[0], other.words[1], self.words[2]], ..self }
    }

    /// Returns the text of a file, or the error number.
    fn read(&self, mount: &File) -> Result<String, Option<i32>> {
        // SAFETY: The call only reads the handle.
        let descriptor = unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount.as_raw_fd(), &raw const *self, 0) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error().raw_os_error());
        }
        // SAFETY: The call has returned a new descriptor, which nothing else owns.
        let (mut file, mut text) = (unsafe { File::from_raw_fd(descriptor as i32) }, String::new());
        file.read_to_string(&mut text).map(|_| text).map_err(|error| error.raw_os_error())
    }
}

#[test]
fn a_file_handle_opens_nothing_outside_the_root_of_its_mount() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let all = cluster.mount(1);
    for path in ["other/file", "own/seen", "own/deep/file", "other/linked"] {
        fs::create_dir_all(all.join(path).parent().expect("a directory")).expect("mkdir");
        fs::write(all.join(path), path).expect("write");
    }
    fs::hard_link(all.join("other/linked"), all.join("own/linked")).expect("link");
    cluster.administer(&["snapshot", "create", "/", "all"]);
    cluster.administer(&["snapshot", "create", "/other", "private"]);
    let mount = OwnMount::nearby(&cluster, "volume", &cluster.issue("volume"), &["--folder", "/own"]);
    let (root, live) = (File::open(mount.point()).expect("open"), |path: &str| Handle::of(&all.join(path)));
    let [past, snapshots] = [".snapshots/all/seen", ".snapshots"].map(|path| Handle::of(&mount.point().join(path)));

    for path in ["own/deep/file", "other/linked"] {
        assert_eq!(live(path).read(&root).as_deref(), Ok(path));
        assert_eq!(past.with_inode_of(live(path)).read(&root).as_deref(), Ok(path));
    }
    // In this mount, the number of `/own` stands for the root of the cluster.
    for path in ["other/file", "other", "own"] {
        for handle in [live(path), past.with_inode_of(live(path)), snapshots.with_inode_of(live(path))] {
            assert_eq!(handle.read(&root), Err(Some(libc::ESTALE)), "{path}, {:x?}", handle.words);
        }
    }
}
