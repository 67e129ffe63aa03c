//! Checks the generations and table epochs that a request names. Garbage collection depends on both, so only the metadata
//! leader can introduce a new one.

use std::sync::Arc;
use std::time::Duration;

use cairn_common::ids::{Generation, TableEpoch};
use cairn_common::partition_table::PartitionTable;
use cairn_common::protocol::{Role, ServiceError};

use super::ChunkService;

/// How long a request waits for the leader to confirm a generation. A leader announces the newest one twice a second at
/// least.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

impl ChunkService {
    /// Succeeds if all these generations exist. A replica of a future generation would be spared by every delete.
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

    /// Returns a table that is at least as new as the sender's. Without it, ownership cannot be checked, and a block that
    /// was stored might be deleted as a moved copy.
    pub(super) async fn confirm_table(&self, epoch: TableEpoch) -> Result<Arc<PartitionTable>, ServiceError> {
        let table = self.tables.at_least(epoch).await;
        if table.epoch < epoch { Err(ServiceError::StaleTable { have: table.epoch }) } else { Ok(table) }
    }
}
