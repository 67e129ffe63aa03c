//! Commits data to a file by adding extents whose blocks are durable on a write quorum.

use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, ExtentContent, NewExtent, Replaced};
use cairn_proto::ids::{Generation, InodeId, PoolId};
use cairn_proto::limits::{FILE_MAX_BYTES, MAX_BLOCK_BYTES};
use cairn_proto::name_rules::TICK;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::MutationResult;
use cairn_proto::tunables::tunables;

use super::repair::Owners;
use super::set_attributes::stamped;
use super::{conversion, privileges};
use crate::block_gc::Verdict;
use crate::condemned;
use crate::defrag::queue;
use crate::fault::Fault;
use crate::file_map;
use crate::migrate::rules::Rule;
use crate::read;
use crate::state::State;
use crate::waiting_blocks::Age;

/// The fields of `Mutation::CommitStored`.
pub(super) struct Commit<'m> {
    pub(super) inode: InodeId,
    pub(super) extents: &'m [NewExtent],
    pub(super) append: bool,
    pub(super) minimum_size: u64,
    pub(super) mtime: Option<Timestamp>,
    pub(super) clear_suid_sgid: bool,
    /// For each extent, the generation of the oldest replica that the client relies on. `None` for inline data, and
    /// for `Mutation::Commit`, whose refusal differs.
    pub(super) generations: Option<&'m [Generation]>,
}

pub(super) fn commit(state: &mut State<'_, '_>, commit: &Commit<'_>) -> Result<MutationResult, Fault> {
    write(state, commit, false)
}

/// Applies a commit. With `truncates`, the commit must not be an append, and it replaces all of the file's data.
pub(super) fn write(state: &mut State<'_, '_>, commit: &Commit<'_>, truncates: bool) -> Result<MutationResult, Fault> {
    let id = commit.inode;
    let mut inode = read::file(state.view(), id)?;
    let base = if commit.append { inode.size } else { 0 };
    let extents = placed(commit.extents, base, state.format()?)?;
    let kept = if truncates { 0 } else { inode.size };
    let mut size = kept.max(extents.last().map_or(0, Extent::end));
    if !commit.append {
        size = size.max(commit.minimum_size);
    }
    if size > FILE_MAX_BYTES {
        return Err(FsError::FileTooBig.into());
    }
    check_generations(state, commit)?;
    let written = commit.mtime.map(|stamp| stamped(state, stamp)).transpose()?;
    if truncates {
        file_map::empty(state, id, &mut inode)?;
    }
    for extent in &extents {
        file_map::replace(state, id, &mut inode, extent)?;
    }
    conversion::written(state, id, &extents, Age::New)?;
    queue::written(state, id, inode.allocated, &extents)?;
    let mut owners = Owners::default();
    for new in commit.extents {
        if let ExtentContent::Block(reference) = &new.extent.content
            && !owners.have_block(state, &reference.block, new.table)?
        {
            return Err(FsError::PutAgain.into());
        }
        if let ExtentContent::Block(reference) = &new.extent.content {
            // Shards have no write quorum.
            if reference.block.pool.code().is_some() && !new.missed.is_empty() {
                return Err(FsError::PutAgain.into());
            }
            for disk in &new.missed {
                owners.note_missing(state, &reference.block, *disk)?;
            }
            owners.note_moving(state, &reference.block)?;
        }
    }
    if conversion::have_too_few_replicas(state, id, &extents)? {
        return Err(FsError::TooFewReplicas.into());
    }
    let mut last_change = inode.ctime.plus(TICK);
    if truncates || !extents.is_empty() || size != inode.size {
        inode.data_version.0 += 1;
        privileges::clear(state, id, &mut inode, commit.clear_suid_sgid)?;
        // The ctime does not have to advance here, so several commits of one write may share a ctime. Clients can still
        // tell which response is newer, because they also compare the data version, which has just increased.
        last_change = inode.ctime;
    }
    inode.size = size;
    inode.mtime = written.unwrap_or(inode.mtime);
    // The ctime is derived from the time of the write, not from the time of this commit. Applications have already seen
    // the write's time as the ctime, and a later ctime would look like another change of the file.
    inode.ctime = written.map_or(last_change, |written| written.min(state.time).max(last_change));
    state.put_inode(id, &inode)?;
    Ok(MutationResult::Committed {
        attributes: inode.attributes(id),
        appended_at: if commit.append { base } else { 0 },
    })
}

/// Applies `Mutation::CommitMerged`.
pub(super) fn commit_merged(
    state: &mut State<'_, '_>,
    merged: &Commit<'_>,
    replaces: Option<Replaced>,
) -> Result<MutationResult, Fault> {
    let inode = read::file(state.view(), merged.inode)?;
    let extents = placed(merged.extents, 0, state.format()?)?;
    if extents.last().is_some_and(|last| last.end() > inode.size) {
        return Err(FsError::Exists.into());
    }
    if let Some(expected) = replaces.filter(|expected| expected.data_version != inode.data_version) {
        let mut found = Vec::new();
        for new in &extents {
            let old = file_map::touching(state.view(), merged.inode, &inode, (new.offset, new.end()))?;
            found.extend(old.iter().filter_map(|old| old.slice(new.offset, new.end())));
        }
        if Replaced::digest(&found) != expected.extents {
            return Err(FsError::Exists.into());
        }
    }
    commit(state, merged)
}

/// Rejects blocks whose replicas may have been deleted or may be about to be deleted. The check depends on whether a
/// file already references each block. It therefore runs before any extent is replaced, because a replaced extent may
/// be the only reference to a block.
fn check_generations(state: &mut State<'_, '_>, commit: &Commit<'_>) -> Result<(), Fault> {
    if commit.generations.is_some_and(|generations| generations.len() != commit.extents.len()) {
        return Err(FsError::Invalid.into());
    }
    if !state.follows(Rule::BlockGc)? {
        return Ok(());
    }
    let watermark = condemned::watermark(state.view())?;
    for (number, new) in commit.extents.iter().enumerate() {
        let ExtentContent::Block(reference) = &new.extent.content else { continue };
        let put = commit.generations.map_or(Generation(0), |generations| generations[number]);
        if let Verdict::PutAgain { generation } =
            condemned::check_reference(state.view(), &watermark, &reference.block, put)?
        {
            return Err(match commit.generations {
                Some(_) => FsError::PutNewer(generation).into(),
                None => FsError::PutAgain.into(),
            });
        }
    }
    Ok(())
}

/// Validates the extents and returns them with their final offsets in the file.
pub(super) fn placed(new: &[NewExtent], base: u64, format: u32) -> Result<Vec<Extent>, FsError> {
    if new.len() > tunables().extents_per_message {
        return Err(FsError::Invalid);
    }
    let mut previous_end = base;
    new.iter()
        .map(|NewExtent { extent, .. }| {
            let offset = extent.offset.checked_add(base).ok_or(FsError::FileTooBig)?;
            let end = offset.checked_add(extent.length).ok_or(FsError::FileTooBig)?;
            if end > FILE_MAX_BYTES {
                return Err(FsError::FileTooBig);
            }
            if extent.length == 0 || offset < previous_end || !is_valid(extent, format) {
                return Err(FsError::Invalid);
            }
            previous_end = end;
            Ok(Extent { offset, ..extent.clone() })
        })
        .collect()
}

/// Returns whether the extent's content is valid and matches the extent's length.
fn is_valid(extent: &Extent, format: u32) -> bool {
    match &extent.content {
        ExtentContent::Inline(bytes) => bytes.len() as u64 == extent.length && bytes.len() <= tunables().inline_bytes,
        ExtentContent::Block(reference) => {
            let pool = reference.block.pool;
            let needed = if pool.needs_classes() { Rule::StorageClasses } else { Rule::DirectoryPools };
            (pool == PoolId::DEFAULT || pool.is_directory_pool() && format >= needed.level())
                && reference.block_length as usize <= MAX_BLOCK_BYTES
                && u64::from(reference.block_offset)
                    .checked_add(extent.length)
                    .is_some_and(|end| end <= u64::from(reference.block_length))
        }
        ExtentContent::Unwritten => true,
    }
}
