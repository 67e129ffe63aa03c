//! The worker that counts the replicas of blocks ([`super::redundancy`]), and reports the result in gauges and the log.
//! It also finishes the counts that are too long for a request.

use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::redundancy::LostBlock;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names::BLOCKS_BY_COPIES;

use super::redundancy::Count;
use super::tally::Tally;
use crate::leader::context::read_state;
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};

/// The interval at which blocks are counted without a request, so that lost blocks appear in the log.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);
/// After a step of a long count, the worker pauses for this many times as long as the step took.
const THROTTLE_FACTOR: u32 = 4;

/// The worker that counts replicas periodically, and whenever the count for a request did not finish.
#[derive(Default)]
pub(crate) struct ReplicaCount {
    /// The number of lost blocks that was last logged.
    logged: u64,
    /// The values that the gauges keep until a count finds other blocks or finishes.
    shown: Vec<u64>,
    /// The time at which the gauges were last set.
    refreshed: Duration,
    /// The count that is in progress.
    unfinished: Option<Tally>,
    /// Whether the last run succeeded and left no work.
    is_idle: bool,
}

impl Worker for ReplicaCount {
    const NAME: &'static str = "replica-count";
    const TASK: &'static str = "count the replicas of blocks";
    /// The shortest pause between two runs.
    const INTERVAL: Duration = Duration::from_millis(50);

    async fn run(&mut self, term: &Term) -> Result<Next, Failure> {
        let Term { context, leader } = term;
        // The gauges are also refreshed between the steps of a long count, so that a new failure shows up before the
        // count ends.
        if self.unfinished.is_none() || context.clock.monotonic() >= self.refreshed + COUNT_INTERVAL {
            let new = self.refresh(term).await?;
            if new.is_finished() || self.unfinished.as_ref().is_none_or(|old| old.is_outdated_by(&new)) {
                self.unfinished = Some(new).filter(|new| !new.is_finished());
            }
        }
        let mut pause = Self::INTERVAL;
        if let Some(mut tally) = self.unfinished.take() {
            let (begun, view, limit) =
                (context.clock.monotonic(), context.group.view(), tunables().counted_per_request);
            let tally = read_state(move || tally.step(&*view, limit).map(|()| tally)).await?;
            pause = pause.max(context.clock.monotonic().saturating_sub(begun) * THROTTLE_FACTOR);
            if tally.is_finished() {
                leader.replica_counter.publish(tally);
                self.shown.clear();
                self.refresh(term).await?;
            } else {
                self.unfinished = Some(tally);
            }
        }
        self.is_idle = self.unfinished.is_none();
        Ok(Next::After(pause))
    }

    async fn wait(&mut self, term: &Term, delay: Duration) {
        tokio::time::sleep(delay).await;
        if std::mem::take(&mut self.is_idle) {
            let _ = tokio::time::timeout(COUNT_INTERVAL, term.leader.replica_counter.unfinished.notified()).await;
        }
    }
}

impl ReplicaCount {
    /// Starts a new count, and updates the gauges and the log from its first step.
    async fn refresh(&mut self, Term { context, leader }: &Term) -> Result<Tally, ServiceError> {
        let count = leader.replica_counter.count(context, &leader.chunk_servers, Duration::ZERO).await?;
        self.logged = log_lost_blocks(&count, self.logged);
        self.shown = gauge_values(&count.result.blocks_by_copies, count.result.is_complete, &self.shown);
        set_gauges(&self.shown);
        self.refreshed = context.clock.monotonic();
        Ok(count.tally)
    }
}

/// Returns the new values of the gauges. A zero in an incomplete count proves nothing, so it must not end an alert.
fn gauge_values(counted: &[u64], is_complete: bool, shown: &[u64]) -> Vec<u64> {
    let mut values = counted.to_vec();
    for (value, earlier) in values.iter_mut().zip(shown) {
        if *value == 0 && !is_complete {
            *value = *earlier;
        }
    }
    values
}

/// Sets the gauges for the number of under-replicated blocks with 0, 1, … replicas.
pub(crate) fn set_gauges(blocks_by_copies: &[u64]) {
    for (copies, blocks) in blocks_by_copies.iter().enumerate() {
        metrics::gauge!(BLOCKS_BY_COPIES, "copies" => copies.to_string()).set(*blocks as f64);
    }
}

/// Logs lost blocks when their number changes. Returns the number that was last logged.
fn log_lost_blocks(Count { have_reported, result, .. }: &Count, logged: u64) -> u64 {
    let lost = result.blocks_by_copies.first().copied().unwrap_or(0);
    let is_known = result.is_complete || *have_reported && lost > 0;
    if !is_known || lost == logged {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_count_resets_no_gauge() {
        assert_eq!(gauge_values(&[0, 2, 0], false, &[5, 7]), [5, 2, 0]);
        assert_eq!(gauge_values(&[0, 2, 0], true, &[5, 7]), [0, 2, 0]);
    }
}
