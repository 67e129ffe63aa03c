//! Files that are made without a name (O_TMPFILE), and get their first one later, or none.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use cairn_cluster_tests::harness::drop_caches;
use rustix::fs::XattrFlags;

use super::seen::Seen;
use super::sys::{
    ALICE, ALICE_OF_CLUB, CLUB, as_user, file, ftruncate, getxattr, ignore, linkat, mkdir, open, pwrite, rename,
    set_owner_and_mode, setxattr, unlink,
};
use super::{Case, Case2};

pub(super) const CASES: &[(&str, Case)] =
    &[("files without a name", unnamed), ("who has files without a name", owners)];
pub(super) const CASES_OF_TWO: &[(&str, Case2)] = &[("named on one mount, read on the other", on_two)];

fn temporary(folder: &Path, flags: i32, mode: u32) -> io::Result<File> {
    open(folder, libc::O_RDWR | libc::O_TMPFILE | flags, mode)
}

/// Gives an open file a name, as open(2) says.
fn name(own: &File, path: impl AsRef<Path>) -> io::Result<()> {
    linkat(format!("/proc/self/fd/{}", own.as_raw_fd()), path, libc::AT_SYMLINK_FOLLOW)
}

fn unnamed(seen: &mut Seen, folder: &Path) {
    let names = |seen: &mut Seen, what: &str| {
        let listed = fs::read_dir(folder).map(|entries| entries.count());
        seen.got(format!("{what}: names in the directory"), listed);
    };
    let before = fs::metadata(folder).expect("stat");
    let own = temporary(folder, 0, 0o640).expect("O_TMPFILE");
    let after = fs::metadata(folder).expect("stat");
    let times = |found: &fs::Metadata| (found.mtime(), found.mtime_nsec(), found.ctime(), found.ctime_nsec());
    seen.is("the directory has changed", times(&before) != times(&after));
    names(seen, "made");
    let shown = |own: &File| {
        own.metadata().map(|found| format!("{:o} {} links, {} bytes", found.mode(), found.nlink(), found.len()))
    };
    seen.got("made", shown(&own));
    seen.got("write", pwrite(&own, &[7; 300_000], 10));
    seen.code("fsync", own.sync_all());
    let path = format!("/proc/self/fd/{}", own.as_raw_fd());
    seen.code("an attribute", rustix::fs::setxattr(path, "user.a", b"kept", XattrFlags::empty()));
    drop_caches();
    let mut bytes = [1; 20];
    seen.got("read", own.read_at(&mut bytes, 0));
    seen.is("its bytes", format!("{bytes:?}"));
    seen.got("written", shown(&own));
    seen.code("a name that is taken", name(&own, folder.join("..")));
    seen.code("a name", name(&own, folder.join("named")));
    seen.got("named", shown(&own));
    names(seen, "named");
    seen.got("its attribute by name", getxattr(folder.join("named"), "user.a").map(|value| value.len()));
    seen.is("it is the same", fs::metadata(folder.join("named")).expect("stat").ino() == own.metadata().unwrap().ino());
    seen.code("a second name", name(&own, folder.join("second")));
    seen.got("named twice", shown(&own));
    unlink(folder.join("named")).expect("unlink");
    unlink(folder.join("second")).expect("unlink");
    seen.got("unlinked", shown(&own));
    seen.code("a name for what had one", name(&own, folder.join("again")));
    // What was never synced goes along with the name.
    let own = temporary(folder, 0, 0o600).expect("O_TMPFILE");
    pwrite(&own, b"never synced", 0).expect("write");
    seen.code("a name for unsynced bytes", name(&own, folder.join("unsynced")));
    drop(own);
    drop_caches();
    seen.got("unsynced bytes by name", fs::read_to_string(folder.join("unsynced")));
    // It replaces a file by a rename, as programs do it that write safely.
    let own = temporary(folder, 0, 0o600).expect("O_TMPFILE");
    pwrite(&own, b"new", 0).expect("write");
    seen.code("a name that another file has", name(&own, folder.join("unsynced")));
    name(&own, folder.join("new")).expect("link");
    seen.code("rename over it", rename(folder.join("new"), folder.join("unsynced"), 0));
    seen.got("after the rename", fs::read_to_string(folder.join("unsynced")));
    let own = temporary(folder, libc::O_EXCL, 0o600).expect("O_TMPFILE");
    seen.got("with O_EXCL", shown(&own));
    seen.code("a name with O_EXCL", name(&own, folder.join("exclusive")));
    let own = open(folder, libc::O_WRONLY | libc::O_TMPFILE, 0o600).expect("O_TMPFILE");
    seen.got("write only", pwrite(&own, b"x", 0));
    seen.code("read of write only", own.read_at(&mut bytes, 0));
    seen.code("O_APPEND", temporary(folder, libc::O_APPEND, 0o600).and_then(|own| ftruncate(&own, 5)));
    seen.code("where nothing is", temporary(&folder.join("nothing"), 0, 0o600));
    let many: Vec<File> = (0..50).map(|_| temporary(folder, 0, 0o600).expect("O_TMPFILE")).collect();
    for (number, own) in many.iter().enumerate() {
        pwrite(own, &[number as u8; 5_000], 0).expect("write");
    }
    let right = many.iter().enumerate().all(|(number, own)| {
        let mut bytes = [0; 5_000];
        own.read_exact_at(&mut bytes, 0).is_ok() && bytes == [number as u8; 5_000]
    });
    seen.is("many at once have their bytes", right);
    drop(many);
    names(seen, "in the end");
}

fn owners(seen: &mut Seen, folder: &Path) {
    let shared = folder.join("shared");
    mkdir(&shared, 0o755).expect("mkdir");
    set_owner_and_mode(&shared, 0, CLUB, 0o2777);
    mkdir(folder.join("closed"), 0o755).expect("mkdir");
    for (who, user) in [("a member", ALICE_OF_CLUB), ("another", ALICE)] {
        as_user(seen, folder, user, |seen| {
            rustix::process::umask(0o027.into());
            for (what, mode) in [("666", 0o666), ("2777", 0o2777), ("2767", 0o2767), ("0", 0)] {
                let own = temporary(&shared, 0, mode).expect("O_TMPFILE");
                let found = own.metadata().expect("fstat");
                let text = format!("{:o} {} {}", found.mode(), found.uid(), found.gid());
                seen.is(format!("{what} by {who}"), text);
                seen.code(format!("a name for {what} by {who}"), name(&own, shared.join(format!("{what} {who}"))));
            }
            seen.code(format!("where {who} may not write"), temporary(Path::new("closed"), 0, 0o600));
        });
    }
    // A default access control list counts, and the umask then does not.
    let list =
        [2, 0, 0, 0, 1, 0, 7, 0, 255, 255, 255, 255, 4, 0, 5, 0, 255, 255, 255, 255, 32, 0, 0, 0, 255, 255, 255, 255];
    setxattr(&shared, "system.posix_acl_default", &list, 0).expect("setxattr");
    as_user(seen, folder, ALICE, |seen| {
        rustix::process::umask(0o077.into());
        let own = temporary(&shared, 0, 0o777).expect("O_TMPFILE");
        seen.got("under a default list", own.metadata().map(|found| format!("{:o}", found.mode())));
    });
}

fn on_two(seen: &mut Seen, one: &Path, two: &Path) {
    for round in 0..5_u8 {
        let own = temporary(one, 0, 0o644).expect("O_TMPFILE");
        pwrite(&own, &[round; 100_000], 0).expect("write");
        seen.code("the name before, there", fs::metadata(two.join(format!("named {round}"))));
        name(&own, one.join(format!("named {round}"))).expect("link");
        let bytes = fs::read(two.join(format!("named {round}")));
        seen.got("its bytes there", bytes.map(|bytes| bytes == [round; 100_000]));
        seen.got("its links there", fs::metadata(two.join(format!("named {round}"))).map(|found| found.nlink()));
        pwrite(&own, b"later", 5).expect("write");
        let bytes = fs::read(two.join(format!("named {round}"))).expect("read");
        seen.is("what is written later, there", String::from_utf8_lossy(&bytes[5..10]));
        unlink(two.join(format!("named {round}"))).expect("unlink");
        seen.got("its links when it is unlinked there", own.metadata().map(|found| found.nlink()));
        seen.code("a name again", name(&own, one.join("again")));
    }
    ignore(file(one.join("last"), b""));
}
