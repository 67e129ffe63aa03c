//! What inotify tells of changes by programs of the same mount, and handles of files.

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::wait_for;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

use super::Case;
use super::seen::Seen;
use super::sys::{
    c, chmod, chown, copy, done, fallocate, file, ftruncate, ignore, link, mkdir, mknod, open, opened, pwrite,
    removexattr, rename, rmdir, setxattr, symlink, truncate, unlink, utimens,
};

pub(super) const CASES: &[(&str, Case)] =
    &[("inotify of a directory", of_a_directory), ("inotify of a file", of_a_file), ("file handles", handles)];

/// The descriptor on which the events of a watch arrive.
struct Watch(OwnedFd);

impl Watch {
    fn new(path: &Path) -> Self {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).expect("inotify");
        inotify::add_watch(&events, path, WatchFlags::from_bits_retain(libc::IN_ALL_EVENTS)).expect("watch");
        Self(events)
    }

    /// Events since the last question.
    fn told(&self) -> String {
        let mut buffer = vec![MaybeUninit::uninit(); 65_536];
        let (mut reader, mut text) = (inotify::Reader::new(&self.0, &mut buffer), Vec::new());
        while let Ok(event) = reader.next() {
            text.push(format!("{:?} {:?}", event.events(), event.file_name()));
        }
        text.join(" ")
    }
}

fn of_a_directory(seen: &mut Seen, folder: &Path) {
    let at = |name: &str| folder.join("watched").join(name);
    mkdir(folder.join("watched"), 0o755).expect("mkdir");
    mkdir(folder.join("outside"), 0o755).expect("mkdir");
    let watch = Watch::new(&folder.join("watched"));
    let mut step = |what: &str, work: &dyn Fn()| {
        work();
        seen.is(what, watch.told());
    };
    step("create, write, close", &|| ignore(file(at("file"), b"content")));
    step("open, read, close", &|| ignore(std::fs::read(at("file")).expect("read")));
    step("write of nothing", &|| ignore(pwrite(&opened(at("file")), b"", 0)));
    step("overwrite", &|| ignore(pwrite(&opened(at("file")), b"C", 0)));
    step("truncate", &|| ignore(truncate(at("file"), 3)));
    step("ftruncate", &|| ignore(ftruncate(&opened(at("file")), 5)));
    step("O_TRUNC", &|| ignore(open(at("file"), libc::O_RDWR | libc::O_TRUNC, 0)));
    step("fallocate", &|| ignore(fallocate(&opened(at("file")), 0, 0, 5_000)));
    step("chmod", &|| ignore(chmod(at("file"), 0o600)));
    step("chown", &|| ignore(chown(at("file"), 1, 1)));
    step("times", &|| ignore(utimens(at("file"), (1, 1), (1, 1))));
    step("setxattr", &|| ignore(setxattr(at("file"), "user.a", b"1", 0)));
    step("removexattr", &|| ignore(removexattr(at("file"), "user.a")));
    step("link", &|| ignore(link(at("file"), at("linked"))));
    step("rename within", &|| ignore(rename(at("file"), at("renamed"), 0)));
    step("rename over", &|| {
        ignore(file(at("victim"), b""));
        ignore(rename(at("renamed"), at("victim"), 0));
    });
    step("rename out", &|| ignore(rename(at("victim"), folder.join("outside/file"), 0)));
    step("rename in", &|| ignore(rename(folder.join("outside/file"), at("file"), 0)));
    step("exchange", &|| {
        ignore(file(folder.join("outside/other"), b""));
        ignore(rename(at("file"), folder.join("outside/other"), libc::RENAME_EXCHANGE));
    });
    step("unlink", &|| ignore(unlink(at("file"))));
    step("unlink of the last name", &|| ignore(unlink(at("linked"))));
    step("mkdir", &|| ignore(mkdir(at("directory"), 0o755)));
    step("create in it", &|| ignore(file(at("directory/file"), b"")));
    step("listing of it", &|| ignore(std::fs::read_dir(at("directory")).expect("readdir").count()));
    step("listing of the watched", &|| ignore(std::fs::read_dir(folder.join("watched")).expect("readdir").count()));
    step("rmdir", &|| {
        unlink(at("directory/file")).expect("unlink");
        ignore(rmdir(at("directory")));
    });
    step("symlink", &|| ignore(symlink("x", at("symlink"))));
    step("readlink", &|| ignore(std::fs::read_link(at("symlink"))));
    step("mkfifo", &|| ignore(mknod(at("fifo"), libc::S_IFIFO | 0o600, 0)));
    step("unlink while open", &|| {
        let own = file(at("open"), b"");
        unlink(at("open")).expect("unlink");
        pwrite(&own, b"x", 0).expect("write");
    });
    step("what fails", &|| {
        assert!(mkdir(at("symlink"), 0o755).is_err());
        assert!(unlink(at("nothing")).is_err());
    });
    // One entry is left, so the events of the removal below do not depend on the order of the listing.
    step("unlink of a FIFO", &|| ignore(unlink(at("fifo"))));
    step("move of the watched", &|| ignore(rename(folder.join("watched"), folder.join("moved"), 0)));
    step("its removal", &|| ignore(std::fs::remove_dir_all(folder.join("moved"))));
}

fn of_a_file(seen: &mut Seen, folder: &Path) {
    let path = folder.join("file");
    let own = file(&path, b"content");
    let watch = Watch::new(&path);
    let mut step = |what: &str, work: &dyn Fn()| {
        work();
        seen.is(what, watch.told());
    };
    step("write", &|| ignore(pwrite(&own, b"x", 0)));
    step("copy onto it", &|| {
        let source = file(folder.join("source"), b"source");
        ignore(copy(&source, 0, &own, 0, 5));
    });
    step("link", &|| ignore(link(&path, folder.join("other"))));
    step("rename", &|| ignore(rename(&path, folder.join("renamed"), 0)));
    step("unlink of one name", &|| ignore(unlink(folder.join("other"))));
    step("unlink of the last", &|| ignore(unlink(folder.join("renamed"))));
    step("write without a name", &|| ignore(pwrite(&own, b"y", 0)));
    drop(own);
    seen.is("the last close, the end of the watch", told_until(&watch, "IGNORED"));
}

/// Collects events until the expected one has come: the kernel reports the end of an inode after the close has returned.
fn told_until(watch: &Watch, expected: &str) -> String {
    let mut batches = Vec::new();
    wait_for(&format!("the inotify event {expected:?}"), Duration::from_secs(60), || {
        batches.extend(Some(watch.told()).filter(|events| !events.is_empty()));
        Some(batches.join(" ")).filter(|events| events.contains(expected))
    })
}

/// What name_to_handle_at(2) fills in.
#[repr(C)]
struct Handle {
    bytes: u32,
    kind: i32,
    data: [u8; 128],
}

impl Handle {
    /// Fills in the handle of a path.
    fn fill(&mut self, path: &Path) -> io::Result<i64> {
        let (call, mut mount) = (libc::SYS_name_to_handle_at, 0_i32);
        // SAFETY: name, handle and number live.
        unsafe { done(libc::syscall(call, libc::AT_FDCWD, c(path).as_ptr(), &raw mut *self, &raw mut mount, 0)) }
    }

    fn open(&mut self, mount: &File) -> io::Result<File> {
        // SAFETY: the handle lives; the descriptor is nobody else's.
        unsafe {
            done(libc::syscall(libc::SYS_open_by_handle_at, mount.as_raw_fd(), &raw mut *self, libc::O_RDONLY))
                .map(|fd| File::from_raw_fd(fd as i32))
        }
    }
}

fn handles(seen: &mut Seen, folder: &Path) {
    ignore(file(folder.join("file"), b"content"));
    mkdir(folder.join("directory"), 0o755).expect("mkdir");
    let mount = File::open(folder).expect("open");
    for name in ["file", "directory"] {
        let (path, renamed) = (folder.join(name), folder.join(format!("{name} renamed")));
        let own = File::open(&path).expect("open");
        let mut handle = Handle { bytes: 128, kind: 0, data: [0; 128] };
        seen.code(format!("{name}: handle"), handle.fill(&path));
        let opened = handle.open(&mount);
        let same =
            opened.and_then(|opened| opened.metadata()).map(|found| found.ino() == own.metadata().expect("stat").ino());
        seen.got(format!("{name}: opened while it is open"), same);
        rename(&path, &renamed, 0).expect("rename");
        seen.code(format!("{name}: opened after a rename"), handle.open(&mount));
        drop(own);
        cairn_cluster_tests::harness::drop_caches();
        seen.code(format!("{name}: opened when nobody has it"), handle.open(&mount));
        unlink(&renamed).or_else(|_| rmdir(&renamed)).expect("remove");
        seen.code(format!("{name}: opened when it is gone"), handle.open(&mount));
    }
}
