//! Moves each file's blocks to the pool that has the replication factor of the file's directory. The disks that own a
//! block in the new pool copy the data from the disks in the old pool. When all new owners have the data, a command
//! makes the extents reference the new block, and the old block is garbage-collected as usual. The queue of files is
//! replicated, so a new leader continues where the previous leader stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::BlockId;
use cairn_proto::extent::{BlockReference, ExtentContent};
use cairn_proto::ids::{DiskId, Generation, InodeId, PoolId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkRequest, PutOutcome};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use futures::StreamExt;
use futures::future::try_join_all;

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, ConvertedBlocks};
use crate::namespace::folder_pools;
use crate::namespace::{cluster, condemned};
use crate::storage::{ReadView, StorageError};

/// The pause between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of files in one step.
const FILES_PER_STEP: usize = 256;
/// The approximate maximum number of bytes that one step copies.
const STEP_BYTES: u64 = 128 << 20;
/// The maximum number of blocks that are copied concurrently.
const MAX_CONCURRENT_BLOCKS: usize = 8;
/// The timeout of a request to a new owner, which may have to try several sources.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Converts the queued files.
pub(crate) struct Conversion;

impl Worker for Conversion {
    const NAME: &'static str = "conversion";
    const TASK: &'static str = "convert files to the replication factor of their directory";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        Ok(if round(context, leader).await? { Next::After(STEP_INTERVAL) } else { Next::Idle })
    }
}

/// Runs one round of conversion. Each queued file advances by one step, so that a large file does not delay the others.
/// Then the queued directories advance by one step. Returns whether more work can be done immediately.
async fn round(context: &Arc<Context>, leader: &Leader) -> Result<bool, ServiceError> {
    let (mut from, mut waits_for) = (InodeId(0), None);
    loop {
        let shared = context.clone();
        let step = read_state(move || Step::read(&*shared.group.view(), from)).await?;
        let Some(last) = step.files.last() else { break };
        from = InodeId(last.0 + 1);
        waits_for = convert(context, leader, step).await?.or(waits_for);
        tokio::time::sleep(STEP_INTERVAL).await;
    }
    let shared = context.clone();
    let metadata_actions = read_state(move || metadata_actions(&*shared.group.view())).await?;
    let has_more_work = waits_for.is_none() && (from > InodeId(0) || !metadata_actions.is_empty());
    *leader.conversion.waits_for.lock() = waits_for;
    for action in metadata_actions {
        context.propose(action).await?;
    }
    Ok(has_more_work)
}

/// Returns the pending actions that need no chunk server.
fn metadata_actions(view: &dyn ReadView) -> Result<Vec<Action>, StorageError> {
    let mut actions = Vec::new();
    if !folder_pools::queued(view, true, InodeId(0), 1)?.is_empty() {
        actions.push(Action::WalkFolders);
    }
    for pool in folder_pools::pools(view)? {
        if folder_pools::is_unused(view, pool)? {
            actions.push(Action::RemovePool { pool });
        }
    }
    Ok(actions)
}

/// The work of one command.
#[derive(Default)]
struct Step {
    files: Vec<InodeId>,
    /// The blocks to create, each with its source block and the files that need it.
    blocks: BTreeMap<BlockId, (BlockReference, Vec<InodeId>)>,
}

impl Step {
    fn read(view: &dyn ReadView, from: InodeId) -> Result<Self, StorageError> {
        let (mut step, mut left, mut bytes) = (Self::default(), tunables().conversion_step, 0);
        for file in folder_pools::queued(view, false, from, FILES_PER_STEP)? {
            step.files.push(file);
            let Some(misplaced) = folder_pools::misplaced(view, file, &mut left)? else { continue };
            for extent in misplaced.extents {
                let ExtentContent::Block(source) = extent.content else { continue };
                let (_, files) =
                    step.blocks.entry(BlockId { pool: misplaced.pool, ..source.block }).or_insert_with(|| {
                        bytes += u64::from(source.block_length);
                        (source, Vec::new())
                    });
                files.push(file);
                if bytes >= STEP_BYTES {
                    return Ok(step);
                }
            }
            if left == 0 {
                break;
            }
        }
        Ok(step)
    }
}

/// Executes a step. If a block could not be stored, returns the reason.
async fn convert(context: &Context, leader: &Leader, step: Step) -> Result<Option<String>, ServiceError> {
    let table = context.partition_table()?;
    let generation = condemned::watermark(&*context.group.view()).map_err(broken)?.generation;
    let live = leader.chunk_servers.live_disks(context.options.timings.chunk_timeout, context.clock.monotonic());
    let owners = &NewOwners { context, table: &table, live, generation };
    let storing = futures::stream::iter(step.blocks).map(|(block, (source, files))| async move {
        (block, source.block_length, files, owners.store(block, source.block.pool).await)
    });
    let (mut blocks, mut converted, mut waits_for) = (BTreeSet::new(), BTreeSet::new(), None);
    for (block, bytes, files, outcome) in storing.buffer_unordered(MAX_CONCURRENT_BLOCKS).collect::<Vec<_>>().await {
        match outcome {
            Ok(()) => {
                blocks.insert(block);
                converted.extend(files);
                leader.conversion.bytes.fetch_add(bytes.into(), Ordering::Relaxed);
            }
            Err(reason) => waits_for = Some(reason),
        }
    }
    let stored = ConvertedBlocks { blocks: blocks.clone(), table: table.epoch, generation };
    context.propose(Action::ConvertFiles { files: step.files, stored }).await?;
    // Any new block that no file references after this step is deleted.
    leader.collection.discard(blocks.into_iter().collect());
    // The leases on the converted files are recalled, so that clients drop their cached references to the old blocks.
    // Without the recall, a client would find the new blocks only after its reads of the old blocks had failed.
    let view = context.group.view();
    converted.retain(|file| matches!(cluster::exclusive_holder(&*view, *file), Ok(None)));
    leader.leases.with(|leases| leases.recall_shared(&converted, context.clock.monotonic()));
    Ok(waits_for)
}

/// Stores the blocks of a step on their new owners.
struct NewOwners<'s> {
    context: &'s Context,
    table: &'s PartitionTable,
    live: BTreeSet<DiskId>,
    generation: Generation,
}

impl NewOwners<'_> {
    /// Makes every owner of a block copy the block from the pool `from`. All owners must succeed. If only a write
    /// quorum were required, the conversion could replace the existing replicas with fewer replicas.
    async fn store(&self, block: BlockId, from: PoolId) -> Result<(), String> {
        let replicas = self.table.replicas_of(block.pool);
        let row = self.table.row_of(&block).ok_or_else(|| {
            format!("no disks are assigned for {replicas} replicas until that many chunk servers are up")
        })?;
        if row.current.len() < replicas.min(self.table.replicas_of(from)).into() {
            return Err(format!("there are too few disks for {replicas} replicas; add a chunk server"));
        }
        let mut owners = Vec::new();
        for disk in row.write_set() {
            let at = self.table.disks.get(&disk).ok_or_else(|| format!("disk {disk} is not in the partition table"))?;
            if !self.live.contains(&disk) {
                return Err(format!(
                    "{} is down; start it, or see `cairnctl status` for when other servers will replace it",
                    at.name
                ));
            }
            let message =
                typed!(ChunkRequest::Convert { table: self.table.epoch, block, disk, at_least: self.generation, from });
            owners.push(async move {
                match ask(&*self.context.transport, at.address, REQUEST_TIMEOUT, &message).await {
                    Ok(stored) => match stored[..] {
                        [(PutOutcome::Durable, generation)] if generation >= self.generation => Ok(()),
                        [(PutOutcome::NoSpace, _)] => Err(format!("{} is full; delete files or add disks", at.name)),
                        _ => Err(format!("{} did not store {block}: {stored:?}", at.name)),
                    },
                    Err(error) => Err(format!("{} did not store {block}: {error}", at.name)),
                }
            });
        }
        try_join_all(owners).await.map(drop)
    }
}
