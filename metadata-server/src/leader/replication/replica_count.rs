//! The worker that counts the replicas of blocks ([`super::redundancy`]), and reports the result in gauges and the log.

use std::time::Duration;

use cairn_proto::protocol::redundancy::{LostBlock, Redundancy};
use cairn_runtime::telemetry::metric_names::BLOCKS_BY_COPIES;

use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};

/// The interval at which blocks are counted without a request, so that lost blocks appear in the log.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);
/// After a count, the worker pauses for this many times as long as the count took. The pause is at most
/// `COUNT_INTERVAL`.
const THROTTLE_FACTOR: u32 = 4;

/// The worker that counts replicas on each request, and also periodically.
#[derive(Default)]
pub(crate) struct ReplicaCount {
    /// The number of lost blocks that was last logged.
    logged: u64,
    /// The start time of the count that has just succeeded.
    counted: Option<Duration>,
}

impl Worker for ReplicaCount {
    const NAME: &'static str = "replica-count";
    const TASK: &'static str = "count the replicas of blocks";
    /// This interval applies only after a failed count.
    const INTERVAL: Duration = Duration::from_millis(50);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let count = leader.replica_counter.count(context, &leader.chunk_servers).await?;
        self.logged = log_lost_blocks(&count.result, self.logged);
        set_gauges(&count.result.blocks_by_copies);
        self.counted = Some(count.begun);
        // The delay is based on the duration of the count alone. The preceding wait for the servers' reports is
        // excluded, because waiting causes no load.
        let took = context.clock.monotonic().saturating_sub(count.begun);
        leader.replica_counter.publish(count);
        Ok(Next::After((took * THROTTLE_FACTOR).min(COUNT_INTERVAL)))
    }

    async fn wait(&mut self, term: &Term, delay: Duration) {
        tokio::time::sleep(delay).await;
        if let Some(begun) = self.counted.take() {
            term.leader.replica_counter.wait_for_request(begun, COUNT_INTERVAL).await;
        }
    }
}

/// Sets the gauges for the number of under-replicated blocks with 0, 1, … replicas.
pub(crate) fn set_gauges(blocks_by_copies: &[u64]) {
    for (copies, blocks) in blocks_by_copies.iter().enumerate() {
        metrics::gauge!(BLOCKS_BY_COPIES, "copies" => copies.to_string()).set(*blocks as f64);
    }
}

/// Logs lost blocks when their number changes. Returns the number that was last logged.
fn log_lost_blocks(result: &Redundancy, logged: u64) -> u64 {
    let lost = result.blocks_by_copies.first().copied().unwrap_or(0);
    if !result.is_complete || lost == logged {
        return logged;
    }
    match result.lost.first() {
        Some(LostBlock { block, files }) => tracing::error!(
            blocks = lost, example = %block, ?files,
            "no available disk has a replica of these blocks. Mount the disks that stored them and start their chunk \
             servers. If the disks are permanently lost, restore the affected files from a backup or delete them"
        ),
        None => tracing::info!("every block has at least one replica again"),
    }
    lost
}
