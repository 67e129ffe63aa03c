//! System calls as the cases need them, and processes of other users.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, OFlags, RenameFlags, XattrFlags, lgetxattr, lremovexattr, lsetxattr, renameat_with};
pub(crate) use rustix::fs::{link, rmdir, symlink, unlink};

use super::seen::Seen;

/// The mode of fallocate(2) that punches a hole.
pub(crate) const PUNCH: i32 = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;

/// A path for the kernel.
pub(crate) fn c(path: impl AsRef<Path>) -> CString {
    CString::new(path.as_ref().as_os_str().as_bytes()).expect("no NUL in paths of tests")
}

/// What a call of the C library returned, as a result.
pub(crate) fn done(returned: impl Into<i64>) -> io::Result<i64> {
    let returned = returned.into();
    if returned == -1 { Err(io::Error::last_os_error()) } else { Ok(returned) }
}

/// open(2).
pub(crate) fn open(path: impl AsRef<Path>, flags: i32, mode: u32) -> io::Result<File> {
    let path = c(path);
    // SAFETY: the path lives; the descriptor is nobody else's.
    unsafe { done(libc::open(path.as_ptr(), flags | libc::O_CLOEXEC, mode)).map(|fd| File::from_raw_fd(fd as i32)) }
}

/// Opens a file that must exist, for reading and writing.
#[track_caller]
pub(crate) fn opened(path: impl AsRef<Path>) -> File {
    open(path, libc::O_RDWR, 0).expect("open")
}

/// openat(2), followed by a close.
pub(crate) fn open_in(directory: &File, name: &str, flags: OFlags) -> io::Result<()> {
    Ok(rustix::fs::openat(directory, name, flags, 0o644.into()).map(drop)?)
}

/// A new file for reading and writing, with this content.
pub(crate) fn file(path: impl AsRef<Path>, content: &[u8]) -> File {
    let mut file = open(path, libc::O_RDWR | libc::O_CREAT | libc::O_TRUNC, 0o644).expect("create");
    file.write_all(content).expect("write");
    file
}

/// truncate(2).
pub(crate) fn truncate(path: impl AsRef<Path>, size: i64) -> io::Result<()> {
    // SAFETY: the path lives.
    unsafe { done(libc::truncate(c(path).as_ptr(), size)).map(drop) }
}

/// ftruncate(2).
pub(crate) fn ftruncate(file: &File, size: i64) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    unsafe { done(libc::ftruncate(file.as_raw_fd(), size)).map(drop) }
}

/// fallocate(2).
pub(crate) fn fallocate(file: &File, mode: i32, offset: i64, length: i64) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    unsafe { done(libc::fallocate(file.as_raw_fd(), mode, offset, length)).map(drop) }
}

/// pwrite(2).
pub(crate) fn pwrite(file: &File, bytes: &[u8], offset: i64) -> io::Result<i64> {
    // SAFETY: the buffer has that length.
    unsafe { done(libc::pwrite(file.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), offset) as i64) }
}

/// lseek(2).
pub(crate) fn lseek(file: &File, offset: i64, whence: i32) -> io::Result<i64> {
    // SAFETY: the descriptor is open.
    unsafe { done(libc::lseek(file.as_raw_fd(), offset, whence)) }
}

/// copy_file_range(2) from and to an offset.
pub(crate) fn copy(from: &File, mut from_at: i64, to: &File, mut to_at: i64, length: usize) -> io::Result<i64> {
    // SAFETY: the offsets live.
    unsafe { done(libc::copy_file_range(from.as_raw_fd(), &mut from_at, to.as_raw_fd(), &mut to_at, length, 0) as i64) }
}

/// mkdir(2).
pub(crate) fn mkdir(path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
    Ok(rustix::fs::mkdir(path.as_ref(), mode.into())?)
}

/// mknod(2).
pub(crate) fn mknod(path: impl AsRef<Path>, mode: u32, device: u64) -> io::Result<()> {
    // SAFETY: the path lives.
    unsafe { done(libc::mknod(c(path).as_ptr(), mode, device)).map(drop) }
}

/// chmod(2).
pub(crate) fn chmod(path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
    Ok(rustix::fs::chmod(path.as_ref(), mode.into())?)
}

/// lchown(2); -1 leaves.
pub(crate) fn chown(path: impl AsRef<Path>, uid: i64, gid: i64) -> io::Result<()> {
    // SAFETY: the path lives.
    unsafe { done(libc::lchown(c(path).as_ptr(), uid as u32, gid as u32)).map(drop) }
}

/// Sets the owner and the group, and then the mode, which a later change of the owner could alter.
#[track_caller]
pub(crate) fn set_owner_and_mode(path: impl AsRef<Path>, uid: u32, gid: u32, mode: u32) {
    chown(&path, uid.into(), gid.into()).expect("chown");
    chmod(&path, mode).expect("chmod");
}

/// linkat(2) relative to nothing but the working directory.
pub(crate) fn linkat(from: impl AsRef<Path>, to: impl AsRef<Path>, flags: i32) -> io::Result<()> {
    Ok(rustix::fs::linkat(CWD, from.as_ref(), CWD, to.as_ref(), AtFlags::from_bits_retain(flags as u32))?)
}

/// renameat2(2).
pub(crate) fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>, flags: u32) -> io::Result<()> {
    Ok(renameat_with(CWD, from.as_ref(), CWD, to.as_ref(), RenameFlags::from_bits_retain(flags))?)
}

/// access(2) with the effective ids.
pub(crate) fn access(path: impl AsRef<Path>, mode: i32) -> io::Result<()> {
    // SAFETY: the path lives.
    unsafe { done(libc::faccessat(libc::AT_FDCWD, c(path).as_ptr(), mode, libc::AT_EACCESS)).map(drop) }
}

/// utimensat(2) with seconds and nanoseconds, also UTIME_NOW and UTIME_OMIT.
pub(crate) fn utimens(path: impl AsRef<Path>, atime: (i64, i64), mtime: (i64, i64)) -> io::Result<()> {
    let time = |(tv_sec, tv_nsec)| libc::timespec { tv_sec, tv_nsec };
    let (path, times) = (c(path), [time(atime), time(mtime)]);
    // SAFETY: path and times live.
    unsafe { done(libc::utimensat(libc::AT_FDCWD, path.as_ptr(), times.as_ptr(), libc::AT_SYMLINK_NOFOLLOW)).map(drop) }
}

/// setxattr(2), not through symlinks.
pub(crate) fn setxattr(path: impl AsRef<Path>, name: &str, value: &[u8], flags: i32) -> io::Result<()> {
    Ok(lsetxattr(path.as_ref(), name, value, XattrFlags::from_bits_retain(flags as u32))?)
}

/// removexattr(2), not through symlinks.
pub(crate) fn removexattr(path: impl AsRef<Path>, name: &str) -> io::Result<()> {
    Ok(lremovexattr(path.as_ref(), name)?)
}

/// The mode as octal digits.
pub(crate) fn mode(path: impl AsRef<Path>) -> String {
    fs::symlink_metadata(path).map_or_else(|error| error.to_string(), |found| format!("{:o}", found.mode()))
}

/// Mode, user and group.
pub(crate) fn owner(path: impl AsRef<Path>) -> String {
    fs::symlink_metadata(path)
        .map_or_else(|error| error.to_string(), |found| format!("{:o} {}:{}", found.mode(), found.uid(), found.gid()))
}

/// Ids of a process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct User {
    /// User.
    pub(crate) uid: u32,
    /// First group.
    pub(crate) gid: u32,
    /// Supplementary groups.
    pub(crate) groups: &'static [u32],
}

/// The superuser.
pub(crate) const ROOT: User = User { uid: 0, gid: 0, groups: &[] };
/// Nobody special.
pub(crate) const ALICE: User = User { uid: 12_001, gid: 12_001, groups: &[] };
/// Another.
pub(crate) const BOB: User = User { uid: 12_002, gid: 12_002, groups: &[] };
/// A group that is nobody's first.
pub(crate) const CLUB: u32 = 12_900;
/// Alice, also in that group.
pub(crate) const ALICE_OF_CLUB: User = User { uid: 12_001, gid: 12_001, groups: &[CLUB, 12_901] };

impl User {
    fn become_it(&self) -> io::Result<()> {
        // SAFETY: ids are numbers, and the list has that length.
        unsafe {
            done(libc::setgroups(self.groups.len(), self.groups.as_ptr()))?;
            done(libc::setresgid(self.gid, self.gid, self.gid))?;
            done(libc::setresuid(self.uid, self.uid, self.uid))?;
        }
        Ok(())
    }
}

/// Does something in a process of its own whose working directory is the folder, as another user if one
/// is given, and answers how it ended: `exit 0`, or the signal. What it sees is added.
pub(crate) fn child(seen: &mut Seen, folder: &Path, user: Option<User>, work: impl FnOnce(&mut Seen)) -> String {
    let (mut reader, mut writer) = io::pipe().expect("pipe");
    // SAFETY: the child calls nothing that another thread may hold a lock of, but for the allocator's,
    // which the C library takes care of.
    let pid = unsafe { libc::fork() };
    assert!(pid >= 0, "fork: {}", io::Error::last_os_error());
    if pid == 0 {
        drop(reader);
        let mut own = Seen::default();
        let ended = catch_unwind(AssertUnwindSafe(|| {
            std::env::set_current_dir(folder).expect("chdir");
            if let Some(user) = user {
                user.become_it().expect("set ids");
            }
            work(&mut own);
        }));
        if let Err(panic) = ended {
            own.is("panic of a child", panic.downcast_ref::<String>().map_or("", String::as_str));
        }
        let _ = writer.write_all(&own.encode());
        // SAFETY: nothing of the parent's is run at exit.
        unsafe { libc::_exit(0) };
    }
    drop(writer);
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).expect("the child's pipe");
    seen.append_encoded(&bytes);
    let mut status = 0;
    // SAFETY: the status lives.
    unsafe { done(libc::waitpid(pid, &mut status, 0)).expect("waitpid") };
    if libc::WIFSIGNALED(status) {
        format!("signal {}", libc::WTERMSIG(status))
    } else {
        format!("exit {}", libc::WEXITSTATUS(status))
    }
}

/// Like `child`, but records how the process ended under the name `what`.
pub(crate) fn in_child(seen: &mut Seen, what: &str, folder: &Path, work: impl FnOnce(&mut Seen)) {
    let end = child(seen, folder, None, work);
    seen.is(what, end);
}

/// Like `child`, but asserts that the process exits normally.
pub(crate) fn as_user(seen: &mut Seen, folder: &Path, user: User, work: impl FnOnce(&mut Seen)) {
    let end = child(seen, folder, Some(user), work);
    assert_eq!(end, "exit 0");
}

/// getxattr(2), not through symlinks.
pub(crate) fn getxattr(path: impl AsRef<Path>, name: &str) -> io::Result<Vec<u8>> {
    let mut value = vec![0_u8; 70_000];
    let length = lgetxattr(path.as_ref(), name, &mut value[..])?;
    Ok(value[..length].to_vec())
}

/// Drops a value that does not matter, also one that is a plain number.
pub(crate) fn ignore<T>(_: T) {}
