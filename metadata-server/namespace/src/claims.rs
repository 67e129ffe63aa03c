//! Read-only queries about claims. A claim replaces an exclusive lease or a lock that has expired. It decides
//! whether the changes that the client has buffered may still be stored
//! (`docs/design/acknowledged-changes.md`).

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::extent::NewExtent;
use cairn_proto::ids::{InodeId, SessionId, SlotId};
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, Placement};
use cairn_proto::protocol::resumption::Holding;

use super::command::Use;
use super::fault::corrupt;
use super::keys::{self, ClaimKind, KeyFields};
use super::read::{self, Direction};
use super::records::{Claim, Inode, Lapse, Open, Session, Slot};
use super::{ancestry, locks};
use crate::storage::{ReadView, StorageError};

/// Returns whether a session has claims. This costs one read.
pub fn has_any(view: &dyn ReadView, session: SessionId) -> Result<bool, StorageError> {
    Ok(lapse(view, session)?.is_some())
}

/// Returns the inodes on which a session has claims, in ascending order.
pub fn of_session(view: &dyn ReadView, session: SessionId) -> Result<Vec<InodeId>, StorageError> {
    inodes(view, keys::claims(session), None, usize::MAX)
}

/// Returns whether a session has a claim on an inode.
pub fn is_held(view: &dyn ReadView, session: SessionId, inode: InodeId) -> Result<bool, StorageError> {
    Ok(view.get(&keys::claim(session, inode))?.is_some())
}

/// Returns whether the state machine refuses all further logged namespace operations of a session.
pub fn has_conflict(view: &dyn ReadView, session: SessionId) -> Result<bool, StorageError> {
    Ok(lapse(view, session)?.is_some_and(|lapse| lapse.has_conflict))
}

pub(super) fn lapse(view: &dyn ReadView, session: SessionId) -> Result<Option<Lapse>, StorageError> {
    read::plain(view, &keys::lapse(session))
}

/// Returns a session's claim, which can outlast its inode.
pub(super) fn claim(view: &dyn ReadView, session: SessionId, id: InodeId) -> Result<Option<Claim>, StorageError> {
    read::plain(view, &keys::claim(session, id))
}

/// Returns those of a session's uses that the claim of another session has not recorded yet.
pub fn unrecorded(
    view: &dyn ReadView,
    session: SessionId,
    uses: impl IntoIterator<Item = (InodeId, Use)>,
) -> Result<Vec<(InodeId, Use)>, StorageError> {
    let mut new = Vec::new();
    for (id, used) in uses {
        let is_new = |(_, before): &(SessionId, Claim)| {
            let mut after = before.clone();
            after.note(&used);
            after != *before
        };
        if read::claims_of_others(view, Some(session), id)?.iter().any(is_new) {
            new.push((id, used));
        }
    }
    Ok(new)
}

/// Returns the claimed inodes that lie within a directory. The cost grows with the number of claims in the cluster.
pub fn within(view: &dyn ReadView, directory: InodeId) -> Result<Vec<InodeId>, StorageError> {
    let mut found = Vec::new();
    for key in read::keys_of(view, keys::claim_records(ClaimKind::Claimants))? {
        let mut fields = KeyFields::of(&key);
        fields.u8()?;
        let id = InodeId(fields.u64()?);
        found.extend(ancestry::lies_within(view, id, directory)?.then_some(id));
    }
    Ok(found)
}

/// Returns the exclusive leases of other sessions that may hide a conflict with a session's claims, with their holders.
/// Only an expired session can have such claims, so their recall never waits for the resumption of another session.
pub fn leased_to_others(view: &dyn ReadView, session: SessionId) -> Result<Vec<(InodeId, SessionId)>, StorageError> {
    let mut found = Vec::new();
    for id in of_session(view, session)? {
        let holder = read::exclusive_holder(view, id)?.filter(|holder| *holder != session);
        if let Some((holder, (claim, inode))) = holder.zip(claimed(view, session, id)?)
            && (claim.is_intact(&inode) || (inode.is_file() && claim.may_have_locks()))
        {
            found.push((id, holder));
        }
    }
    Ok(found)
}

/// Returns a session's claim together with the inode, if both exist.
pub(super) fn claimed(
    view: &dyn ReadView,
    session: SessionId,
    id: InodeId,
) -> Result<Option<(Claim, Inode)>, StorageError> {
    let Some(claim) = claim(view, session, id)? else { return Ok(None) };
    Ok(read::inode(view, id)?.map(|inode| (claim, inode)))
}

/// Returns whether a session has a claim on an inode, and another session has changed, removed or locked the inode
/// since, or may be buffering changes to it now. A read of a file counts too if the session has lost a lock, or if
/// another session has taken any lock on that file.
pub(super) fn is_broken(view: &dyn ReadView, session: SessionId, id: InodeId) -> Result<bool, StorageError> {
    let Some((claim, inode)) = claimed(view, session, id)? else { return Ok(false) };
    Ok(!claim.is_intact(&inode)
        || read::exclusive_holder(view, id)?.is_some_and(|holder| holder != session)
        || (claim.details.was_read
            && inode.is_file()
            && (claim.details.has_other_lock || lapse(view, session)?.is_some_and(|lapse| lapse.has_lost_lock))))
}

/// Returns whether a mutation stores buffered data, attributes or locks that conflict with another session's changes.
/// The state machine refuses such a mutation before it affects anything, so the mutation need not wait for a recall.
pub fn refuses(view: &dyn ReadView, session: SessionId, mutation: &Mutation) -> Result<bool, StorageError> {
    match mutation {
        // A client never buffers a mutation that appends.
        Mutation::Commit { inode, append: false, .. }
        | Mutation::CommitStored { inode, append: false, .. }
        | Mutation::CommitMerged { inode, .. } => is_broken(view, session, *inode),
        Mutation::SetAttributes { inode, changes } if changes.was_kept_in_memory() => {
            Ok(undoes_permissions(view, session, *inode, changes)? || is_broken(view, session, *inode)?)
        }
        Mutation::Flush { inode, extents, placement, changes, .. } => {
            let changes = changes.as_deref().copied().unwrap_or_default();
            Ok(undoes_permissions(view, session, *inode, &changes)?
                || (is_broken(view, session, *inode)?
                    && moved_from(view, session, *inode, extents, *placement)?.is_none()))
        }
        Mutation::SetLock { lock, .. } => {
            let claim = claimed(view, session, lock.inode)?;
            Ok(claim.is_some_and(|(claim, _)| !claim.admits(lock)))
        }
        _ => Ok(false),
    }
}

/// Returns whether buffered changes set permissions that another session has set too.
fn undoes_permissions(
    view: &dyn ReadView,
    session: SessionId,
    id: InodeId,
    changes: &AttributeChanges,
) -> Result<bool, StorageError> {
    Ok(changes.sets_permissions()
        && claimed(view, session, id)?.is_some_and(|(claim, now)| !claim.has_permissions_of(&now)))
}

/// Returns `None` unless a flush consists of appends that move to the end of the file, because the claim is broken.
/// The result is the offset, as the session counts, below which its appends are stored already.
pub(super) fn moved_from(
    view: &dyn ReadView,
    session: SessionId,
    id: InodeId,
    extents: &[NewExtent],
    placement: Placement,
) -> Result<Option<u64>, StorageError> {
    let may_move = match placement {
        Placement::Offsets | Placement::Replacement => false,
        Placement::Appended => true,
        Placement::AppendedUnderLock => lapse(view, session)?.is_some_and(|lapse| !lapse.has_lost_lock),
    };
    let Some(first) = extents.first().filter(|_| may_move) else { return Ok(None) };
    let Some((claim, inode)) = claimed(view, session, id)? else { return Ok(None) };
    // The extents have not been validated yet.
    let is_contiguous = extents
        .windows(2)
        .all(|pair| pair[0].extent.offset.checked_add(pair[0].extent.length) == Some(pair[1].extent.offset));
    let moves = is_contiguous && !claim.was_removed(&inode) && is_broken(view, session, id)?;
    Ok(claim.details.own_end.filter(|own_end| moves && first.extent.offset <= *own_end))
}

/// Returns, for each request slot of a session, the sequence number of its last mutation, or 0.
pub fn sequences(view: &dyn ReadView, session: SessionId) -> Result<Vec<u64>, StorageError> {
    let slots = read::plain::<Session>(view, &keys::session(session))?.map_or(0, |session| session.slots);
    let last =
        |slot| Ok(read::plain::<Slot>(view, &keys::slot(session, SlotId(slot)))?.map_or(0, |slot| slot.sequence));
    (0..slots).map(last).collect()
}

/// Lists what the state records for a session on the inodes that follow `after`. The list ends when it has `limit`
/// inodes and locks in total, but it never splits the locks of a file.
pub fn holdings(
    view: &dyn ReadView,
    session: SessionId,
    after: Option<InodeId>,
    limit: usize,
) -> Result<Vec<Holding>, StorageError> {
    let mut candidates = BTreeSet::new();
    for index in [keys::session_opens(session), keys::session_locks(session), keys::claims(session)] {
        candidates.extend(inodes(view, index, after, limit)?);
    }
    let (mut page, mut size) = (Vec::new(), 0);
    for inode in candidates {
        let Open { readers, writers } = read::plain(view, &keys::open(inode, session))?.unwrap_or_default();
        let is_exclusive = read::exclusive_holder(view, inode)? == Some(session) || is_held(view, session, inode)?;
        let is_broken = is_broken(view, session, inode)?;
        let has_locks = view.get(&keys::session_lock(session, inode))?.is_some();
        let locks = if has_locks { locks::held_by(view, inode, session)? } else { Vec::new() };
        size += 1 + locks.len();
        page.push(Holding { inode, readers, writers, is_exclusive, is_broken, locks });
        if size >= limit {
            break;
        }
    }
    Ok(page)
}

/// Returns up to `limit` inodes after `after` from an index whose keys consist of a prefix and an inode number.
pub(super) fn inodes(
    view: &dyn ReadView,
    (prefix, end): (Vec<u8>, Vec<u8>),
    after: Option<InodeId>,
    limit: usize,
) -> Result<Vec<InodeId>, StorageError> {
    let from = after.map_or(prefix.clone(), |after| [&prefix[..], &after.0.to_be_bytes(), &[0]].concat());
    let mut found = Vec::new();
    read::scan(view, (from, end), Direction::Forward, &mut |key, _| {
        let number = key[prefix.len()..].try_into().map_err(|_| corrupt(format!("unreadable key {key:02x?}")))?;
        found.push(InodeId(u64::from_be_bytes(number)));
        Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}
