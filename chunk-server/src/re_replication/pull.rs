//! Runs one repair task. It checks the local replica, tries the sources in turn, verifies the data against the block
//! hash, and stores it. A shard that no source has is computed from the other shards of its block.

use std::sync::Arc;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::protocol::chunk::PutOutcome;
use cairn_proto::protocol::chunk_control::RepairTask;
use cairn_runtime::telemetry::metric_names;

use super::Replicator;
use crate::block_store::health_reports::BlockHealth;
use crate::block_store::{DiskStore, Peer, PreparedBlock, QueueError};

/// The reason why a repair task cannot be completed now.
#[derive(Debug, thiserror::Error)]
pub(super) enum PullError {
    /// The task is for a disk that this server cannot use.
    #[error("disk {0} is not on this server or has failed")]
    NoDisk(DiskId),
    /// According to this server's newest partition table, the disk does not own the partition.
    #[error("disk {0} does not own the partition")]
    NotOwner(DiskId),
    /// No source returned the block.
    #[error("no source returned the block: {0}")]
    NoSource(String),
    /// The rest of the disk is kept for applications.
    #[error("the remaining space of the disk is kept for applications; delete files or add disks")]
    AtFloor,
    /// The disk did not store the block.
    #[error("the disk did not store the block: {0:?}")]
    NotStored(PutOutcome),
    /// The local replica could not be checked.
    #[error(transparent)]
    Unchecked(#[from] QueueError),
}

impl Replicator {
    /// Ensures that the disk has an intact, durable replica of the block. Returns true if the block had to be copied.
    pub(super) async fn pull(&self, task: &RepairTask) -> Result<bool, PullError> {
        // If a disk does not own the partition, the replica on that disk may be deleted at any time. Such a replica
        // must not count as repaired.
        let table = self.tables.current();
        if table.row_of(&task.block).is_some_and(|row| !row.owns(task.disk)) {
            return Err(PullError::NotOwner(task.disk));
        }
        let store = self.disks.store(task.disk).ok_or(PullError::NoDisk(task.disk))?;
        if store.failure().is_some() {
            return Err(PullError::NoDisk(task.disk));
        }
        let is_shard = task.block.pool.shard().is_some();
        if is_whole(store.clone(), task.block).await? {
            // An intact record of a shard may still be wrong, if a client has supplied it. Without enough other shards,
            // nothing better can be stored.
            match if is_shard { self.in_turn(self.sources.rebuild(task.block)).await.ok() } else { None } {
                Some(right) => self.store(&store, right).await?,
                None => store.health_reports().add(task.block, BlockHealth::Repaired),
            }
            return Ok(false);
        }
        let mut tried = Vec::new();
        for source in task.sources.iter().filter(|source| **source != task.disk) {
            match self.in_turn(self.sources.fetch(task.block, task.block.pool, *source)).await {
                Ok(prepared) => {
                    self.store(&store, prepared).await?;
                    tracing::info!(block = %task.block, disk = %task.disk, from = %source, "repaired");
                    return Ok(true);
                }
                Err(reason) => tried.push(format!("disk {source}: {reason}")),
            }
        }
        if is_shard {
            match self.in_turn(self.sources.rebuild(task.block)).await {
                Ok(shard) => {
                    self.store(&store, shard).await?;
                    metrics::counter!(metric_names::REPAIR_REBUILT_SHARDS).increment(1);
                    tracing::info!(block = %task.block, disk = %task.disk, "rebuilt a shard");
                    return Ok(true);
                }
                Err(reason) => tried.push(reason),
            }
        }
        Err(PullError::NoSource(if tried.is_empty() {
            "the task lists no sources".to_owned()
        } else {
            tried.join("; ")
        }))
    }

    async fn in_turn<T>(&self, fetch: impl Future<Output = T>) -> T {
        // The semaphore is never closed.
        let _turn = self.turns.acquire().await;
        fetch.await
    }

    /// Stores a replica or a shard, and reports it as repaired.
    async fn store(&self, store: &DiskStore, prepared: PreparedBlock) -> Result<(), PullError> {
        let (block, prepared) = (prepared.block(), prepared.trusted().stamped(self.generations.floor(), Generation(0)));
        match store.put(vec![prepared]).await.first().copied().unwrap_or(PutOutcome::NoDisk) {
            PutOutcome::Durable => store.health_reports().add(block, BlockHealth::Repaired),
            PutOutcome::NoSpace => return Err(PullError::AtFloor),
            outcome => return Err(PullError::NotStored(outcome)),
        }
        Ok(())
    }
}

/// Returns whether the disk already has the block, after reading and verifying all of it. This check also
/// decides whether a client's report of a corrupt replica is true. Fails if the block is missing and would not fit.
async fn is_whole(store: Arc<DiskStore>, block: BlockId) -> Result<bool, PullError> {
    let queues = store.queues();
    let check = move || if store.lacks_space_for(&block) { Err(PullError::AtFloor) } else { Ok(store.verify(&block)) };
    queues.reads.run(Peer::Servers, check).await?
}
