//! Read-only queries about file locks. The cost of a query grows with the number of locks on the file, and that number
//! is limited. Each session can add a few retained locks beyond the limit.

use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{HeldLock, LockOwner, LockRange, LockRequest};

use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{self, Lock};
use crate::storage::{ReadView, StorageError};

/// Returns all locks on a file, grouped by owner.
pub fn held(view: &dyn ReadView, inode: InodeId) -> Result<Vec<HeldLock>, StorageError> {
    scan(view, keys::locks(inode))
}

/// Returns the locks that a request must respect. These are the recorded locks, and a write lock on the whole file for
/// each silent client that may have granted locks locally. The latter do not apply to a `requester` that is such a
/// client itself, because it must be able to report its locks.
pub fn in_effect(
    view: &dyn ReadView,
    inode: InodeId,
    requester: Option<SessionId>,
) -> Result<Vec<HeldLock>, StorageError> {
    let (mut locks, silent) = (held(view, inode)?, possible_lock_holders(view, inode)?);
    if requester.is_none_or(|requester| !silent.contains(&requester)) {
        locks.extend(silent.into_iter().map(any_lock_of));
    }
    Ok(locks)
}

fn any_lock_of(session: SessionId) -> HeldLock {
    HeldLock { session, owner: LockOwner::UNKNOWN, range: LockRange::WHOLE, write: true, pid: 0 }
}

/// Returns the live sessions that may have granted locks on a file under a lease that is now a claim.
fn possible_lock_holders(view: &dyn ReadView, id: InodeId) -> Result<Vec<SessionId>, StorageError> {
    let mut holders = Vec::new();
    for (session, claim) in read::claims_of_others(view, None, id)? {
        if claim.may_have_locks() && read::is_served(view, session)? {
            holders.push(session);
        }
    }
    Ok(holders)
}

/// Returns the locks that one session has on a file.
pub(crate) fn held_by(view: &dyn ReadView, inode: InodeId, session: SessionId) -> Result<Vec<HeldLock>, StorageError> {
    scan(view, keys::locks_of_session(inode, session))
}

/// Returns up to `limit` locks across all files. Do not use this on a request path.
pub fn all(view: &dyn ReadView, limit: usize) -> Result<Vec<(InodeId, HeldLock)>, StorageError> {
    let mut found = Vec::new();
    read::scan(view, keys::table_range(Table::Lock, VOLUME), Direction::Forward, &mut |key, value| {
        if found.len() == limit {
            return Ok(ControlFlow::Break(()));
        }
        found.push(lock_of(key, value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Returns the lock with the lowest start offset among those that conflict with a session's lock request. It is a
/// retained lock only if no other one conflicts.
pub(crate) fn conflicting_lock(
    view: &dyn ReadView,
    session: SessionId,
    lock: &LockRequest,
) -> Result<Option<HeldLock>, StorageError> {
    let mut held = in_effect(view, lock.inode, Some(session))?;
    if lock.owner == LockOwner::UNKNOWN {
        // The client wants to grant locks locally. The claim of an expired session would not learn of those locks.
        let claims = read::claims_of_others(view, Some(session), lock.inode)?;
        held.extend(claims.iter().filter(|(_, claim)| claim.may_have_locks()).map(|(other, _)| any_lock_of(*other)));
        // Nor would a session whose locked file has had the same name.
        let predecessors = super::former_names::predecessors(view, session, lock.inode)?;
        held.extend(predecessors.into_iter().map(|(other, _)| any_lock_of(other)));
    }
    Ok(held
        .into_iter()
        .filter(|other| other.blocks(session, lock))
        .min_by_key(|other| (other.owner.is_retained(), other.range.start)))
}

fn scan(view: &dyn ReadView, range: (Vec<u8>, Vec<u8>)) -> Result<Vec<HeldLock>, StorageError> {
    let mut found = Vec::new();
    read::scan(view, range, Direction::Forward, &mut |key, value| {
        found.push(lock_of(key, value)?.1);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

fn lock_of(key: &[u8], value: &[u8]) -> Result<(InodeId, HeldLock), StorageError> {
    let mut fields = KeyFields::of(key);
    let (inode, session) = (InodeId(fields.u64()?), SessionId(fields.u64()?));
    let owner = fields.lock_owner()?;
    let start = fields.u64()?;
    fields.end()?;
    let Lock { end, write, pid } = records::decode(value)?;
    Ok((inode, HeldLock { session, owner, range: LockRange { start, end }, write, pid }))
}
