//! Operations that change a range of a file without transferring data: allocation, hole punching, and copies that share
//! blocks. Each operation processes at most `extents_per_message` extents at once, and returns how much of the range it
//! completed.

use cairn_proto::extent::Extent;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::limits::FILE_MAX_BYTES;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AllocateMode, MutationResult};
use cairn_proto::protocol::trash::TrashKey;
use cairn_proto::tunables::tunables;

use super::{conversion, privileges};
use crate::command::SourceExtents;
use crate::defrag::queue;
use crate::fault::Fault;
use crate::migrate::rules::Rule;
use crate::records::{Inode, StoredExtent};
use crate::snapshots::SnapshotView;
use crate::state::State;
use crate::storage::ReadView;
use crate::trash::index;
use crate::waiting_blocks::Age;
use crate::{file_map, keys, read};

/// A range of a file that is changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    pub(super) inode: InodeId,
    pub(super) offset: u64,
    pub(super) length: u64,
    pub(super) clear_suid_sgid: bool,
}

impl Range {
    fn end(&self) -> Result<u64, FsError> {
        end_of(self.offset, self.length)
    }
}

fn end_of(offset: u64, length: u64) -> Result<u64, FsError> {
    offset.checked_add(length).filter(|end| *end <= FILE_MAX_BYTES).ok_or(FsError::FileTooBig)
}

pub(super) fn allocate(
    state: &mut State<'_, '_>,
    range: Range,
    mode: AllocateMode,
    keep_size: bool,
) -> Result<MutationResult, Fault> {
    let mut inode = read::file(state.view(), range.inode)?;
    let end = range.end()?;
    if range.length == 0 {
        return Err(FsError::Invalid.into());
    }
    let keep_size = keep_size || mode == AllocateMode::Punch;
    // If the file size must not change, the allocation stops at the end of the file. No extent may lie beyond the end
    // of a file.
    let to = if keep_size { end.min(inode.size) } else { end };
    let mut done = range.length;
    if range.offset < to {
        let (id, within, most) = (range.inode, (range.offset, to), tunables().extents_per_message);
        let reached = match mode {
            AllocateMode::Fill => file_map::fill(state, id, &mut inode, within, most)?,
            AllocateMode::Zero | AllocateMode::Punch => file_map::clear(state, id, &mut inode, within)?,
        };
        if mode == AllocateMode::Zero {
            file_map::fill(state, id, &mut inode, (range.offset, reached), most)?;
        }
        if reached < to {
            done = reached - range.offset;
        }
        inode.size = inode.size.max(if keep_size { 0 } else { reached });
    }
    changed(state, range, inode, done)
}

/// Copies the source file's contents, starting at `source_offset`, to the range `to`. The copy references the same
/// blocks as the source.
pub(super) fn copy(
    state: &mut State<'_, '_>,
    source_id: InodeId,
    source_offset: u64,
    to: Range,
) -> Result<MutationResult, Fault> {
    let source = read::file(state.view(), source_id)?;
    let inode = read::file(state.view(), to.inode)?;
    let source_end = end_of(source_offset, to.length)?;
    let overlap = source_offset < to.end()? && to.offset < source_end;
    if source_id == to.inode && overlap {
        return Err(FsError::Invalid.into());
    }
    if source_id != to.inode {
        state.affected.returned.insert(source_id);
    }
    let source = Source::read(state.view(), source_id, &source, (source_offset, source_end))?;
    paste(state, source, to, inode)
}

/// Does the same as [`copy`] for a file in a snapshot. The leader has checked that the snapshot contains the file.
///
/// A scan in a snapshot also passes the extents of all other times, whose number has no bound. If the leader has found
/// the extents already, the command reads only those.
pub(super) fn copy_from_snapshot(
    state: &mut State<'_, '_>,
    (snapshot, source_id): (SnapshotId, InodeId),
    source_offset: u64,
    to: Range,
) -> Result<MutationResult, Fault> {
    let is_bounded = state.follows(Rule::BoundedSnapshotWork)?;
    let view = SnapshotView::open(state.view(), snapshot)?.ok_or(FsError::Stale)?;
    let (source, inode) = (read::file(&view, source_id)?, read::file(state.view(), to.inode)?);
    to.end()?;
    let range = (source_offset, end_of(source_offset, to.length)?);
    let source = match state.source_extents.as_deref().filter(|_| is_bounded) {
        Some(found) => Source::look_up(&view, source_id, source_offset, found)?,
        None => Source::read(&view, source_id, &source, range)?,
    };
    paste(state, source, to, inode)
}

/// Does the same as [`copy`] for the file of an entry in the trash, with the same offset in both files.
pub(super) fn copy_from_trash(state: &mut State<'_, '_>, key: &TrashKey, to: Range) -> Result<MutationResult, Fault> {
    let entry = index::with_inode(state.view(), key)?.ok_or(FsError::Stale)?;
    let Some(saved) = index::inode_of(state.view(), &entry)?.0.saved else {
        return copy(state, entry.inode, to.offset, to);
    };
    let (source, inode) = (read::regular(saved)?, read::file(state.view(), to.inode)?);
    let source = Source::read(state.view(), entry.inode, &source, (to.offset, to.end()?))?;
    paste(state, source, to, inode)
}

/// The first part of a range that is copied, and the extents that overlap it.
struct Source {
    offset: u64,
    end: u64,
    extents: Vec<Extent>,
}

impl Source {
    fn read(view: &dyn ReadView, id: InodeId, inode: &Inode, (offset, end): (u64, u64)) -> Result<Self, Fault> {
        let within = (offset, end.min(inode.size));
        let (extents, end) = file_map::some_touching(view, id, inode, within, tunables().extents_per_message)?;
        Ok(Self { offset, end, extents })
    }

    /// Reads the extents that the leader has found. The extents of a snapshot keep their offsets and lengths, but
    /// their data may have moved to other blocks since.
    fn look_up(view: &dyn ReadView, id: InodeId, offset: u64, found: &SourceExtents) -> Result<Self, Fault> {
        let mut extents = Vec::with_capacity(found.offsets.len());
        for at in &found.offsets {
            let (_, stored) = read::latest::<StoredExtent>(view, &keys::extent(id, *at))?.ok_or(FsError::Stale)?;
            extents.push(stored.at(*at));
        }
        Ok(Self { offset, end: found.end, extents })
    }
}

fn paste(state: &mut State<'_, '_>, source: Source, to: Range, mut inode: Inode) -> Result<MutationResult, Fault> {
    let Source { offset: source_offset, end: source_end, extents } = source;
    if source_offset >= source_end {
        return Ok(MutationResult::Ranged { attributes: inode.attributes(to.inode), done: 0 });
    }
    let end = to.offset + (source_end - source_offset);
    let end = file_map::clear(state, to.inode, &mut inode, (to.offset, end))?;
    let source_end = source_offset + (end - to.offset);
    let parts = extents.iter().filter_map(|extent| extent.slice(source_offset, source_end));
    let copies: Vec<Extent> =
        parts.map(|part| Extent { offset: part.offset - source_offset + to.offset, ..part }).collect();
    for copy in &copies {
        file_map::insert(state, to.inode, &mut inode, copy)?;
    }
    conversion::written(state, to.inode, &copies, Age::New)?;
    queue::written(state, to.inode, inode.allocated, &copies)?;
    inode.size = inode.size.max(end);
    changed(state, to, inode, end - to.offset)
}

fn changed(state: &mut State<'_, '_>, range: Range, mut inode: Inode, done: u64) -> Result<MutationResult, Fault> {
    inode.data_version.0 += 1;
    inode.mtime = state.time;
    inode.ctime = state.changed_at(inode.ctime);
    privileges::clear(state, range.inode, &mut inode, range.clear_suid_sgid)?;
    state.put_inode(range.inode, &inode)?;
    Ok(MutationResult::Ranged { attributes: inode.attributes(range.inode), done })
}
