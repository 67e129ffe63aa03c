//! The queue of blocks that wait to be converted to the last pool of a storage class, ordered by the time at which they
//! are due. An entry stands for all references from one inode to one block, including those of old versions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{CommitSequence, InodeId, PoolId};
use cairn_proto::tunables::tunables;

use super::command::WaitingBlock;
use super::folder_pools::{self, Target};
use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{Number, StoredExtent};
use super::state::State;
use crate::storage::{ReadView, StorageError};

/// How recent the data in some extents is.
#[derive(Clone, Copy)]
pub(super) enum Age {
    /// The present command writes the data.
    New,
    /// The data is as old as the file's last modification.
    OfFile,
}

/// A reference from an inode to a block.
pub(super) struct Reference {
    /// The offset of the extent.
    pub(super) offset: u64,
    /// For an old version, the directory whose history contains it, and the command that wrote it.
    pub(super) history: Option<(InodeId, CommitSequence)>,
}

/// What is to be done for an entry.
pub struct Conversion {
    /// The new block.
    pub to: BlockId,
    /// The length of the block.
    pub block_bytes: u32,
    /// Whether snapshots follow the data. They do not if it would then tolerate fewer failures.
    pub(super) includes_snapshots: bool,
    /// The first references to change.
    pub(super) references: Vec<Reference>,
}

/// Converts a time to the unit of the queue.
pub fn seconds(time: Timestamp) -> u64 {
    u64::try_from(time.as_nanos() / 1_000_000_000).unwrap_or(0)
}

pub(super) fn key(entry: &WaitingBlock) -> Vec<u8> {
    keys::waiting_block(entry.due_s, &entry.block, entry.inode)
}

/// Splits the value of an entry into the length of the block and the pool.
fn split(Number(value): Number) -> (u32, PoolId) {
    ((value >> u16::BITS) as u32, PoolId(value as u16))
}

/// Queues the blocks of those extents that the target's last pool awaits.
pub(super) fn add(
    state: &mut State<'_, '_>,
    (inode, target): (InodeId, &Target),
    extents: &[Extent],
    age: Age,
) -> Result<(), StorageError> {
    let mut awaited = extents.iter().filter_map(|extent| target.awaited(extent)).peekable();
    if awaited.peek().is_none() {
        return Ok(());
    }
    let (now, default) = (seconds(state.time), folder_pools::default_replicas(state.view())?);
    let due_s = match (age, target.after_s) {
        (Age::New, 0) => now + u64::from(tunables().coding_delay_s),
        (Age::New, after_s) => now + u64::from(after_s),
        (Age::OfFile, after_s) => {
            read::inode(state.view(), inode)?.map_or(now, |inode| now.min(seconds(inode.mtime))) + u64::from(after_s)
        }
    };
    for reference in awaited {
        // A block with less redundancy than its class promises does not wait.
        let is_safe = reference.block.pool.copies(default) >= target.last.copies(default);
        let value = Number(u64::from(reference.block_length) << u16::BITS | u64::from(target.last.0));
        state.put(keys::waiting_block(if is_safe { due_s } else { 0 }, &reference.block, inode), &value);
    }
    Ok(())
}

/// Visits the entries that follow `after` and are due by `until_s`.
fn visit(
    view: &dyn ReadView,
    (after, until_s): (Option<WaitingBlock>, u64),
    visitor: &mut dyn FnMut(WaitingBlock) -> Result<ControlFlow<()>, StorageError>,
) -> Result<(), StorageError> {
    let from = after.map_or(keys::table_range(Table::WaitingBlock, VOLUME).0, |after| keys::end_of(&key(&after)));
    let last = BlockId { pool: PoolId(u16::MAX), hash: BlockHash([u8::MAX; 32]) };
    let to = keys::waiting_block(until_s, &last, InodeId(u64::MAX)).max(from.clone());
    read::scan(view, (from, to), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        let entry = WaitingBlock { due_s: fields.u64()?, block: fields.block()?, inode: InodeId(fields.u64()?) };
        fields.end()?;
        visitor(entry)
    })
}

/// Returns up to `limit` entries that follow `after` and are due by `until_s`.
pub fn due(
    view: &dyn ReadView,
    after: Option<WaitingBlock>,
    until_s: u64,
    limit: usize,
) -> Result<Vec<WaitingBlock>, StorageError> {
    let mut entries = Vec::new();
    visit(view, (after, until_s), &mut |entry| {
        entries.push(entry);
        Ok(if entries.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(entries)
}

/// Returns the size of the blocks that wait for each pool, and whether the first `limit` entries were all there are.
pub fn bytes_by_pool(view: &dyn ReadView, mut limit: usize) -> Result<(BTreeMap<PoolId, u64>, bool), StorageError> {
    let (mut bytes, mut counted, mut is_complete) = (BTreeMap::new(), BTreeSet::new(), true);
    visit(view, (None, u64::MAX), &mut |entry| {
        is_complete = limit > 0;
        limit = limit.saturating_sub(1);
        if is_complete
            && let Some(Conversion { to, block_bytes, .. }) = conversion(view, &entry, 1)?
            && counted.insert(to)
        {
            *bytes.entry(to.pool).or_default() += u64::from(block_bytes);
        }
        Ok(if is_complete { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok((bytes, is_complete))
}

fn references_of(entry: &WaitingBlock) -> (Vec<u8>, Vec<u8>) {
    (keys::backref(&entry.block, entry.inode, 0), keys::backref(&entry.block, entry.inode, u64::MAX))
}

/// Returns the conversion for an entry, with at most `limit` references, or `None` if nothing remains to be done. If the
/// file is still in a directory, its present class decides.
pub fn conversion(view: &dyn ReadView, entry: &WaitingBlock, limit: usize) -> Result<Option<Conversion>, StorageError> {
    let Some((block_bytes, recorded)) = read::plain(view, &key(entry))?.map(split) else { return Ok(None) };
    let pool = match folder_pools::class_of(view, entry.inode)? {
        Some(_) => Target::of(view, entry.inode)?
            .filter(|target| target.is_awaited(entry.block.pool, block_bytes))
            .map(|target| target.last),
        None => folder_pools::required_pools(view)?.contains(&recorded).then_some(recorded),
    };
    let Some(pool) = pool else { return Ok(None) };
    let (default, inode) = (folder_pools::default_replicas(view)?, read::inode(view, entry.inode)?);
    let includes_snapshots = pool.copies(default) >= entry.block.pool.copies(default);
    let is_visible = |offset| {
        let stored = read::latest::<StoredExtent>(view, &keys::extent(entry.inode, offset))?;
        Ok::<_, StorageError>(
            inode.as_ref().zip(stored).is_some_and(|(inode, (written, _))| inode.is_live_extent(offset, written)),
        )
    };
    let mut references = Vec::new();
    read::scan(view, references_of(entry), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        fields.block()?;
        fields.u32()?;
        fields.u64()?;
        let offset = fields.u64()?;
        let history = match keys::is_history_backref(key) {
            true => Some((InodeId(fields.u64()?), CommitSequence(fields.u64()?))),
            false => None,
        };
        if includes_snapshots || history.is_none() && is_visible(offset)? {
            references.push(Reference { offset, history });
        }
        Ok(if references.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    let to = BlockId { pool, ..entry.block };
    Ok((!references.is_empty()).then_some(Conversion { to, block_bytes, includes_snapshots, references }))
}
