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
use super::migrate::rules::Rule;
use super::read::{self, Direction};
use super::records::{StoredExtent, Waiting};
use super::state::State;
use crate::storage::{ReadView, StorageError};

/// The due time of the blocks that have less redundancy than their class promises.
pub const URGENT: u64 = 0;
/// The due time of the blocks that stay in replicas, because their shards would be larger.
pub const NEVER: u64 = u64::MAX;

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
    /// The block's name in the first pool, if that has more redundancy. It waits there if `to` cannot be stored.
    pub interim: Option<BlockId>,
    /// The time at which the block is due under the present class, which is never before that of its entry.
    pub due_s: u64,
    /// The time from which the delay of the class counts.
    written_s: u64,
    /// Whether snapshots follow the data. They do not if it would then tolerate fewer failures.
    pub includes_snapshots: bool,
    /// The first references to change.
    pub(super) references: Vec<Reference>,
}

impl Conversion {
    /// Returns whether a longer delay has moved the entry beyond the time `now_s`.
    pub fn is_postponed(&self, entry: &WaitingBlock, now_s: u64) -> bool {
        self.due_s > entry.due_s.max(now_s)
    }

    /// Queues this conversion again as another entry.
    pub(super) fn queue_as(&self, state: &mut State<'_, '_>, entry: &WaitingBlock) {
        let value = Waiting { block_bytes: self.block_bytes, pool: self.to.pool, written_s: Some(self.written_s) };
        state.put(key(entry), &value);
    }
}

/// Converts a time to the unit of the queue.
pub fn seconds(time: Timestamp) -> u64 {
    u64::try_from(time.as_nanos() / 1_000_000_000).unwrap_or(0)
}

pub(super) fn key(entry: &WaitingBlock) -> Vec<u8> {
    keys::waiting_block(entry.due_s, &entry.block, entry.inode)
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
    let written_s = match age {
        Age::New => now,
        Age::OfFile => read::inode(state.view(), inode)?.map_or(now, |inode| now.min(seconds(inode.mtime))),
    };
    let due_s = match (age, target.after_s) {
        (Age::New, 0) => written_s + u64::from(tunables().coding_delay_s),
        (_, after_s) => written_s + u64::from(after_s),
    };
    let written_s = state.follows(Rule::RevisedWaiting)?.then_some(written_s);
    for reference in awaited {
        // A block with less redundancy than its class promises does not wait.
        let is_safe = reference.block.pool.copies(default) >= target.last.copies(default);
        let value = Waiting { block_bytes: reference.block_length, pool: target.last, written_s };
        state.put(keys::waiting_block(if is_safe { due_s } else { URGENT }, &reference.block, inode), &value);
    }
    Ok(())
}

/// Returns a position that follows all entries that are due by `due_s`.
pub fn end_of(due_s: u64) -> WaitingBlock {
    let block = BlockId { pool: PoolId(u16::MAX), hash: BlockHash([u8::MAX; 32]) };
    WaitingBlock { due_s, block, inode: InodeId(u64::MAX) }
}

/// Visits the entries that follow `after` and are due by `until_s`.
fn visit(
    view: &dyn ReadView,
    (after, until_s): (Option<WaitingBlock>, u64),
    visitor: &mut dyn FnMut(WaitingBlock) -> Result<ControlFlow<()>, StorageError>,
) -> Result<(), StorageError> {
    let from = after.map_or(keys::table_range(Table::WaitingBlock, VOLUME).0, |after| keys::end_of(&key(&after)));
    let to = key(&end_of(until_s)).max(from.clone());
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
    visit(view, (None, NEVER - 1), &mut |entry| {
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
    let Some(Waiting { block_bytes, pool: recorded, written_s }) = read::plain(view, &key(entry))? else {
        return Ok(None);
    };
    let target = match folder_pools::class_of(view, entry.inode)? {
        Some(_) => Target::of(view, entry.inode)?,
        None => None,
    };
    let pool = match &target {
        Some(target) => target.is_awaited(entry.block.pool, block_bytes).then_some(target.last),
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
    // Without a recorded age, the data is not younger than the file's last change, or than the entry's due time.
    let modified_s = inode.map_or(entry.due_s, |inode| seconds(inode.mtime).min(entry.due_s));
    let (written_s, mut due_s, mut interim) = (written_s.unwrap_or(modified_s), entry.due_s, None);
    if let Some(target) = target
        && Rule::RevisedWaiting.holds_in(view)?
    {
        match entry.block.pool.copies(default) < pool.copies(default) {
            true => interim = Some(BlockId { pool: target.first, ..entry.block }),
            false => due_s = due_s.max(written_s.saturating_add(target.after_s.into())),
        }
    }
    Ok((!references.is_empty()).then_some(Conversion {
        to,
        block_bytes,
        interim,
        due_s,
        written_s,
        includes_snapshots,
        references,
    }))
}
