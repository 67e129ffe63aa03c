//! Handles fetch requests, which store a block by copying it from another disk that owns the block's partition (an
//! owner). The metadata leader uses them to distribute defragmented blocks and to copy blocks from another pool.
//! Clients of releases before 0.4.0 use them on low-bandwidth links. A successful fetch gives the same guarantees as a
//! put.

use std::sync::Arc;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, PoolId, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::PutOutcome;

use super::ChunkService;
use crate::re_replication::Replicator;

/// The source of a block's data.
#[derive(Clone, Copy)]
pub(super) enum Source {
    /// The data is on `disk`. If `reserve` is true, the write has been acknowledged to an application, so the block may
    /// use the write reserve.
    Owner { disk: DiskId, reserve: bool },
    /// The given pool has a block with the same hash, and the data is fetched from that block's owners.
    Pool(PoolId),
}

impl ChunkService {
    /// Sets the replicator that fetches blocks from other servers.
    pub fn fetching_with(self, replicator: Arc<Replicator>) -> Self {
        Self { replicator: Some(replicator), ..self }
    }

    pub(super) fn replicator(&self) -> Result<&Replicator, ServiceError> {
        let reason = "this server does not fetch blocks from other servers";
        self.replicator.as_deref().ok_or_else(|| ServiceError::Unavailable { reason: reason.to_owned() })
    }

    /// Fetches and stores a block. Returns the outcome and the generation of the replica.
    pub(super) async fn fetch(
        &self,
        epoch: TableEpoch,
        (block, disk): (BlockId, DiskId),
        at_least: Generation,
        from: Source,
    ) -> Result<(PutOutcome, Generation), ServiceError> {
        let unavailable = |reason: String| ServiceError::Unavailable { reason };
        let replicator = self.replicator()?;
        let newest = self.generations.newest();
        let table = self.confirm_table(epoch).await?;
        let store = match self.owning_store(&table, disk, &block) {
            Ok(store) => store,
            Err(refusal) => return Ok((refusal, Generation(0))),
        };
        let (pool, mut sources, reserve) = match from {
            Source::Owner { disk, reserve } => (block.pool, vec![disk], reserve),
            Source::Pool(pool) => {
                self.traffic.quiet().await;
                (pool, table.row_of(&BlockId { pool, ..block }).map(|row| row.write_set()).unwrap_or_default(), false)
            }
        };
        sources.sort_by_key(|source| self.disks.store(*source).is_none());
        let mut tried = Vec::new();
        for source in sources {
            match replicator.fetch(block, pool, source).await {
                Ok(prepared) => {
                    let stored =
                        store.put_stamped(vec![prepared.using_reserve(reserve).stamped(newest, at_least)]).await;
                    return Ok(stored.first().copied().unwrap_or((PutOutcome::NoDisk, Generation(0))));
                }
                Err(reason) => tried.push(format!("disk {source}: {reason}")),
            }
        }
        Err(unavailable(format!("no source returned the block: {}", tried.join("; "))))
    }
}
