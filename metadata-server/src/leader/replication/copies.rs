//! Has the chunk servers copy blocks to other pools, and then makes files reference the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, InodeId, PoolId};
use cairn_proto::partition_table::{DiskLocation, PartitionTable};
use cairn_proto::pools::Code;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkRequest, PutOutcome};
use cairn_proto::typed;
use futures::StreamExt;
use futures::future::join_all;

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, ConvertedBlocks};
use crate::namespace::{cluster, condemned};

/// The number of blocks that are copied concurrently for each chunk server. A server also has a limit of its own.
const BLOCKS_PER_SERVER: usize = 2;
/// The timeout of a request to a chunk server, which may have to try several sources.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A conversion that takes more space leaves this percentage of each disk free, for applications and for undoing it.
const KEPT_FREE_PERCENT: u64 = 5;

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
        let reports = leader.chunk_servers.servers().into_iter().flat_map(|server| server.reports);
        let crowded = reports.filter(|disk| is_crowded(disk.free_bytes, disk.capacity_bytes)).map(|disk| disk.disk);
        let owners = &NewOwners { context, table: &table, live, crowded: crowded.collect(), generation };
        let storing = futures::stream::iter(wanted)
            .map(|(block, source)| async move { (block, owners.store(leader, block, source.pool).await, source) });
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

fn is_crowded(free_bytes: u64, capacity_bytes: u64) -> bool {
    free_bytes < capacity_bytes / 100 * KEPT_FREE_PERCENT
}

/// Returns whether a block takes more space on the disks of its new pool than it frees there.
fn takes_space(from: PoolId, to: PoolId, default: u8) -> bool {
    let (width, data) =
        (|pool: PoolId| u32::from(pool.width(default)), |pool: PoolId| pool.code().map_or(1, Code::data));
    from.label() != to.label() || width(to) * u32::from(data(from)) > width(from) * u32::from(data(to))
}

/// Stores blocks on their new owners.
struct NewOwners<'s> {
    context: &'s Context,
    table: &'s PartitionTable,
    live: BTreeSet<DiskId>,
    /// The disks that have less than `KEPT_FREE_PERCENT` free.
    crowded: BTreeSet<DiskId>,
    generation: Generation,
}

impl NewOwners<'_> {
    /// Makes every owner of a block copy the block from the pool `from`. All owners must succeed. If only a write
    /// quorum were required, the conversion could replace the existing replicas with fewer replicas. After a failure,
    /// what the other owners have stored is deleted.
    async fn store(&self, leader: &Leader, block: BlockId, from: PoolId) -> Result<(), String> {
        let owners = self.ready_owners(block, from)?;
        let stored = match block.pool.code() {
            Some(_) => self.encode(block, from, owners[0].1).await,
            None => self.replicate(block, from, owners).await,
        };
        stored.inspect_err(|_| leader.collection.discard(vec![block]))
    }

    /// Returns the owners of a block, of which there is at least one, or the reason why the block must wait.
    fn ready_owners(&self, block: BlockId, from: PoolId) -> Result<Vec<(DiskId, &DiskLocation)>, String> {
        let (table, is_coded) = (self.table, block.pool.code().is_some());
        let (width, parts) = (block.pool.width(table.replicas), if is_coded { "shards" } else { "replicas" });
        let owners = table.owners(block).map(|(_, disk)| Ok((disk, self.live_location(disk)?)));
        let owners = owners.collect::<Result<Vec<_>, String>>()?;
        if owners.is_empty() {
            return Err(format!("no disks are assigned for {width} {parts} until that many chunk servers are up"));
        }
        let least = usize::from(width.min(table.replicas_of(from)));
        if !is_coded && table.row_of(&block).is_none_or(|row| row.current.len() < least) {
            return Err(format!("there are too few disks for {width} replicas; add a chunk server"));
        }
        match owners.iter().find(|(disk, _)| self.crowded.contains(disk)) {
            Some((_, at)) if takes_space(from, block.pool, table.replicas) => Err(format!(
                "a disk of {} has less than {KEPT_FREE_PERCENT}% free; delete files, add disks, or choose a class that \
                 takes less space",
                at.name
            )),
            _ => Ok(owners),
        }
    }

    async fn replicate(
        &self,
        block: BlockId,
        from: PoolId,
        owners: Vec<(DiskId, &DiskLocation)>,
    ) -> Result<(), String> {
        let mut copies = Vec::new();
        for (disk, at) in owners {
            let message =
                typed!(ChunkRequest::Convert { table: self.table.epoch, block, disk, at_least: self.generation, from });
            copies.push(async move {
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
        join_all(copies).await.into_iter().collect()
    }

    /// Makes one server compute and store all shards of a block. A server that has the data is preferred.
    async fn encode(&self, block: BlockId, from: PoolId, owner: &DiskLocation) -> Result<(), String> {
        let sources = self.table.owners(BlockId { pool: from, ..block });
        let sources: Vec<_> = sources.filter_map(|(_, disk)| self.live_location(disk).ok()).collect();
        let at = sources.get(usize::from(block.hash.0[31]) % sources.len().max(1)).unwrap_or(&owner);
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

#[cfg(test)]
mod tests {
    use cairn_proto::pools::DiskLabel;

    use super::*;

    #[test]
    fn only_conversions_that_take_space_stop_at_five_percent() {
        assert!(is_crowded(499, 10_000) && !is_crowded(500, 10_000));
        let [two_one, four_two, eight_three] = Code::ALL.map(PoolId::with_code);
        let ascending = [PoolId::with_replicas(1), eight_three, four_two, PoolId::with_replicas(2), PoolId::DEFAULT];
        for pair in ascending.windows(2) {
            assert!(takes_space(pair[0], pair[1], 3) && !takes_space(pair[1], pair[0], 3), "{pair:?}");
        }
        assert!(!takes_space(two_one, four_two, 3));
        assert!(takes_space(PoolId::DEFAULT, eight_three.with_label(Some(DiskLabel::Hdd)), 3));
    }
}
