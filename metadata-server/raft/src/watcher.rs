//! Watches the metrics that openraft publishes, to track leadership, detect failures and update the gauges.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::RaftMetrics;
use tokio::sync::watch;

use super::handle::RaftHandle;
use super::metrics;
use super::types::TypeConfig;

/// The interval at which the gauges are updated. It is also the longest delay before a failure of openraft is noticed.
const REFRESH: Duration = Duration::from_millis(100);

/// The failure reason to report if openraft gives none.
const ENDED: &str = "the consensus library stopped without reporting a reason";

/// The channels that the service watches.
pub(super) struct Watched {
    /// The term, while this server leads and has applied an entry of that term.
    pub(super) leadership: watch::Receiver<Option<u64>>,
    /// The reason why the group stopped permanently on this server.
    pub(super) failure: watch::Receiver<Option<String>>,
}

/// Starts the task; it ends with the Raft instance.
pub(super) fn watch(raft: &RaftHandle, fail: watch::Sender<Option<String>>) -> Watched {
    let ((lead, leadership), failure) = (watch::channel(None), fail.subscribe());
    let (mut published, mut elections) = (raft.raft().metrics(), raft.raft().server_metrics());
    let (name, raft) = (raft.member().name.clone(), raft.clone());
    cairn_runtime::task::spawn(async move {
        let (mut stated, mut ended) = ((None, ServerState::default()), false);
        loop {
            let now = published.borrow_watched().clone();
            let state = (now.current_leader, now.state);
            if stated != state {
                tracing::info!(%name, term = now.current_term, leader = ?now.current_leader, state = ?now.state, "raft");
                stated = state;
            }
            let leads = now.state == ServerState::Leader && !raft.standing().has_resigned(now.current_term);
            let term = serving_term(&now).filter(|_| leads);
            lead.send_if_modified(|current| std::mem::replace(current, term) != term);
            if let Err(fatal) = &now.running_state {
                lead.send_replace(None);
                if fail.borrow().is_none() {
                    match fatal {
                        // The stop was requested because the server is shutting down.
                        Fatal::Stopped => tracing::info!(
                            %name, "left the metadata group"),
                        _ => tracing::error!(
                            %name, %fatal, "the metadata group stopped on this server"),
                    }
                    fail.send_replace(Some(fatal.to_string()));
                }
            }
            publish(&now, leads);
            let settles = leads && term.is_none();
            // If the Raft instance has ended, the loop exits only here, after the code above has read openraft's final
            // metrics. These metrics may contain the reason for the failure.
            if ended {
                lead.send_replace(None);
                fail.send_if_modified(|failure| failure.is_none() && failure.replace(ENDED.into()).is_none());
                return;
            }
            let changed = tokio::select! {
                changed = elections.changed() => changed,
                // The published metrics change several times for every entry, so waking up for each change would be
                // expensive. They are watched only while this server is a new leader that is not ready to serve yet.
                changed = published.changed(), if settles => changed,
                () = tokio::time::sleep(REFRESH) => Ok(()),
            };
            ended = changed.is_err();
        }
    });
    Watched { leadership, failure }
}

/// Returns the term if this server is the leader and has applied an entry of that term. Its state then contains
/// everything that earlier leaders acknowledged (Raft paper, section 8).
fn serving_term(now: &RaftMetrics<TypeConfig>) -> Option<u64> {
    let leads = now.state == ServerState::Leader && now.running_state.is_ok();
    let applied = now.last_applied.is_some_and(|applied| applied.leader_id.term == now.current_term);
    (leads && applied).then_some(now.current_term)
}

fn publish(now: &RaftMetrics<TypeConfig>, leads: bool) {
    let applied = now.last_applied.map_or(0, |id| id.index);
    let committed = now.local_committed.map_or(0, |id| id.index);
    metrics::position(now.current_term, leads, applied, committed, now.last_log_index.unwrap_or(0));
}
