//! Looks up a directory entry or an inode's attributes through the client's own mount. Such a call waits for this
//! client's responses, so it must run on one of the threads of [`super::lock_waiters`].

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags, open, openat, statx};
use rustix::io::{Errno, Result};

use crate::fuse_adapter::callers::procfs;

/// The type of a FUSE file handle that contains no parent (`FILEID_INO64_GEN`).
const HANDLE_TYPE: i32 = 0x81;
/// Opens an inode without sending a request of its own.
const PATH_ONLY: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
const DIRECTORY: OFlags = PATH_ONLY.union(OFlags::DIRECTORY);

/// An entry to look up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) parent: InodeId,
    /// The names that lead from the mount point to the parent, if they are known.
    pub(crate) path: Option<Vec<Name>>,
    pub(crate) name: Name,
}

/// A `struct file_handle` with the two halves of an inode number and a generation.
#[repr(C)]
struct Handle {
    bytes: u32,
    kind: i32,
    words: [u32; 3],
}

/// Looks up an entry below a mount point. ESTALE means that another call held a lock that the kernel needed.
pub(crate) fn look_up(mount_point: &Path, target: &Target) -> Result<()> {
    // A handle works even if directories above the parent have moved, but it needs CAP_DAC_READ_SEARCH.
    let parent = by_handle(mount_point, target.parent).or_else(|_| {
        let names = target.path.as_ref().ok_or(Errno::NOENT)?;
        names.iter().try_fold(open(mount_point, DIRECTORY, Mode::empty())?, |above, name| below(&above, name))
    })?;
    below(&parent, &target.name).map(drop)
}

/// Makes the kernel fetch the attributes of an inode. This needs file handles, and CAP_DAC_READ_SEARCH.
pub(crate) fn fetch_attributes(mount_point: &Path, inode: InodeId) -> Result<()> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
    statx(by_handle(mount_point, inode)?, "", flags, StatxFlags::BASIC_STATS).map(drop)
}

/// Makes the path walk of an `open` check the permissions of the root, and then those of a directory. Linux refuses to
/// open a directory for writing. The second check needs file handles, and CAP_DAC_READ_SEARCH.
pub(crate) fn walk_through(mount_point: &Path, directory: InodeId) -> Result<()> {
    let flags = OFlags::WRONLY | OFlags::CLOEXEC;
    let _refused = open(mount_point.join("."), flags, Mode::empty());
    let _refused = openat(by_handle(mount_point, directory)?, ".", flags, Mode::empty());
    Ok(())
}

/// Returns whether a request comes from this process.
pub(crate) fn is_own_thread(thread: u32) -> bool {
    procfs::path(std::process::id(), &format!("task/{thread}")).is_ok_and(|path| path.exists())
}

fn below(directory: &OwnedFd, name: &Name) -> Result<OwnedFd> {
    openat(directory, name.as_bytes(), DIRECTORY, Mode::empty())
}

fn by_handle(mount_point: &Path, inode: InodeId) -> Result<OwnedFd> {
    let mount = open(mount_point, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let handle = Handle { bytes: 12, kind: HANDLE_TYPE, words: [(inode.0 >> 32) as u32, inode.0 as u32, 0] };
    // SAFETY: The call only reads the handle, which outlives it and has the size that it states.
    match unsafe { libc::syscall(libc::SYS_open_by_handle_at, mount.as_raw_fd(), &raw const handle, PATH_ONLY.bits()) }
    {
        ..0 => Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO)),
        // SAFETY: The call has returned a new descriptor, which nothing else owns.
        descriptor => Ok(unsafe { OwnedFd::from_raw_fd(descriptor as i32) }),
    }
}
