//! Sets and releases file locks. A new lock replaces the owner's existing locks in the same range. A conflict is
//! reported as a result and not as an error, because an error would roll back all changes. A rejected request may have
//! a change to keep: a rejected `flock` request releases the owner's old lock.

use std::collections::BTreeMap;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::lock_spans::{self, LockSpan};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::MutationResult;
use cairn_proto::tunables::tunables;

use super::claim_uses;
use crate::fault::{Fault, corrupt};
use crate::keys::{self, KeyFields};
use crate::migrate::rules::Rule;
use crate::records::{Lock, Number};
use crate::state::State;
use crate::storage::StorageError;
use crate::{locks, read};

/// The number of ranges of one kind beyond which a session's retained locks on a file become one lock that covers them all.
const RETAINED_RANGES_MAX: usize = 64;

/// Grants or refuses a lock. A caller that `waits` joins the leader's queue after a refusal.
pub(super) fn set(
    state: &mut State<'_, '_>,
    session: SessionId,
    lock: &LockRequest,
    waits: bool,
    behind: bool,
) -> Result<MutationResult, Fault> {
    if !lock.range.is_valid() {
        return Err(FsError::Invalid.into());
    }
    read::file(state.view(), lock.inode)?;
    let holder = read::exclusive_holder(state.view(), lock.inode)?;
    if holder.is_some_and(|holder| holder != session) && state.follows(Rule::OperationLog)? {
        // The client that holds the exclusive lease may have granted locks locally that the server does not know about.
        // The lease must therefore be recalled first.
        return Err(Fault::OutsideFence(vec![lock.inode]));
    }
    let held = locks::faced_by(state.view(), session, lock)?;
    let own = spans_of(&held, session, lock.owner);
    let wanted = lock_spans::replace(&own, lock.range, Some((lock.write, lock.pid)));
    if wanted == own {
        return Ok(MutationResult::Done);
    }
    let is_exact = state.follows(Rule::ExactLocks)?;
    let blocks = |other: &&HeldLock| {
        let is_own = other.owner == lock.owner || is_retained(other.owner, is_exact);
        other.blocks(if is_own { session } else { SessionId(!other.session.0) }, lock)
    };
    let mut blocking = held.iter().filter(blocks).peekable();
    // Only a lock that covers more than it has to, such as a retained file, can stand in the way of a downgrade.
    let is_downgrade = is_exact && !lock.write && covers(&own, lock.range);
    if !is_downgrade && (behind || blocking.peek().is_some()) {
        // No application holds a retained lock, so the leader asks for it and repeats the request.
        if !(behind || waits) && is_exact && blocking.all(|other| other.owner.is_retained()) {
            return Err(Fault::OutsideFence(Vec::new()));
        }
        if lock.owner.kind == LockKind::Flock {
            // A refused `flock` request releases the owner's old lock. Otherwise two owners that both upgrade a shared
            // lock would deadlock.
            write_spans(state, session, lock.inode, lock.owner, &own, &[])?;
            super::former_names::released(state, session, lock.inode)?;
        }
        return Ok(MutationResult::LockRefused);
    }
    let more = wanted.len().saturating_sub(own.len());
    if more > 0 {
        let count = read::plain::<Number>(state.view(), &keys::lock_count(session))?.map_or(0, |count| count.0);
        // A client cannot take back a lock that it has granted locally, and it does not count retained locks.
        let on_file = held.iter().filter(|other| !(is_exact && other.owner.is_retained())).count();
        if count + more as u64 > tunables().locks_per_session || on_file + more > tunables().locks_per_file {
            return Err(FsError::NoLocks.into());
        }
    }
    write_spans(state, session, lock.inode, lock.owner, &own, &wanted)?;
    claim_uses::note_lock(state, session, lock)?;
    super::former_names::locked(state, session, lock.inode)?;
    Ok(MutationResult::Done)
}

pub(super) fn unlock(
    state: &mut State<'_, '_>,
    session: SessionId,
    inode: InodeId,
    owners: &[LockOwner],
    range: LockRange,
) -> Result<MutationResult, Fault> {
    if !range.is_valid() {
        return Err(FsError::Invalid.into());
    }
    // Read the locks once for all owners, so that the remaining work grows only with the number of released locks.
    let mut held: BTreeMap<LockOwner, Vec<LockSpan>> = BTreeMap::new();
    for lock in locks::held_by(state.view(), inode, session)? {
        held.entry(lock.owner).or_default().push(span_of(&lock));
    }
    let ends_retention = owners.contains(&LockOwner::RETAINED) && state.follows(Rule::ExactLocks)?;
    let retained = Vec::from_iter(held.keys().copied().filter(|owner| ends_retention && owner.is_retained()));
    for owner in owners.iter().chain(&retained) {
        // An owner that is listed twice is processed only once.
        let Some(own) = held.remove(owner) else { continue };
        let left = lock_spans::replace(&own, range, None);
        write_spans(state, session, inode, *owner, &own, &left)?;
    }
    super::former_names::released(state, session, inode)?;
    Ok(MutationResult::Done)
}

/// Extends the session's retained locks on a file to an owner's locks in a range. They may cover more than they have to,
/// which only makes other sessions wait until the changes are stored. Feature level 8 has one such lock for all kinds.
pub(super) fn retain(
    state: &mut State<'_, '_>,
    session: SessionId,
    inode: InodeId,
    owner: LockOwner,
    range: LockRange,
) -> Result<(), StorageError> {
    if !state.follows(Rule::DetailedClaims)? {
        return Ok(());
    }
    let is_exact = state.follows(Rule::ExactLocks)?;
    let retainer = if is_exact { LockOwner::retained(owner.kind) } else { LockOwner::RETAINED };
    let held = locks::held_by(state.view(), inode, session)?;
    let before = spans_of(&held, session, retainer);
    let released = spans_of(&held, session, owner).into_iter().filter(|span| span.range.overlaps(range));
    let mut spans = Vec::from_iter(released.chain(before.iter().copied()));
    let after = if is_exact && spans.len() <= RETAINED_RANGES_MAX {
        // The write locks come last, so that no read lock replaces one.
        spans.sort_by_key(|span| span.write);
        spans.iter().fold(Vec::new(), |all, span| lock_spans::replace(&all, span.range, Some((span.write, span.pid))))
    } else {
        Vec::from_iter(spans.into_iter().reduce(|one, other| LockSpan {
            range: LockRange { start: one.range.start.min(other.range.start), end: one.range.end.max(other.range.end) },
            write: one.write || other.write,
            ..one
        }))
    };
    write_spans(state, session, inode, retainer, &before, &after)
}

/// Retains all locks on a file for a session that is about to release its exclusive lease or its claim.
pub(super) fn retain_file(
    state: &mut State<'_, '_>,
    session: SessionId,
    inode: InodeId,
) -> Result<MutationResult, Fault> {
    let view = state.view();
    // Another holder of the lease may have granted locks locally, and must be able to report them.
    let is_exclusive = match read::exclusive_holder(view, inode)? {
        Some(holder) => holder == session,
        None => crate::claims::is_held(view, session, inode)?,
    };
    if is_exclusive && read::inode(view, inode)?.is_some_and(|found| found.is_file()) {
        let before = spans_of(&locks::held_by(view, inode, session)?, session, LockOwner::RETAINED);
        let whole = LockSpan { range: LockRange::WHOLE, write: true, pid: 0 };
        write_spans(state, session, inode, LockOwner::RETAINED, &before, &[whole])?;
    }
    Ok(MutationResult::Done)
}

/// Removes all locks of a session that ends.
pub(super) fn drop_all(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    for key in read::keys_of(state.view(), keys::session_locks(session))? {
        let mut fields = KeyFields::of(&key);
        fields.u64()?;
        let inode = InodeId(fields.u64()?);
        fields.end()?;
        for lock in read::keys_of(state.view(), keys::locks_of_session(inode, session))? {
            state.delete(lock);
        }
        state.delete(key);
    }
    state.delete(keys::lock_count(session));
    Ok(())
}

/// Returns the locks of one owner in ascending order.
fn spans_of(held: &[HeldLock], session: SessionId, owner: LockOwner) -> Vec<LockSpan> {
    let own = held.iter().filter(|lock| (lock.session, lock.owner) == (session, owner));
    own.map(span_of).collect()
}

fn span_of(lock: &HeldLock) -> LockSpan {
    LockSpan { range: lock.range, write: lock.write, pid: lock.pid }
}

/// Returns whether an owner's locks are retained ones. Leaders of feature level 8 let applications have the other owners.
fn is_retained(owner: LockOwner, is_exact: bool) -> bool {
    if is_exact { owner.is_retained() } else { owner == LockOwner::RETAINED }
}

/// Returns whether the spans of one owner leave no byte of a range out.
fn covers(spans: &[LockSpan], range: LockRange) -> bool {
    let within = spans.iter().map(|span| span.range).filter(|span| span.overlaps(range));
    let bytes: u64 = within.map(|span| span.end.min(range.end) - span.start.max(range.start) + 1).sum();
    bytes > range.end - range.start
}

/// Returns whether `span` is in `spans`, which must be in ascending order.
fn has(spans: &[LockSpan], span: &LockSpan) -> bool {
    spans.binary_search_by_key(&span.range.start, |other| other.range.start).is_ok_and(|at| spans[at] == *span)
}

/// Writes the difference between `before` and `after`, and updates the lock counts.
fn write_spans(
    state: &mut State<'_, '_>,
    session: SessionId,
    inode: InodeId,
    owner: LockOwner,
    before: &[LockSpan],
    after: &[LockSpan],
) -> Result<(), StorageError> {
    for span in before.iter().filter(|span| !has(after, span)) {
        state.delete(keys::lock(inode, session, owner, span.range.start));
    }
    for span in after.iter().filter(|span| !has(before, span)) {
        let record = Lock { end: span.range.end, write: span.write, pid: span.pid };
        state.put(keys::lock(inode, session, owner, span.range.start), &record);
    }
    count(state, keys::session_lock(session, inode), before.len(), after.len())?;
    // The client enforces the limit of the session too, and counts only the locks of applications.
    if is_retained(owner, state.follows(Rule::ExactLocks)?) {
        return Ok(());
    }
    count(state, keys::lock_count(session), before.len(), after.len())
}

fn count(state: &mut State<'_, '_>, key: Vec<u8>, fewer: usize, more: usize) -> Result<(), StorageError> {
    if fewer == more {
        return Ok(());
    }
    let before = read::plain::<Number>(state.view(), &key)?.map_or(0, |count| count.0);
    let after = (before + more as u64)
        .checked_sub(fewer as u64)
        .ok_or_else(|| corrupt(format!("the lock counter at {key:02x?} would become negative")))?;
    if after == 0 {
        state.delete(key);
    } else {
        state.put(key, &Number(after));
    }
    Ok(())
}
