//! Handles fetch requests, which store a block by copying it from another disk that owns the block's partition (an
//! owner). The metadata leader uses them to distribute defragmented blocks and to copy blocks from another pool.
//! A successful fetch gives the same guarantees as a put.

use std::sync::Arc;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, PoolId, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::PutOutcome;

use super::put::refuse_shard;
use super::{ChunkService, ending};
use crate::block_store::{Peer, PreparedBlock};
use crate::re_replication::{Replicator, Sources};

/// The source of a block's data.
#[derive(Clone, Copy)]
pub(super) enum Source {
    /// Defragmentation has stored the data on this disk.
    Composed(DiskId),
    /// The given pool has a block with the same hash, and the data is fetched from that block's owners.
    Pool(PoolId),
}

impl ChunkService {
    /// Sets the replicator that fetches blocks from other servers.
    pub fn fetching_with(self, replicator: Arc<Replicator>) -> Self {
        Self { replicator: Some(replicator), ..self }
    }

    pub(super) fn sources(&self) -> Result<&Sources, ServiceError> {
        let reason = "this server does not fetch blocks from other servers";
        self.replicator
            .as_deref()
            .map(Replicator::sources)
            .ok_or_else(|| ServiceError::Unavailable { reason: reason.to_owned() })
    }

    /// Fetches and stores a block. Returns the outcome and the generation of the replica.
    pub(super) async fn fetch(
        &self,
        epoch: TableEpoch,
        (block, disk): (BlockId, DiskId),
        at_least: Generation,
        from: Source,
    ) -> Result<(PutOutcome, Generation), ServiceError> {
        refuse_shard(&block)?;
        let newest = self.generations.newest();
        let table = self.confirm_table(epoch).await?;
        let store = match self.owning_store(&table, disk, &block) {
            Ok(store) => store,
            Err(refusal) => return Ok((refusal, Generation(0))),
        };
        let (prepared, _turn) = match from {
            Source::Composed(disk) => (self.fetch_from_disks(block, block.pool, vec![disk]).await?, None),
            Source::Pool(pool) => {
                let turn = self.conversion_turn().await;
                (self.fetch_from_pool(&table, block, pool).await?, turn)
            }
        };
        let stored = store.put_for(Peer::Servers, vec![prepared.stamped(newest, at_least)]).await;
        Ok(stored.first().copied().unwrap_or((PutOutcome::NoDisk, Generation(0))))
    }

    /// Returns a replica for `block` with the data that another pool has under the same hash.
    pub(super) async fn fetch_from_pool(
        &self,
        table: &PartitionTable,
        block: BlockId,
        pool: PoolId,
    ) -> Result<PreparedBlock, ServiceError> {
        let source = BlockId { pool, ..block };
        if pool.code().is_none() {
            return self.fetch_from_disks(block, pool, table.owners(source).map(|(_, disk)| disk).collect()).await;
        }
        let (plain, tree) =
            self.sources()?.restore(source).await.map_err(|reason| ServiceError::Unavailable { reason })?;
        cairn_runtime::blocking::run(move || PreparedBlock::verified(block.pool, &plain, tree)).await.map_err(ending)
    }

    async fn fetch_from_disks(
        &self,
        block: BlockId,
        pool: PoolId,
        mut disks: Vec<DiskId>,
    ) -> Result<PreparedBlock, ServiceError> {
        disks.sort_by_key(|disk| self.disks.store(*disk).is_none());
        let mut tried = Vec::new();
        for disk in disks {
            match self.sources()?.fetch(block, pool, disk).await {
                Ok(prepared) => return Ok(prepared),
                Err(reason) => tried.push(format!("disk {disk}: {reason}")),
            }
        }
        Err(ServiceError::Unavailable { reason: format!("no source returned the block: {}", tried.join("; ")) })
    }
}
