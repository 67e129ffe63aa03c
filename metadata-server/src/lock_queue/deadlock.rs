//! Detects deadlocks (EDEADLK) as Linux does. Only the owners of POSIX locks are considered, because other locks are
//! not tied to a process that could be blocked. An owner counts as waiting if any of its threads is waiting.

use std::collections::BTreeSet;

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRequest};

use super::{LockQueue, Locks};
use crate::storage::StorageError;

/// The maximum number of owners that one search visits. A larger deadlock may go undetected, but most deadlocks involve
/// only two processes.
const MAX_OWNERS: usize = 256;

type Owner = (SessionId, LockOwner);

/// Returns whether waiting for `lock` would deadlock. This is the case if the holder of a conflicting lock is itself
/// waiting, directly or indirectly, for the owner that requests `lock`.
pub(super) fn would_deadlock(
    queue: &LockQueue,
    session: SessionId,
    lock: &LockRequest,
    locks: &Locks<'_>,
) -> Result<bool, StorageError> {
    if lock.owner.kind != LockKind::Posix {
        return Ok(false);
    }
    let mut seen: BTreeSet<Owner> = BTreeSet::new();
    let mut open: Vec<Owner> = conflicting_owners(&locks(lock.inode)?, session, lock);
    while let Some(owner) = open.pop() {
        if owner == (session, lock.owner) {
            return Ok(true);
        }
        if seen.len() == MAX_OWNERS || !seen.insert(owner) {
            continue;
        }
        for waited in queue.waits_of(owner.0).filter(|waited| waited.owner == owner.1) {
            open.extend(conflicting_owners(&locks(waited.inode)?, owner.0, waited));
        }
    }
    Ok(false)
}

fn conflicting_owners(held: &[HeldLock], session: SessionId, lock: &LockRequest) -> Vec<Owner> {
    let others = held.iter().filter(|other| other.owner.kind == LockKind::Posix && other.blocks(session, lock));
    others.map(|other| (other.session, other.owner)).collect()
}
