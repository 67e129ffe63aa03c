//! Determines the owner of a lock request. A `flock` lock belongs to its handle, and an `fcntl` lock to the owner that
//! the kernel names, which is a process or an open file. The client need not know which of the two it is.
//!
//! A client of release 0.4.0 or older has chosen other owners. The locks that it has handed over keep them, and are
//! found again as far as the request allows. If one is not found, it conflicts with the request.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::{LockKind, LockOwner};
use serde::{Deserialize, Serialize};

use crate::lock_table::LockTable;

/// The system call that has made a lock request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockCall {
    /// flock(2).
    Flock,
    /// fcntl(2), for a POSIX lock or an open file description lock.
    Fcntl,
    /// The request was waiting when a client of release 0.4.0 or older handed the mount over.
    #[default]
    Unknown,
}

/// What the kernel says about the origin of a lock request.
#[derive(Clone, Copy, Debug)]
pub struct LockOrigin {
    /// The system call.
    pub call: LockCall,
    /// The file.
    pub inode: InodeId,
    /// The handle of the open file.
    pub handle: u64,
    /// The kernel's ID of the owner.
    pub kernel_owner: u64,
    /// The calling process, or `None` for an unlock.
    pub pid: Option<u32>,
}

/// Returns the owner. `observed` is the kind of the caller's system call, if that is known. It is awaited only for the
/// locks of older clients.
pub(crate) async fn owner_of(
    table: &LockTable,
    origin: LockOrigin,
    observed: impl Future<Output = Option<LockKind>>,
) -> LockOwner {
    let LockOrigin { call, inode, handle, kernel_owner, pid } = origin;
    let of_handle = |kind| LockOwner { kind, id: handle };
    let of_kernel = |kind| LockOwner { kind, id: kernel_owner };
    let has = |owner| table.has(inode, owner);
    let usual = if call == LockCall::Flock { of_handle(LockKind::Flock) } else { of_kernel(LockKind::Posix) };
    if let Some(owner) = [usual, of_kernel(LockKind::Unseen)].into_iter().find(|owner| has(*owner)) {
        return owner;
    }
    // Forked processes share the handle, so only the process that has such a lock may replace it.
    if let Some(holder) = table.process_of(inode, of_handle(LockKind::Unseen))
        && (call == LockCall::Flock || pid.is_none_or(|pid| pid != 0 && pid == holder))
    {
        return of_handle(LockKind::Unseen);
    }
    let has_ofd = has(of_handle(LockKind::Ofd));
    if call == LockCall::Flock || (call == LockCall::Fcntl && !has_ofd) {
        return usual;
    }
    match (call, observed.await) {
        (_, Some(LockKind::Ofd)) if has_ofd => of_handle(LockKind::Ofd),
        (LockCall::Unknown, Some(LockKind::Flock)) => of_handle(LockKind::Flock),
        (LockCall::Unknown, None) => of_kernel(LockKind::Unseen),
        _ => usual,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_proto::protocol::locks::LockKind::{Flock, Ofd, Posix, Unseen};
    use cairn_proto::protocol::locks::{LockRange, LockRequest};
    use futures::FutureExt;

    use super::*;

    const FILE: InodeId = InodeId(7);
    const HANDLE: u64 = 5;
    const KERNEL: u64 = 9000;

    /// Returns the owner of a request while process 1 has a lock as `held`.
    fn owner(held: &[(LockKind, u64)], call: LockCall, pid: Option<u32>, seen: Option<LockKind>) -> (LockKind, u64) {
        let table = Arc::new(LockTable::default());
        for &(kind, id) in held {
            let (owner, range) = (LockOwner { kind, id }, LockRange::WHOLE);
            table.enter(FILE, owner).given(&LockRequest { inode: FILE, owner, range, write: true, pid: 1 }, HANDLE);
        }
        let origin = LockOrigin { call, inode: FILE, handle: HANDLE, kernel_owner: KERNEL, pid };
        let owner = owner_of(&table, origin, async { seen }).now_or_never().unwrap();
        (owner.kind, owner.id)
    }

    #[test]
    fn the_owner_of_a_new_lock_does_not_depend_on_what_is_observed() {
        for seen in [None, Some(Posix), Some(Ofd), Some(Flock)] {
            assert_eq!(owner(&[], LockCall::Flock, Some(1), seen), (Flock, HANDLE));
            assert_eq!(owner(&[(Flock, HANDLE)], LockCall::Fcntl, None, seen), (Posix, KERNEL));
        }
    }

    #[test]
    fn the_lock_of_an_older_client_is_found_only_by_its_owner() {
        assert_eq!(owner(&[(Ofd, HANDLE)], LockCall::Fcntl, None, Some(Ofd)), (Ofd, HANDLE));
        for seen in [None, Some(Posix)] {
            assert_eq!(owner(&[(Ofd, HANDLE)], LockCall::Fcntl, None, seen), (Posix, KERNEL));
        }
        let unseen = |call, pid| owner(&[(Unseen, HANDLE)], call, pid, None);
        assert_eq!([None, Some(1)].map(|pid| unseen(LockCall::Fcntl, pid)), [(Unseen, HANDLE); 2]);
        assert_eq!([Some(0), Some(2)].map(|pid| unseen(LockCall::Fcntl, pid)), [(Posix, KERNEL); 2]);
        assert_eq!(unseen(LockCall::Flock, Some(2)), (Unseen, HANDLE));
    }

    #[test]
    fn a_wait_of_unknown_kind_conflicts_with_every_kind_and_is_found_again() {
        let waits = [None, Some(Flock), Some(Ofd)].map(|seen| owner(&[], LockCall::Unknown, Some(1), seen));
        assert_eq!(waits, [(Unseen, KERNEL), (Flock, HANDLE), (Posix, KERNEL)]);
        for call in [LockCall::Flock, LockCall::Fcntl] {
            assert_eq!(owner(&[(Unseen, KERNEL)], call, None, None), (Unseen, KERNEL));
        }
    }
}
