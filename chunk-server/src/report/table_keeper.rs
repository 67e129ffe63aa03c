//! Caches the partition table, and fetches newer versions from the leader. A server that has no table yet makes no
//! decisions about ownership.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_net::membership::leader::LeaderError;
use cairn_net::membership::table_cache::TableCache;
use cairn_proto::ids::TableEpoch;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk_control::ChunkControlRequest;
use cairn_proto::table_changes::TableUpdate;
use cairn_proto::typed;
use parking_lot::RwLock;
use tokio::sync::Mutex;

use super::leader::MetadataLeader;

/// How long a request that refers to a newer table waits for that table to be fetched.
const FETCH_BOUND: Duration = Duration::from_secs(1);

/// Keeps the newest table.
pub struct TableKeeper {
    leader: Arc<MetadataLeader>,
    cache: TableCache,
    /// Allows only one fetch at a time. A caller that had to wait first checks whether the table has arrived meanwhile.
    fetching: Mutex<()>,
    /// The newest epoch that the leader has announced.
    named: AtomicU64,
    /// While this lock is held for writing, no newer table can be installed or announced.
    is_judging: RwLock<()>,
}

impl TableKeeper {
    /// Creates a keeper that has no table yet.
    pub fn new(leader: Arc<MetadataLeader>) -> Self {
        Self {
            leader,
            cache: TableCache::default(),
            fetching: Mutex::new(()),
            named: AtomicU64::new(0),
            is_judging: RwLock::new(()),
        }
    }

    /// Returns the newest known table. It has no rows until the first table has been fetched.
    pub fn current(&self) -> Arc<PartitionTable> {
        self.cache.current()
    }

    /// Fetches a partition table that the leader has announced. Until that table arrives, [`Self::while_newest`] runs
    /// no actions.
    pub async fn announced(&self, epoch: TableEpoch) {
        if self.named.load(Ordering::SeqCst) < epoch.0 {
            let _waits_for_judgement = self.is_judging.read();
            self.named.fetch_max(epoch.0, Ordering::SeqCst);
        }
        self.at_least(epoch).await;
    }

    /// Returns a partition table with at least this epoch if such a table can be fetched quickly. Otherwise returns the
    /// newest known table. Unlike [`Self::announced`], this method does not record that a table with this epoch exists.
    /// The epoch may come from a client, and may be false.
    pub async fn at_least(&self, epoch: TableEpoch) -> Arc<PartitionTable> {
        if self.current().epoch < epoch {
            // A timeout is not an error here. The caller checks the epoch of the returned table to see whether the
            // fetch succeeded.
            let _ = tokio::time::timeout(FETCH_BOUND, self.fetch(epoch)).await;
        }
        self.current()
    }

    /// Runs an action that is correct only with the newest partition table. No newer table is installed or announced
    /// until the action has finished. The leader may have announced a table that this server does not have yet. In that
    /// case, the function returns `None` and does not run the action.
    pub fn while_newest<T>(&self, act: impl FnOnce(&PartitionTable) -> T) -> Option<T> {
        let _judging = self.is_judging.write();
        let table = self.current();
        (table.epoch.0 >= self.named.load(Ordering::SeqCst)).then(|| act(&table))
    }

    async fn fetch(&self, epoch: TableEpoch) {
        let _turn = self.fetching.lock().await;
        let have = self.current();
        if have.epoch >= epoch {
            return;
        }
        match self.newer_than(&have).await {
            Ok(Some(table)) if usable(&table) => {
                tracing::info!(epoch = %table.epoch, rows = table.rows.len(), "received a new partition table");
                self.leader.set_cluster_size(BTreeSet::from_iter(table.disks.values().map(|disk| disk.node)).len());
                let _waits_for_judgement = self.is_judging.read();
                self.cache.install(table);
            }
            Ok(Some(table)) => tracing::error!(rows = table.rows.len(), "received an invalid partition table"),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot fetch the partition table"),
        }
    }

    /// Asks the leader for the changes since `have`, or for the whole table if they do not fit.
    async fn newer_than(&self, have: &PartitionTable) -> Result<Option<PartitionTable>, LeaderError> {
        let ask = |known| self.leader.call(typed!(ChunkControlRequest::Table { known }), FETCH_BOUND);
        let mut update = ask(have.epoch).await?;
        if let TableUpdate::Changes(changes) = update {
            match changes.apply_to(have) {
                Some(table) => return Ok(Some(table)),
                None => update = ask(TableEpoch(0)).await?,
            }
        }
        Ok(if let TableUpdate::Whole(table) = update { Some(table) } else { None })
    }
}

/// Returns whether a table is valid. Block lookups require the number of rows to be a power of two.
fn usable(table: &PartitionTable) -> bool {
    table.rows.is_empty() || table.rows.len().is_power_of_two()
}
