//! Limits the size of the Raft log and the work that a restart has to replay. The task flushes the state periodically
//! and takes a snapshot when the log has grown, after which openraft purges the log. An entry is purged only after its
//! effects on the state are on stable storage.

use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;

use super::acquaintances::{self, Acquaintances};
use super::handle::RaftHandle;
use super::options::GroupTimings;
use super::state_store::StateStore;

/// The polling interval of the task.
const PERIOD: Duration = Duration::from_millis(250);

/// Starts the task; it ends with the Raft instance.
pub(super) fn start(
    raft: RaftHandle,
    store: Arc<StateStore>,
    acquaintances: Arc<Acquaintances>,
    timings: GroupTimings,
) {
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(PERIOD);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut flushed, mut remembered) = (Instant::now(), Instant::now());
        let mut asked: Option<u64> = None;
        loop {
            ticks.tick().await;
            if remembered.elapsed() >= acquaintances::WRITE_INTERVAL {
                remembered = Instant::now();
                let known = acquaintances.clone();
                if let Ok(Err(error)) = cairn_runtime::blocking::run(move || known.write()).await {
                    tracing::warn!(%error, "cannot record the log positions of the other metadata servers");
                }
            }
            let (applied, snapshot) = {
                let metrics = raft.raft().metrics();
                let metrics = metrics.borrow_watched();
                if metrics.running_state.is_err() {
                    return;
                }
                let index = |id: Option<super::types::LogId>| id.map_or(0, |id| id.index);
                (index(metrics.last_applied), index(metrics.snapshot))
            };
            let grown = applied >= snapshot + timings.snapshot_entries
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
