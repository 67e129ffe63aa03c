//! Runs one repair task. It checks the local replica, tries the sources in turn, verifies the data against the block
//! hash, and stores it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_net::transport::request;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, PoolId, RequestId};
use cairn_proto::protocol::Service;
use cairn_proto::protocol::chunk::{ChunkRequest, Encoding, GetRange, GotRange, PutOutcome};
use cairn_proto::protocol::chunk_control::RepairTask;
use cairn_proto::typed;

use super::Replicator;
use crate::block_store::health_reports::BlockHealth;
use crate::block_store::{DiskStore, PreparedBlock};

/// The timeout for fetching a whole block from one source.
const SOURCE_BOUND: Duration = Duration::from_secs(10);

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
    /// The disk did not store the block.
    #[error("the disk did not store the block: {0:?}")]
    NotStored(PutOutcome),
    /// A blocking task of the runtime did not complete.
    #[error("the server is shutting down")]
    Ending,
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
        if is_whole(store.clone(), task.block).await? {
            store.health_reports().add(task.block, BlockHealth::Repaired);
            return Ok(false);
        }
        let mut tried = Vec::new();
        for source in task.sources.iter().filter(|source| **source != task.disk) {
            match self.fetch(task.block, task.block.pool, *source).await {
                Ok(prepared) => {
                    let prepared = prepared.stamped(self.generations.floor(), Generation(0));
                    // The source's response does not say how the data is encoded. That is not needed, because only one
                    // encoding exists.
                    return match store.put(vec![prepared]).await.first() {
                        Some(PutOutcome::Durable) => {
                            store.health_reports().add(task.block, BlockHealth::Repaired);
                            tracing::info!(block = %task.block, disk = %task.disk, from = %source, "repaired");
                            Ok(true)
                        }
                        outcome => Err(PullError::NotStored(outcome.copied().unwrap_or(PutOutcome::NoDisk))),
                    };
                }
                Err(reason) => tried.push(format!("disk {source}: {reason}")),
            }
        }
        Err(PullError::NoSource(if tried.is_empty() {
            "the task lists no sources".to_owned()
        } else {
            tried.join("; ")
        }))
    }

    /// Fetches a block's data from a disk that has a replica in `pool`, and verifies the data against the block hash.
    pub(crate) async fn fetch(&self, block: BlockId, pool: PoolId, disk: DiskId) -> Result<PreparedBlock, String> {
        let whole = GetRange { block: BlockId { pool, ..block }, disk, offset: 0, length: u32::MAX };
        let (got, data) = self.get(disk, vec![whole], SOURCE_BOUND).await?;
        if !matches!(got[..], [GotRange::Found { data_offset: 0, .. }]) {
            return Err(format!("{} responded with {got:?}", self.server_of(disk)));
        }
        let prepare = move || PreparedBlock::check(block, Encoding::Plain, data.len() as u32, data);
        let prepared = cairn_runtime::blocking::run(prepare).await.map_err(|_| "the server is shutting down")?;
        prepared.ok_or_else(|| format!("{} sent data that does not match the block hash", self.server_of(disk)))
    }

    /// Requests ranges of blocks from a disk. The caller must verify the data.
    pub(crate) async fn get(
        &self,
        disk: DiskId,
        ranges: Vec<GetRange>,
        timeout: Duration,
    ) -> Result<(Vec<GotRange>, Bytes), String> {
        let address = self.tables.current().disks.get(&disk).ok_or("not in the partition table")?.address;
        let (id, get) = (RequestId::random(), typed!(ChunkRequest::Get { ranges }));
        let response = request(&*self.transport, address, Service::Chunk, id, timeout, &get.message, Vec::new());
        let (reply, data) = response.await.map_err(|error| error.to_string())?;
        Ok((get.expected.of(reply).map_err(|error| format!("{}: {error}", self.server_of(disk)))?, data))
    }

    /// Names the server of a disk in an error message.
    fn server_of(&self, disk: DiskId) -> String {
        let table = self.tables.current();
        table.disks.get(&disk).map_or_else(|| "the server".to_owned(), |at| format!("{} ({})", at.name, at.address))
    }
}

/// Returns whether the disk already has the block, after reading and verifying all of it. This check also
/// decides whether a client's report of a corrupt replica is true.
async fn is_whole(store: Arc<DiskStore>, block: BlockId) -> Result<bool, PullError> {
    cairn_runtime::blocking::run(move || store.verify(&block)).await.map_err(|_| PullError::Ending)
}
