//! Counts what operations cost a cluster in memory. Batches depend on speed, so the pace and the latency are fixed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::budgets::Budget;
use tokio::time::{Instant, sleep, sleep_until};

use crate::memory_cluster::{MemoryCluster, mount_as};

/// The time for the work that operations leave for later: flushes, releases, access times and defragmentation.
const SETTLING: Duration = Duration::from_secs(30);

/// The calls, Raft entries and keys of one operation.
pub(super) type Cost = [f64; 3];

pub(super) struct Meter {
    pub(super) cluster: Arc<MemoryCluster>,
    pub(super) operations: usize,
    interval: Duration,
}

impl Meter {
    pub(super) async fn start(budget: Budget) -> Self {
        let cluster = MemoryCluster::start().await;
        cluster.listed_at_once.store(u32::MAX, Ordering::SeqCst);
        cluster.extents_at_once.store(u32::MAX, Ordering::SeqCst);
        cluster.latency_ms.store(1, Ordering::SeqCst);
        cluster.put_ms.store(2, Ordering::SeqCst);
        Self { cluster, operations: budget.operations as usize, interval: Duration::from_secs(1) / budget.rate }
    }

    /// Returns a client with the production settings, except that it stays active while the cluster settles.
    pub(super) async fn client(&self) -> Arc<Filesystem> {
        mount_as(&self.cluster, MountSettings { idle_after: None, ..MountSettings::default() }).await.filesystem
    }

    /// Performs the numbered operations, and returns their average cost.
    pub(super) async fn measure(&self, mut operation: impl AsyncFnMut(usize)) -> Cost {
        let before = self.settled_counts().await;
        let begun = Instant::now();
        for number in 0..self.operations {
            sleep_until(begun + self.interval * number as u32).await;
            operation(number).await;
        }
        let after = self.settled_counts().await;
        [0, 1, 2].map(|at| (after[at] - before[at]) as f64 / self.operations as f64)
    }

    async fn settled_counts(&self) -> [u64; 3] {
        sleep(SETTLING).await;
        [self.cluster.calls(), self.cluster.raft_entries(), self.cluster.written_keys()]
    }
}
