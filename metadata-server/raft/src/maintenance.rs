//! Limits the size of the Raft log and the work that a restart has to replay. The task flushes the state periodically
//! and takes a snapshot when the log has grown. It then purges the log as far as [`Retention`] allows. An entry is
//! purged only after its effects on the state are on stable storage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;

use super::acquaintances::{self, Acquaintances};
use super::handle::RaftHandle;
use super::options::GroupTimings;
use super::retention::{Progress, Retention};
use super::state_store::StateStore;
use super::types::LogId;

/// The polling interval of the task.
const PERIOD: Duration = Duration::from_millis(250);

/// Starts the task; it ends with the Raft instance.
pub(super) fn start(
    raft: RaftHandle,
    store: Arc<StateStore>,
    acquaintances: Arc<Acquaintances>,
    retention: Arc<Retention>,
    timings: GroupTimings,
) {
    cairn_runtime::task::spawn(async move {
        let mut ticks = tokio::time::interval(PERIOD);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut flushed, mut remembered) = (Instant::now(), Instant::now());
        let mut asked: Option<u64> = None;
        let mut excess = store.log_excess();
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                Ok(()) = excess.changed() => {}
            }
            if remembered.elapsed() >= acquaintances::WRITE_INTERVAL {
                remembered = Instant::now();
                let known = acquaintances.clone();
                if let Ok(Err(error)) = cairn_runtime::blocking::run(move || known.write()).await {
                    tracing::warn!(%error, "cannot record the log positions of the other metadata servers");
                }
            }
            let Some(progress) = progress(&raft, &store, *excess.borrow()) else { return };
            if let Some(upto) = retention.advance(&progress, store.room().map(|room| room.free))
                && raft.raft().trigger().purge_log(upto).await.is_err()
            {
                return;
            }
            let Progress { applied, snapshot, .. } = progress;
            let grown = applied >= snapshot + timings.snapshot_entries
                || progress.excess.min(applied) > snapshot
                || store.bytes_since_snapshot() >= timings.snapshot_bytes;
            let snapshot_due =
                grown && asked.is_none_or(|asked| applied >= asked + timings.snapshot_entries / 4 || snapshot >= asked);
            let flush_due = flushed.elapsed() >= timings.flush_interval && store.engine().durable_index() < applied;
            if !snapshot_due && !flush_due {
                continue;
            }
            // The state is also flushed just before a snapshot. Taking the snapshot flushes the state again, and no
            // entries can be applied during that second flush. Flushing now leaves little for the second flush to
            // write, so the pause is short.
            let engine = store.engine();
            let disk = store.disk_wait().clone();
            let flush = move || {
                let _waiting = disk.begin();
                engine.flush()
            };
            match cairn_runtime::blocking::run(flush).await {
                Ok(Ok(durable)) => tracing::debug!(durable, "flushed the metadata state"),
                Ok(Err(error)) => tracing::error!(
                    %error, "cannot flush the metadata state; keeping the log"),
                Err(error) => tracing::error!(
                    %error, "the task that flushes the metadata state failed"),
            }
            flushed = Instant::now();
            if snapshot_due {
                asked = Some(applied);
                if raft.raft().trigger().snapshot().await.is_err() {
                    return;
                }
            }
        }
    });
}

/// Returns the state of the log, or `None` if the Raft instance has ended.
fn progress(raft: &RaftHandle, store: &StateStore, excess: u64) -> Option<Progress> {
    let metrics = raft.raft().metrics();
    let metrics = metrics.borrow_watched();
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    metrics.running_state.is_ok().then(|| Progress {
        snapshot: index(metrics.snapshot),
        purged: index(metrics.purged),
        excess,
        applied: index(metrics.last_applied),
        applied_bytes: store.applied_bytes(),
        matched: metrics.replication.iter().flatten().map(|(node, matched)| (*node, index(*matched))).collect(),
    })
}
