//! Validates the generations and partition table epochs in requests. Garbage collection depends on these values, so
//! only the metadata leader may introduce a new generation or epoch.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{Generation, TableEpoch};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::{Role, ServiceError};

use super::ChunkService;

/// How long a request waits for the leader to confirm a generation. The leader announces the newest generation at least
/// twice per second.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

impl ChunkService {
    /// Succeeds if the leader has announced all these generations. Without this check, a client could store a replica
    /// with a generation far in the future, and no delete request could remove that replica.
    pub(super) async fn confirm_generations(
        &self,
        role: Role,
        generations: impl IntoIterator<Item = Generation>,
    ) -> Result<(), ServiceError> {
        let wanted = generations.into_iter().max().unwrap_or_default();
        if wanted <= self.generations.newest() {
            return Ok(());
        }
        if role == Role::Metadata {
            self.generations.learn_newest(wanted);
        }
        tokio::time::timeout(CONFIRMATION_TIMEOUT, self.generations.reached(wanted)).await.map_err(|_| {
            let reason = format!("the metadata leader has not confirmed generation {wanted} to this chunk server");
            ServiceError::Unavailable { reason }
        })
    }

    /// Returns a partition table that is at least as new as the sender's table. With an older table, the server could
    /// not check which disks own the block. It might then store the block and later delete it as a replica that has
    /// moved away.
    pub(super) async fn confirm_table(&self, epoch: TableEpoch) -> Result<Arc<PartitionTable>, ServiceError> {
        let table = self.tables.at_least(epoch).await;
        if table.epoch < epoch { Err(ServiceError::StaleTable { have: table.epoch }) } else { Ok(table) }
    }
}
