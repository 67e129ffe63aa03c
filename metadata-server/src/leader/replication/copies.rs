//! Has the chunk servers copy blocks to other pools, and then makes files reference the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, InodeId, PoolId};
use cairn_proto::partition_table::{DiskLocation, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkRequest, PutOutcome};
use cairn_proto::typed;
use futures::StreamExt;
use futures::future::try_join_all;

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, ConvertedBlocks};
use crate::namespace::{cluster, condemned};

/// The number of blocks that are copied concurrently for each chunk server. A server also has a limit of its own.
const BLOCKS_PER_SERVER: usize = 2;
/// The timeout of a request to a chunk server, which may have to try several sources.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The blocks to create.
pub(super) type Wanted = BTreeMap<BlockId, Source>;

/// The data of a new block, and the files that need it.
pub(super) struct Source {
    pub(super) pool: PoolId,
    pub(super) block_bytes: u32,
    pub(super) files: Vec<InodeId>,
}

/// The outcome of copying some blocks.
pub(super) struct Copies {
    pub(super) stored: ConvertedBlocks,
    /// The files that need the stored blocks.
    files: BTreeSet<InodeId>,
    /// The reason why a block could not be stored.
    pub(super) waits_for: Option<String>,
}

/// Returns the number of blocks that the cluster copies concurrently.
pub(super) fn concurrency(leader: &Leader) -> usize {
    BLOCKS_PER_SERVER * leader.chunk_servers.servers().len().max(1)
}

impl Copies {
    /// Stores as many of the blocks as possible.
    pub(super) async fn store(context: &Context, leader: &Leader, wanted: Wanted) -> Result<Self, ServiceError> {
        let table = context.partition_table()?;
        let generation = condemned::watermark(&*context.group.view()).map_err(broken)?.generation;
        let live = leader.chunk_servers.live_disks(context.options.timings.chunk_timeout, context.clock.monotonic());
        let owners = &NewOwners { context, table: &table, live, generation };
        let storing = futures::stream::iter(wanted)
            .map(|(block, source)| async move { (block, owners.store(block, source.pool).await, source) });
        let stored = ConvertedBlocks { blocks: BTreeSet::new(), table: table.epoch, generation };
        let mut copies = Self { stored, files: BTreeSet::new(), waits_for: None };
        for (block, outcome, source) in storing.buffer_unordered(concurrency(leader)).collect::<Vec<_>>().await {
            match outcome {
                Ok(()) => {
                    copies.stored.blocks.insert(block);
                    copies.files.extend(source.files);
                    leader.conversion.bytes.fetch_add(source.block_bytes.into(), Ordering::Relaxed);
                }
                Err(reason) => copies.waits_for = Some(reason),
            }
        }
        Ok(copies)
    }

    /// Proposes the action that makes files reference the stored blocks.
    pub(super) async fn commit(
        mut self,
        context: &Context,
        leader: &Leader,
        action: impl FnOnce(ConvertedBlocks) -> Action,
    ) -> Result<(), ServiceError> {
        context.propose(action(self.stored.clone())).await?;
        // Any new block that no file references after this step is deleted.
        leader.collection.discard(self.stored.blocks.into_iter().collect());
        // The leases on the converted files are recalled, so that clients drop their cached references to the old
        // blocks. Without the recall, a client would find the new blocks only after its reads of the old ones had failed.
        let view = context.group.view();
        self.files.retain(|file| matches!(cluster::exclusive_holder(&*view, *file), Ok(None)));
        leader.leases.with(|leases| leases.recall_shared(&self.files, context.clock.monotonic()));
        Ok(())
    }
}

/// Stores blocks on their new owners.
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
        if block.pool.code().is_some() {
            return self.encode(block, from).await;
        }
        let replicas = self.table.replicas_of(block.pool);
        let row = self.table.row_of(&block).ok_or_else(|| {
            format!("no disks are assigned for {replicas} replicas until that many chunk servers are up")
        })?;
        if row.current.len() < replicas.min(self.table.replicas_of(from)).into() {
            return Err(format!("there are too few disks for {replicas} replicas; add a chunk server"));
        }
        let mut owners = Vec::new();
        for disk in row.write_set() {
            let at = self.live_location(disk)?;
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

    /// Makes one server compute and store all shards of a block. A server that has the data is preferred.
    async fn encode(&self, block: BlockId, from: PoolId) -> Result<(), String> {
        let owners =
            self.table.owners(block).map(|(_, disk)| self.live_location(disk)).collect::<Result<Vec<_>, _>>()?;
        let sources = self.table.owners(BlockId { pool: from, ..block });
        let sources: Vec<_> = sources.filter_map(|(_, disk)| self.live_location(disk).ok()).collect();
        let Some(owner) = owners.first() else {
            let width = block.pool.width(self.table.replicas);
            return Err(format!("no disks are assigned for {width} shards until that many chunk servers are up"));
        };
        let at = sources.get(usize::from(block.hash.0[31]) % sources.len().max(1)).unwrap_or(owner);
        let message = typed!(ChunkRequest::Encode { table: self.table.epoch, block, at_least: self.generation, from });
        let encoded = ask(&*self.context.transport, at.address, REQUEST_TIMEOUT, &message).await;
        encoded.map_err(|error| format!("{} did not convert {block}: {error}", at.name))
    }

    fn live_location(&self, disk: DiskId) -> Result<&DiskLocation, String> {
        let at = self.table.disks.get(&disk).ok_or_else(|| format!("disk {disk} is not in the partition table"))?;
        match self.live.contains(&disk) {
            true => Ok(at),
            false => Err(format!(
                "{} is down; start it, or see `cairnctl status` for when other servers will replace it",
                at.name
            )),
        }
    }
}
