//! Handles the requests with which blocks become shards, and with which parity is checked.
//!
//! One server converts a block. It reads the block once, computes all shards, decodes them as a check, and sends each
//! shard to its owners. The replicas are deleted afterwards, so a wrong shard could not be corrected later.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_net::transport::request;
use cairn_proto::block::BlockId;
use cairn_proto::erasure::Shard;
use cairn_proto::ids::{DiskId, Generation, PoolId, RequestId, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, PutBlock, PutOutcome, ShardState};
use cairn_proto::protocol::{Service, ServiceError};
use cairn_proto::typed;
use cairn_runtime::blocking;
use futures::future::try_join_all;

use super::{ChunkService, ending, unfinished};
use crate::block_store::{DiskStore, Peer, PreparedBlock, ReadOutcome};

/// The timeout for storing one shard on another server.
const PUT_TIMEOUT: Duration = Duration::from_secs(10);

fn unavailable(reason: String) -> ServiceError {
    ServiceError::Unavailable { reason }
}

async fn read_whole(store: Arc<DiskStore>, name: BlockId) -> Result<ReadOutcome, ServiceError> {
    store.queues().reads.run(Peer::Servers, move || store.read_shard(&name, 0, u32::MAX)).await.map_err(unfinished)
}

impl ChunkService {
    /// Reads a block from the pool `from`, and makes all its shards durable. Parity is not compressed, so the shards
    /// can be larger than the replicas. They are then stored only if `may_grow` is true.
    pub(super) async fn encode(
        &self,
        epoch: TableEpoch,
        block: BlockId,
        at_least: Generation,
        from: PoolId,
        may_grow: bool,
    ) -> Result<ChunkReply, ServiceError> {
        let table = self.confirm_table(epoch).await?;
        let Some(code) = block.pool.code().filter(|_| table.contains(block.pool)) else {
            return Err(ServiceError::Invalid {
                reason: format!("{block} is not in a coded pool of the partition table"),
            });
        };
        let _turn = self.conversion_turn().await;
        let source = self.fetch_from_pool(&table, BlockId { pool: PoolId::DEFAULT, ..block }, from).await?;
        let replica_bytes = source.data().len() * usize::from(table.replicas_of(from));
        let compute = move || {
            let (plain, tree) = (source.plain()?, source.tree());
            Shard::all(code, &plain, tree, true).filter(|shards| Shard::survive_losses(&block, shards))
        };
        let shards = blocking::run(compute).await.map_err(ending)?;
        let shards =
            shards.ok_or_else(|| ServiceError::Internal { reason: format!("the shards of {block} do not decode") })?;
        let shard_bytes: usize = shards.iter().map(|shard| shard.data.len()).sum();
        if !may_grow && from.code().is_none() && shard_bytes > replica_bytes {
            return Ok(ChunkReply::NotSmaller);
        }
        let puts = table.owners(block).filter_map(|(name, disk)| {
            let shard = &shards[usize::from(name.pool.shard()?.1)];
            Some(self.send_shard(&table, PutBlock::of_shard(name, disk, shard), shard, at_least))
        });
        try_join_all(puts).await.map(|_| ChunkReply::Encoded).map_err(unavailable)
    }

    async fn send_shard(
        &self,
        table: &PartitionTable,
        put: PutBlock,
        shard: &Shard,
        at_least: Generation,
    ) -> Result<(), String> {
        let (disk, transport) = (put.disk, self.sources().map_err(|error| error.to_string())?.transport());
        let owner = table.disks.get(&disk).ok_or_else(|| format!("disk {disk} is not in the partition table"))?;
        let failed = |reason: String| format!("{} did not store a shard: {reason}", owner.name);
        let put = typed!(ChunkRequest::PutShard { table: table.epoch, shard: put, at_least });
        let (id, payload) = (RequestId::random(), vec![shard.groups.clone(), shard.data.clone()]);
        let sent = request(transport, owner.address, Service::Chunk, id, PUT_TIMEOUT, &put.message, payload);
        let (reply, _) = sent.await.map_err(|error| failed(error.to_string()))?;
        match put.expected.of(reply).map_err(|error| failed(error.to_string()))?[..] {
            [(PutOutcome::Durable, generation)] if generation >= at_least => Ok(()),
            [(PutOutcome::NoSpace, _)] => Err(format!("disk {disk} of {} is nearly full", owner.name)),
            ref outcome => Err(failed(format!("{outcome:?}"))),
        }
    }

    /// Stores a shard that another chunk server has computed.
    pub(super) async fn put_shard(
        &self,
        epoch: TableEpoch,
        put: PutBlock,
        at_least: Generation,
        payload: Bytes,
    ) -> Result<Vec<(PutOutcome, Generation)>, ServiceError> {
        let (newest, table) = (self.generations.newest(), self.confirm_table(epoch).await?);
        let store = match self.owning_store(&table, put.disk, &put.block) {
            Ok(store) => store,
            Err(refusal) => return Ok(vec![(refusal, Generation(0))]),
        };
        let check =
            move || PreparedBlock::of_shard(put.block, Shard::of_payload(put.logical_bytes, put.encoding, payload)?);
        Ok(match blocking::run(check).await.map_err(ending)? {
            Some(shard) => store.put_stamped(vec![shard.trusted().stamped(newest, at_least)]).await,
            None => vec![(PutOutcome::HashMismatch, Generation(0))],
        })
    }

    /// Reads a shard from its disk.
    pub(super) async fn verify_shard(&self, name: BlockId, disk: DiskId) -> Result<ShardState, ServiceError> {
        if name.pool.shard().is_none() {
            return Err(ServiceError::Invalid { reason: format!("{name} is not a shard") });
        }
        let failed = || unavailable(format!("disk {disk} cannot be read; see the log of its chunk server"));
        let store = self.disks.store(disk).ok_or_else(failed)?;
        let _turn = self.conversion_turn().await;
        match read_whole(store, name).await? {
            ReadOutcome::Found { .. } | ReadOutcome::Compressed { .. } => Ok(ShardState::Intact),
            ReadOutcome::Damaged => Ok(ShardState::Damaged),
            ReadOutcome::Missing => Ok(ShardState::Missing),
            ReadOutcome::Failed => Err(failed()),
        }
    }

    /// Returns whether a stored shard differs from what the block's data yields. Fails if either cannot be read.
    pub(super) async fn check_parity(
        &self,
        epoch: TableEpoch,
        (name, disk): (BlockId, DiskId),
        repair: bool,
    ) -> Result<bool, ServiceError> {
        let table = self.confirm_table(epoch).await?;
        let unreadable = || unavailable(format!("disk {disk} has no readable shard {name}"));
        let store = self.owning_store(&table, disk, &name).map_err(|_| unreadable())?;
        let _turn = self.conversion_turn().await;
        let right = self.sources()?.rebuild(name).await.map_err(unavailable)?;
        let stored = read_whole(store.clone(), name).await?;
        let is_wrong = match &stored {
            ReadOutcome::Found { block_bytes, data, .. } | ReadOutcome::Compressed { block_bytes, data, .. } => {
                (*block_bytes, data) != (right.logical_bytes(), right.data())
            }
            ReadOutcome::Missing | ReadOutcome::Damaged | ReadOutcome::Failed => return Err(unreadable()),
        };
        if is_wrong && repair {
            let outcome = store.put(vec![right.trusted().stamped(self.generations.floor(), Generation(0))]).await;
            if outcome != [PutOutcome::Durable] {
                return Err(unavailable(format!("disk {disk} did not store the right parity: {outcome:?}")));
            }
        }
        Ok(is_wrong)
    }
}
