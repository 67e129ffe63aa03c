//! Read-only queries about file locks. The cost of a query grows with the number of locks on the file, and that number
//! is limited. Each session can add a few retained locks beyond the limit.

use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{HeldLock, LockOwner, LockRange, LockRequest};
use cairn_proto::shared_memory;

use super::ancestry;
use super::keys::{self, KeyFields, Table, VOLUME};
use super::migrate::rules::Rule;
use super::read::{self, Direction};
use super::records::{self, Lock};
use crate::storage::{ReadView, StorageError};

/// The number of a file's hard links whose names are examined. Any further link may have the name of shared memory.
const LINKS_MAX: usize = 64;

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

/// Works like [`in_effect`] for one request. If it announces shared memory, the locks of other sessions on its bytes count
/// as write locks.
pub fn faced_by(view: &dyn ReadView, session: SessionId, lock: &LockRequest) -> Result<Vec<HeldLock>, StorageError> {
    let mut held = in_effect(view, lock.inode, Some(session))?;
    exclude_other_mounts(view, session, lock, &mut held)?;
    Ok(held)
}

/// Turns the locks of other sessions into write locks if a request announces shared memory on their bytes, and returns
/// whether it has done so. The locks of one session alone cost no read.
fn exclude_other_mounts(
    view: &dyn ReadView,
    session: SessionId,
    lock: &LockRequest,
    held: &mut [HeldLock],
) -> Result<bool, StorageError> {
    let Some(bytes) = shared_memory::guarded_bytes(lock) else { return Ok(false) };
    let is_rival = |other: &HeldLock| {
        other.session != session && other.owner.kind.meets(lock.owner.kind) && other.range.overlaps(bytes)
    };
    if !held.iter().any(is_rival) || !Rule::SharedMemory.holds_in(view)? || !is_announced(view, lock.inode, bytes)? {
        return Ok(false);
    }
    held.iter_mut().filter(|other| is_rival(other)).for_each(|other| other.write = true);
    Ok(true)
}

/// Returns whether a lock on these bytes announces shared memory under any name of the file.
fn is_announced(view: &dyn ReadView, id: InodeId, bytes: LockRange) -> Result<bool, StorageError> {
    let size = read::inode(view, id)?.map_or(0, |inode| inode.size);
    for (number, (parent, cookie)) in ancestry::entries_of(view, id, LINKS_MAX + 1)?.into_iter().enumerate() {
        let name = if number < LINKS_MAX { Some(ancestry::name_at(view, parent, cookie)?) } else { None };
        if shared_memory::is_announced(bytes, name.as_deref(), size) {
            return Ok(true);
        }
    }
    Ok(false)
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
/// retained lock only if no other one conflicts. Another session's lock on shared memory is reported as a write lock of
/// [`LockOwner::OTHER_MOUNT`]. SQLite would take a read lock as proof that the memory is initialized.
pub(crate) fn conflicting_lock(
    view: &dyn ReadView,
    session: SessionId,
    lock: &LockRequest,
) -> Result<Option<HeldLock>, StorageError> {
    let mut held = in_effect(view, lock.inode, Some(session))?;
    let is_shared_memory = exclude_other_mounts(view, session, lock, &mut held)?;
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
        .min_by_key(|other| (other.owner.is_retained(), other.range.start))
        .map(|other| match is_shared_memory && other.session != session {
            true => HeldLock { owner: LockOwner::OTHER_MOUNT, ..other },
            false => other,
        }))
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
