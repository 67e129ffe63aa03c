//! Fetch: stores a block that another owner has. A mount behind a thin link sends the bytes to one owner only, and asks the
//! others to take them from there. The metadata leader has blocks taken from another pool in the same way. The outcome is
//! worth as much as that of a put.

use std::sync::Arc;

use cairn_common::block::BlockId;
use cairn_common::ids::{DiskId, Generation, PoolId, TableEpoch};
use cairn_common::protocol::ServiceError;
use cairn_common::protocol::chunk::PutOutcome;

use super::ChunkService;
use super::put::owns;
use crate::re_replication::Replicator;

/// Where the bytes of a block are.
#[derive(Clone, Copy)]
pub(super) enum Source {
    /// On this disk. `reserve`: they were acknowledged to a program.
    Owner { disk: DiskId, reserve: bool },
    /// On the owners of the same bytes in this pool.
    Pool(PoolId),
}

impl ChunkService {
    /// Takes blocks from other servers with this.
    pub fn fetching_with(self, replicator: Arc<Replicator>) -> Self {
        Self { replicator: Some(replicator), ..self }
    }

    /// Answers the outcome, and the generation of the replica.
    pub(super) async fn fetch(
        &self,
        epoch: TableEpoch,
        (block, disk): (BlockId, DiskId),
        at_least: Generation,
        from: Source,
    ) -> Result<(PutOutcome, Generation), ServiceError> {
        let unavailable = |reason: String| ServiceError::Unavailable { reason };
        let replicator =
            self.replicator.as_ref().ok_or_else(|| unavailable("it takes no blocks from others".into()))?;
        let newest = self.generations.newest();
        let table = self.confirm_table(epoch).await?;
        let Some(store) = self.disks.store(disk) else { return Ok((PutOutcome::NoDisk, Generation(0))) };
        if !owns(&table, disk, &block) {
            return Ok((PutOutcome::NotOwner, Generation(0)));
        }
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
        Err(unavailable(format!("nobody gives the block: {}", tried.join("; "))))
    }
}
