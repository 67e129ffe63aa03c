//! Stores all that a client has buffered for a file: a truncation, data and attribute changes.

use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, NewExtent};
use cairn_proto::ids::{Generation, InodeId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, MutationResult, Placement};

use super::commit::{self, Commit};
use super::set_attributes::set_attributes;
use crate::fault::Fault;
use crate::state::State;
use crate::{claims, read};

/// The fields of `Mutation::Flush`.
pub(super) struct Flush<'m> {
    pub(super) inode: InodeId,
    pub(super) extents: &'m [NewExtent],
    pub(super) generations: &'m [Generation],
    pub(super) placement: Placement,
    pub(super) mtime: Option<Timestamp>,
    pub(super) clear_suid_sgid: bool,
    pub(super) changes: Option<&'m AttributeChanges>,
}

pub(super) fn flush(state: &mut State<'_, '_>, session: SessionId, flush: &Flush<'_>) -> Result<MutationResult, Fault> {
    let Flush { inode: id, extents, generations, placement, mtime, clear_suid_sgid, changes } = *flush;
    if generations.len() != extents.len()
        || changes.is_some_and(|changes| changes.size.is_some() || !changes.was_kept_in_memory())
    {
        return Err(FsError::Invalid.into());
    }
    let (append, generations) = (false, Some(generations));
    let data = Commit { inode: id, extents, append, minimum_size: 0, mtime, clear_suid_sgid, generations };
    let moved_from = claims::moved_from(state.view(), session, id, extents, placement)?;
    let truncates = placement == Placement::Replacement;
    if let Some(own_end) = moved_from {
        append_rest(state, session, flush, own_end)?;
    } else if would_overwrite(state, session, flush)? {
        return Err(FsError::Conflict.into());
    } else if truncates || !extents.is_empty() {
        commit::write(state, &data, truncates)?;
    }
    if let Some(changes) = changes {
        return set_attributes(state, id, &applied(changes, moved_from.is_some()));
    }
    state.affected.returned.insert(id);
    Ok(MutationResult::Attributes(read::requested_inode(state.view(), id)?.attributes(id)))
}

/// Returns whether appends have outlasted their lease for lack of space, and another session has extended the file since.
fn would_overwrite(state: &State<'_, '_>, session: SessionId, flush: &Flush<'_>) -> Result<bool, Fault> {
    let (Placement::Appended | Placement::AppendedUnderLock, [first, ..]) = (flush.placement, flush.extents) else {
        return Ok(false);
    };
    Ok(read::exclusive_holder(state.view(), flush.inode)? != Some(session)
        && !claims::is_held(state.view(), session, flush.inode)?
        && read::file(state.view(), flush.inode)?.size > first.extent.offset)
}

/// Returns the attribute changes that a flush makes. Data that has moved is newer than other sessions' writes, so it
/// must not take the mtime back to a time before these.
pub(super) fn applied(changes: &AttributeChanges, is_moved: bool) -> AttributeChanges {
    AttributeChanges { mtime: changes.mtime.filter(|_| !is_moved), ..*changes }
}

/// Appends the bytes from the offset `own_end` on, and records in the claim that they are stored.
fn append_rest(state: &mut State<'_, '_>, session: SessionId, flush: &Flush<'_>, own_end: u64) -> Result<(), Fault> {
    let checked = commit::placed(flush.extents, 0, state.format()?)?;
    let Some(end) = checked.last().map(Extent::end).filter(|end| *end > own_end) else { return Ok(()) };
    let (mut extents, mut generations) = (Vec::new(), Vec::new());
    for (new, generation) in flush.extents.iter().zip(flush.generations) {
        let Some(rest) = new.extent.slice(own_end, end) else { continue };
        let extent = Extent { offset: rest.offset - own_end, ..rest };
        extents.push(NewExtent { extent, missed: new.missed.clone(), table: new.table });
        generations.push(*generation);
    }
    let rest = Commit {
        inode: flush.inode,
        extents: &extents,
        append: true,
        minimum_size: 0,
        mtime: Some(state.command_time),
        clear_suid_sgid: flush.clear_suid_sgid,
        generations: Some(&generations[..]),
    };
    commit::commit(state, &rest)?;
    Ok(super::claims::update(state, vec![session], flush.inode, |claim| claim.details.own_end = Some(end))?)
}
