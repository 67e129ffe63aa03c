//! Re-replication fetches the blocks that a local disk is missing from other chunk servers. The leader sends repair
//! tasks in its heartbeat responses, and repeats each task until the task is reported as done. The chunk server
//! therefore does not need to store tasks. Client requests take priority over repair.

mod pull;
mod sources;
pub mod traffic;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::Transport;
use cairn_proto::block::BlockId;
use cairn_proto::ids::DiskId;
use cairn_proto::protocol::chunk_control::RepairTask;
use cairn_runtime::machine::Machine;
use cairn_runtime::telemetry::metric_names;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub(crate) use sources::Sources;
pub use traffic::Traffic;

use crate::block_store::Peer;
use crate::collector::Generations;
use crate::disk_set::DiskSet;
use crate::report::TableKeeper;

/// The maximum number of accepted tasks. Further tasks are ignored, and the leader sends them again later.
const MAX_TASKS: usize = 4096;
/// The minimum delay before a failed task is retried, no matter how soon the leader sends it again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The minimum interval between warnings about failed tasks. If no server has a block, the repair of that block is
/// retried forever. Each warning therefore summarizes the failures since the previous warning.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The first failure of a task is remembered for this long. The leader repeats an unfinished task every few seconds, so
/// a persistent problem causes a second failure within this time.
const FIRST_FAILURE_LIFETIME: Duration = Duration::from_secs(60);

/// Runs repair tasks.
pub struct Replicator {
    sources: Sources,
    disks: Arc<DiskSet>,
    tables: Arc<TableKeeper>,
    traffic: Arc<Traffic>,
    generations: Arc<Generations>,
    /// Limits the fetches of all disks together. A holder never waits for the disk that it repairs.
    turns: Semaphore,
    known: Mutex<HashSet<(BlockId, DiskId)>>,
    failure_log: Mutex<FailureLog>,
}

/// The failures since the last warning was logged.
#[derive(Default)]
struct FailureLog {
    last: Option<Instant>,
    failures: u64,
    /// The time of each task's first failure. The map has at most [`MAX_TASKS`] entries.
    first_failures: HashMap<(BlockId, DiskId), Instant>,
}

impl FailureLog {
    /// Records a failure, and returns whether the task has failed before. A single failure is normal: the block may have
    /// been deleted while the task waited, and then the leader does not repeat the task.
    fn has_failed_before(&mut self, task: (BlockId, DiskId), now: Instant) -> bool {
        let is_recent = |at: &Instant| now.duration_since(*at) < FIRST_FAILURE_LIFETIME;
        if self.first_failures.get(&task).is_some_and(is_recent) {
            return true;
        }
        if self.first_failures.len() >= MAX_TASKS {
            self.first_failures.retain(|_, at| is_recent(at));
        }
        if self.first_failures.len() < MAX_TASKS {
            self.first_failures.insert(task, now);
        }
        false
    }
}

impl Replicator {
    /// Creates a replicator that fetches blocks over `transport`, and uses `tables` to check ownership and locate the
    /// sources.
    pub fn new(
        transport: Arc<dyn Transport>,
        disks: Arc<DiskSet>,
        tables: Arc<TableKeeper>,
        traffic: Arc<Traffic>,
        generations: Arc<Generations>,
    ) -> Arc<Self> {
        let turns = Semaphore::new(Machine::current().defaults(disks.slots().len()).repairs);
        Arc::new(Self {
            sources: Sources::new(transport, tables.clone()),
            disks,
            tables,
            traffic,
            generations,
            turns,
            known: Mutex::default(),
            failure_log: Mutex::default(),
        })
    }

    /// Returns the other chunk servers, as sources of data.
    pub(crate) fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Starts the tasks that are not already in progress, up to the limit on accepted tasks.
    pub fn submit(self: &Arc<Self>, tasks: Vec<RepairTask>) {
        for task in tasks {
            // The tasks of a stalled disk would take the places of all others.
            if self.disks.store(task.disk).is_some_and(|store| store.queues().is_stalled()) {
                continue;
            }
            let name = (task.block, task.disk);
            {
                let mut known = self.known.lock();
                if known.len() >= MAX_TASKS || !known.insert(name) {
                    continue;
                }
            }
            let this = self.clone();
            cairn_runtime::task::spawn(async move {
                if !this.carry_out(&task).await {
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                this.known.lock().remove(&name);
            });
        }
    }

    /// Runs a task, and returns true if the block is now intact and durable.
    async fn carry_out(&self, task: &RepairTask) -> bool {
        let _permit = match self.disks.store(task.disk).map(|store| store.queues()) {
            Some(queues) => Some(queues.repairs.acquire(Peer::Servers, 1).await),
            None => None,
        };
        self.traffic.quiet().await;
        match self.pull(task).await {
            Ok(copied) => {
                if copied {
                    metrics::counter!(metric_names::REPAIR_COPIED_BLOCKS).increment(1);
                }
                true
            }
            Err(error) => {
                metrics::counter!(metric_names::REPAIR_FAILURES).increment(1);
                self.log_failure(task, &error);
                false
            }
        }
    }

    fn log_failure(&self, task: &RepairTask, error: &pull::PullError) {
        let mut failure_log = self.failure_log.lock();
        if !failure_log.has_failed_before((task.block, task.disk), Instant::now()) {
            return tracing::debug!(
                block = %task.block, disk = %task.disk, %error,
                "a repair task failed for the first time"
            );
        }
        failure_log.failures += 1;
        if failure_log.last.is_some_and(|last| last.elapsed() < FAILURE_LOG_INTERVAL) {
            return;
        }
        tracing::warn!(
            block = %task.block, disk = %task.disk, %error, failures = failure_log.failures,
            "cannot repair a replica; the repair will be retried"
        );
        (failure_log.last, failure_log.failures) = (Some(Instant::now()), 0);
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::BlockHash;
    use cairn_proto::ids::PoolId;

    use super::*;

    #[test]
    fn only_a_repeated_failure_counts_also_among_many() {
        let task = |number: usize| (BlockId { pool: PoolId::DEFAULT, hash: BlockHash([0; 32]) }, DiskId(number as u32));
        let (mut log, start) = (FailureLog::default(), Instant::now());
        assert!((0..=MAX_TASKS).all(|number| !log.has_failed_before(task(number), start)));
        assert_eq!(log.first_failures.len(), MAX_TASKS);
        let expiry = start + FIRST_FAILURE_LIFETIME;
        assert!(log.has_failed_before(task(0), expiry - RETRY_AFTER));
        assert!(!log.has_failed_before(task(0), expiry));
        assert!(log.has_failed_before(task(0), expiry), "expired entries make room");
    }
}
