//! Counts what operations cost a cluster in memory. Batches depend on speed, so the pace and the latency are fixed.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::budgets::Budget;
use futures::future::{join, join_all};
use tokio::time::{Instant, sleep, sleep_until};

use crate::memory_cluster::{MemoryCluster, mount_as};

/// The time for the work that operations leave for later: flushes, releases, access times and defragmentation.
const SETTLING: Duration = Duration::from_secs(30);

/// The number of clients in a parallel job.
pub(super) const RANKS: usize = 4;

/// The calls, recalls, Raft entries and keys of one operation.
pub(super) type Cost = [f64; 4];

pub(super) struct Meter {
    pub(super) cluster: Arc<MemoryCluster>,
    pub(super) operations: usize,
    interval: Duration,
}

impl Meter {
    pub(super) async fn start(budget: &Budget) -> Self {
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
        self.settle().await;
        let work = async {
            let begun = Instant::now();
            for number in 0..self.operations {
                sleep_until(begun + self.interval * number as u32).await;
                operation(number).await;
            }
        };
        self.cost_of(work).await
    }

    /// Performs the numbered operations, while another process repeats `other` after each `pause`. Both count.
    pub(super) async fn measure_beside(
        &self,
        operation: impl AsyncFn(usize),
        pause: Duration,
        other: impl AsyncFn(usize),
    ) -> Cost {
        self.settle().await;
        let is_done = Cell::new(false);
        let work = async {
            self.process(1, operation).await;
            is_done.set(true);
        };
        let beside = async {
            for number in 0.. {
                sleep(pause).await;
                if is_done.get() {
                    break;
                }
                other(number).await;
            }
        };
        self.cost_of(join(work, beside)).await
    }

    /// Divides the operations among ranks that run at once. `operation` receives the rank and its own count.
    ///
    /// Mutations that arrive together share a Raft entry, and chance would decide whether two ranks stay in step for a
    /// whole run. A round trip therefore takes one millisecond for each rank, and each rank returns to its own.
    pub(super) async fn on_all_ranks(&self, operation: impl AsyncFn(usize, usize)) {
        self.cluster.latency_ms.store(RANKS as u32 / 2, Ordering::SeqCst);
        let start = Instant::now();
        let staggered = &async |rank: usize, number: usize| {
            let begun = Instant::now();
            operation(rank, number).await;
            if !begun.elapsed().is_zero() {
                let phase = start.elapsed().as_millis() as usize % RANKS;
                sleep(Duration::from_millis(((RANKS + rank - phase) % RANKS) as u64)).await;
            }
        };
        join_all((0..RANKS).map(|rank| self.process(RANKS, async move |number| staggered(rank, number).await))).await;
    }

    /// Performs the share of one of several processes. It computes between its operations, so it never makes up for
    /// the time that it has waited.
    pub(super) async fn process(&self, processes: usize, operation: impl AsyncFn(usize)) {
        let mut next = Instant::now();
        for number in 0..self.operations / processes {
            sleep_until(next).await;
            let begun = Instant::now();
            operation(number).await;
            next += begun.elapsed() + self.interval * processes as u32;
        }
    }

    /// Starts the work at once, and returns its cost for each operation.
    pub(super) async fn cost_of(&self, work: impl Future) -> Cost {
        let before = self.counts();
        work.await;
        self.settle().await;
        let after = self.counts();
        std::array::from_fn(|at| (after[at] - before[at]) as f64 / self.operations as f64)
    }

    pub(super) async fn settle(&self) {
        sleep(SETTLING).await;
    }

    fn counts(&self) -> [u64; 4] {
        [self.cluster.calls(), self.cluster.recalls(), self.cluster.raft_entries(), self.cluster.written_keys()]
    }
}
