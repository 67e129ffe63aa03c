//! Has the chunk servers copy blocks to other pools, and then makes files reference the copies.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, InodeId, PoolId};
use cairn_proto::partition_table::DiskLocation;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkRequest, PutOutcome};
use cairn_proto::typed;
use futures::StreamExt;
use futures::future::join_all;

use super::copy_selection::{Selection, Source};
use super::headroom::{announce_loans, part_bytes};
use super::obstacle::Obstacle;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, ConvertedBlocks};
use crate::namespace::{cluster, condemned};

/// The number of blocks that are copied concurrently for each chunk server. A server also has a limit of its own.
const BLOCKS_PER_SERVER: usize = 2;
/// The timeout of a request to a chunk server, which may have to try several sources.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of copying some blocks.
pub(super) struct Copies {
    pub(super) stored: ConvertedBlocks,
    /// The replicated blocks that stay as they are, each with the pool in which it would be larger.
    pub(super) kept: BTreeSet<(BlockId, PoolId)>,
    /// The files that need the stored blocks.
    files: BTreeSet<InodeId>,
    /// The reason why a block could not be stored.
    pub(super) obstacle: Option<Obstacle>,
}

/// Returns the number of blocks that the cluster copies concurrently.
pub(super) fn concurrency(leader: &Leader) -> usize {
    BLOCKS_PER_SERVER * leader.chunk_servers.servers().len().max(1)
}

impl Copies {
    /// Stores as many of the blocks as possible.
    pub(super) async fn store(
        context: &Context,
        leader: &Leader,
        mut selection: Selection,
    ) -> Result<Self, ServiceError> {
        let generation = condemned::watermark(&*context.group.view()).map_err(broken)?.generation;
        let (blocks, obstacle) = (std::mem::take(&mut selection.blocks), selection.obstacle.take());
        let owners = &NewOwners { context, selection: &selection, generation };
        let storing = futures::stream::iter(blocks).map(|(block, (source, lenders))| async move {
            (block, owners.store(block, &source, &lenders).await, source)
        });
        let stored = ConvertedBlocks { blocks: BTreeSet::new(), table: selection.table.epoch, generation };
        let mut copies = Self { stored, kept: BTreeSet::new(), files: BTreeSet::new(), obstacle };
        for (block, outcome, source) in storing.buffer_unordered(concurrency(leader)).collect::<Vec<_>>().await {
            match outcome {
                Ok(Outcome::Stored) => {
                    copies.stored.blocks.insert(block);
                    copies.files.extend(source.files);
                    leader.conversion.bytes.fetch_add(source.block_bytes.into(), Ordering::Relaxed);
                }
                Ok(Outcome::Kept) => copies.kept.extend([(BlockId { pool: source.pool, ..block }, block.pool)]),
                Err(obstacle) => {
                    // What the other owners have stored is deleted.
                    leader.collection.discard(vec![block]);
                    copies.obstacle = Some(obstacle);
                }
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

enum Outcome {
    Stored,
    /// The replicas are smaller than the shards would be, and may stay.
    Kept,
}

/// Stores blocks on their new owners.
struct NewOwners<'s> {
    context: &'s Context,
    selection: &'s Selection,
    generation: Generation,
}

impl NewOwners<'_> {
    /// Makes every owner of a block copy the block from its old pool. All owners must succeed. If only a write
    /// quorum were required, the conversion could replace the existing replicas with fewer replicas.
    async fn store(&self, block: BlockId, source: &Source, lenders: &[DiskId]) -> Result<Outcome, Obstacle> {
        let table = &*self.selection.table;
        announce_loans(&*self.context.transport, table, block, lenders).await;
        if block.pool.code().is_some() {
            return self.encode(block, source, lenders).await;
        }
        let copied = join_all(table.owners(block).map(|(_, disk)| self.replicate(block, source.pool, disk))).await;
        copied.into_iter().collect::<Result<(), _>>().map(|()| Outcome::Stored)
    }

    async fn replicate(&self, block: BlockId, from: PoolId, disk: DiskId) -> Result<(), Obstacle> {
        let (at, table) = (self.location(disk)?, self.selection.table.epoch);
        let message = typed!(ChunkRequest::Convert { table, block, disk, at_least: self.generation, from });
        let stored = ask(&*self.context.transport, at.address, REQUEST_TIMEOUT, &message).await;
        match stored.map_err(|error| format!("{} did not store {block}: {error}", at.name))?[..] {
            [(PutOutcome::Durable, generation)] if generation >= self.generation => Ok(()),
            [(PutOutcome::NoSpace, _)] => Err(self.selection.headroom.at_floor(disk, false)),
            ref outcome => Err(format!("{} did not store {block}: {outcome:?}", at.name).into()),
        }
    }

    /// Makes a server that has the data compute and store all shards of a block.
    async fn encode(&self, block: BlockId, source: &Source, lenders: &[DiskId]) -> Result<Outcome, Obstacle> {
        let Selection { table, headroom, loans, .. } = self.selection;
        let (from, lent) = (source.pool, part_bytes(block.pool, source.block_bytes.into()));
        let sources = table.owners(BlockId { pool: from, ..block }).map(|(_, disk)| disk);
        let sources: Vec<DiskId> = sources.filter(|disk| headroom.is_live(*disk)).collect();
        let source = sources.get(usize::from(block.hash.0[31]) % sources.len().max(1));
        let at = self.location(*source.ok_or_else(|| format!("no server that has the data of {block} is up"))?)?;
        let failed = |error| Obstacle::Failed(format!("{} did not convert {block}: {error}", at.name));
        let (transport, table, at_least) = (&*self.context.transport, table.epoch, self.generation);
        let may_keep = self.selection.may_keep(from, block.pool);
        if may_keep || !lenders.is_empty() {
            let message = typed!(ChunkRequest::EncodeIfSmaller { table, block, at_least, from });
            if ask(transport, at.address, REQUEST_TIMEOUT, &message).await.map_err(failed)? {
                return Ok(Outcome::Stored);
            }
            loans.cancel(lenders, lent);
            return match lenders.first() {
                Some(lender) if !may_keep => Err(headroom.at_floor(*lender, false)),
                _ => Ok(Outcome::Kept),
            };
        }
        let message = typed!(ChunkRequest::Encode { table, block, at_least, from });
        ask(transport, at.address, REQUEST_TIMEOUT, &message).await.map(|()| Outcome::Stored).map_err(failed)
    }

    fn location(&self, disk: DiskId) -> Result<&DiskLocation, String> {
        self.selection.table.disks.get(&disk).ok_or_else(|| format!("disk {disk} is not in the partition table"))
    }
}
