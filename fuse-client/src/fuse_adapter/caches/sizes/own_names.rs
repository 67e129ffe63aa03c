//! Gives the client a path to any file on its own mount, through a directory that only it can name.
//!
//! A `statx` of such a path does two things. Its LOOKUP brings the attributes that the client chooses, and its result
//! shows what the kernel then has. That needs no privilege and no thread ID. Nothing is ever changed in the directory,
//! so a lookup there never waits for its lock.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fmt;
use std::mem::DropGuard;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use fuser::{Errno, FileAttr, Generation, INodeNo, ReplyEntry};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::state::Seen;
use crate::fuse_adapter::caches::notifier::Notifier;
use crate::fuse_adapter::convert::{file_attr, no_attr};

/// The number of the directory. The cluster's counter never reaches it.
pub(crate) const DIRECTORY: INodeNo = INodeNo(1 << 47);
/// The TTL of the directory, which never changes.
pub(crate) const DIRECTORY_TTL: Duration = Duration::from_hours(24);

/// Returns the attributes for a LOOKUP, at the moment of its arrival.
type Answer = Box<dyn FnOnce() -> Attributes + Send>;

/// The names of one mount.
pub(crate) struct OwnNames {
    directory: String,
    /// Each name is a number, and can be looked up once.
    expected: Mutex<HashMap<u64, Answer>>,
    next: AtomicU64,
}

impl Default for OwnNames {
    fn default() -> Self {
        let directory = format!(".cairn-{:032x}", rand::random::<u128>());
        Self { directory, expected: Mutex::default(), next: AtomicU64::default() }
    }
}

impl fmt::Debug for OwnNames {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("OwnNames").finish_non_exhaustive()
    }
}

/// Returns the attributes of the directory. Without rights for the group, Linux does not ask for an ACL.
pub(crate) fn directory_attr() -> FileAttr {
    FileAttr { perm: 0o100, uid: rustix::process::geteuid().as_raw(), ..no_attr(DIRECTORY, NodeKind::Directory) }
}

impl OwnNames {
    /// Returns whether a LOOKUP is for [`Self::reply`].
    pub(crate) fn has(&self, parent: INodeNo, name: &OsStr) -> bool {
        parent == DIRECTORY || (parent.0 == InodeId::ROOT.0 && *name == *self.directory)
    }

    pub(crate) fn reply(&self, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if parent != DIRECTORY {
            return reply.entry(&DIRECTORY_TTL, &directory_attr(), Generation(0));
        }
        let answer = name.to_str().and_then(|name| self.expected.lock().remove(&name.parse().ok()?));
        match answer {
            Some(answer) => reply.entry(&Duration::ZERO, &file_attr(&answer()), Generation(0)),
            // ENOENT would leave a negative entry.
            None => reply.error(Errno::ENXIO),
        }
    }

    /// Looks a file up, and returns the attributes that the kernel has afterwards. The call waits for the
    /// file's locked pages if the kernel applies another size. It fails if the mount point no longer leads to this mount.
    pub(super) async fn look_up(
        self: &Arc<Self>,
        (notifier, mount_point): (&Notifier, &Path),
        answer: impl FnOnce() -> Attributes + Send + 'static,
    ) -> std::io::Result<Seen> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.expected.lock().insert(number, Box::new(answer));
        let _expected = DropGuard::new(number, |number| drop(self.expected.lock().remove(&number)));
        let path = mount_point.join(&self.directory).join(number.to_string());
        notifier
            .call_mount(move || {
                let flags = AtFlags::STATX_DONT_SYNC | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
                let found = statx(CWD, &path, flags, StatxFlags::BASIC_STATS)?;
                // A failed lookup removes the entry, which would otherwise keep the inode in the kernel's cache.
                let _removed = statx(CWD, &path, flags, StatxFlags::empty());
                let ctime = Timestamp { seconds: found.stx_ctime.tv_sec, nanos: found.stx_ctime.tv_nsec };
                let rights = (u32::from(found.stx_mode) & 0o7777, found.stx_uid, found.stx_gid);
                Ok(Seen { size: found.stx_size, ctime, rights })
            })
            .await
    }
}
