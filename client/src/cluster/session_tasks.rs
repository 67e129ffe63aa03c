//! The background tasks of a session. One task renews the session, its leases and its space reservation. The responses
//! also inform that task about new leaders, servers and partition tables. Another task polls for events. Both tasks
//! retry after failures and stop when the session ends.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::error::ClientError;
use super::idle_period::{self, Disuse};
use super::idleness::Stage;
use super::introduction;
use super::load_reports;
use super::session::{ClientEvent, Session};
use cairn_proto::ids::{LeaseGeneration, RequestId};
use cairn_proto::limits::KEEP_ALIVE_INTERVAL;
use cairn_proto::protocol::metadata::{MetadataRequest, SessionEvent};
use cairn_proto::typed;
use cairn_runtime::persistent;
use cairn_runtime::task::spawn;
use cairn_runtime::telemetry::metric_names::MOUNT_SESSION;

/// The maximum time for which the leader delays its response to a poll while there are no events. This time is shorter
/// than the attempt timeout, so that the client can distinguish an idle leader from a dead leader.
const POLL_WAIT: Duration = Duration::from_millis(1000);
/// The shortest interval between two warnings about failed renewals.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// The delay after a failed poll.
const POLL_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The handles of the background tasks. Dropping this value aborts the tasks.
pub(super) struct SessionTasks([JoinHandle<()>; 4]);

impl SessionTasks {
    pub(super) fn start(session: &Arc<Session>, events: mpsc::UnboundedSender<ClientEvent>) -> Self {
        let (renewed, polling) = (session.clone(), session.clone());
        let renewal_events = events.clone();
        let renewal = persistent::run("session renewal", move || keep_alive(renewed.clone(), renewal_events.clone()));
        let polls = persistent::run("event polling", move || poll_events(polling.clone(), events.clone()));
        let introduction = spawn(introduction::report_periodically(session.clone()));
        let load = spawn(load_reports::report_on_request(session.clone()));
        Self([spawn(renewal), spawn(polls), introduction, load])
    }

    pub(super) fn stop(&self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

impl Drop for SessionTasks {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Renews the session immediately, then periodically, and also whenever the client confirms a new lease epoch.
async fn keep_alive(session: Arc<Session>, events: mpsc::UnboundedSender<ClientEvent>) {
    let mut announced = LeaseGeneration(0);
    let mut route = session.channel.route().subscribe();
    let mut disuse = Disuse::new(&session);
    let mut warned = None::<Instant>;
    loop {
        if !session.idleness.is_awake() {
            announced = idle_period::wake(&session).await.unwrap_or(announced);
        }
        session.until_thawed().await;
        let sent = session.leases.now();
        let carried = session.leases.checked_in();
        let reserve = session.reservation.report(sent);
        let renew =
            typed!(MetadataRequest::KeepAlive { session: session.id, epoch: session.epoch, leases: carried, reserve });
        let renewal = session.renew(&renew).await;
        metrics::gauge!(MOUNT_SESSION).set(if renewal.is_ok() { 1.0 } else { 0.0 });
        let pause = if renewal.is_ok() { KEEP_ALIVE_INTERVAL } else { session.renewal_retry_delay() };
        match renewal {
            Ok((time, table, servers, leases, (shared_lease_ms, exclusive_lease_ms), reserve)) => {
                session.leases.confirm_session(sent);
                session.leases.set_cluster_time(time, sent);
                session.reservation.answered(sent, reserve);
                if leases == carried {
                    let [shared, exclusive] =
                        [shared_lease_ms, exclusive_lease_ms].map(u64::from).map(Duration::from_millis);
                    session.leases.renewed(leases, sent, shared, exclusive);
                } else {
                    session.leases.lose_shared();
                    let is_announced = std::mem::replace(&mut announced, leases) == leases;
                    if !is_announced {
                        // A new leader does not know which calls are waiting.
                        session.wakes.wake_all();
                        if events.send(ClientEvent::NewGeneration(leases)).is_err() {
                            return;
                        }
                    }
                }
                session.channel.route().learn(&servers);
                session.learn_of_table(table);
                if leases == carried && disuse.is_long(&session) {
                    disuse.rest(&session).await;
                    continue;
                }
            }
            Err(ClientError::SessionEnded { .. }) => return,
            Err(_) if warned.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) => {}
            Err(error) => {
                warned = Some(Instant::now());
                tracing::warn!(%error, "the session could not be renewed");
            }
        }
        route.mark_unchanged();
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = session.renew_now.notified() => {}
            () = session.reservation.needs_more() => {}
            // The client renews immediately when it switches to another server. That server may be a new leader, which
            // delays mutations until this client has confirmed the new lease epoch.
            _ = route.changed() => {}
        }
    }
}

async fn poll_events(session: Arc<Session>, events: mpsc::UnboundedSender<ClientEvent>) {
    let message = typed!(MetadataRequest::PollEvents { session: session.id, wait_ms: POLL_WAIT.as_millis() as u32 });
    loop {
        session.idleness.until(|stage| stage != Stage::Idle).await;
        let deadline = session.channel.deadline();
        match session.ask_until("wait for events", RequestId::random(), &message, deadline).await {
            Ok(received) => {
                for event in received {
                    let mut sent = Ok(());
                    match event {
                        SessionEvent::Recall(recall) => sent = events.send(ClientEvent::Recall(recall)),
                        SessionEvent::ReleaseCheck(inode, id) => {
                            sent = events.send(ClientEvent::ReleaseCheck(inode, id))
                        }
                        SessionEvent::Wake(request) => session.wakes.wake(request),
                        SessionEvent::MeasureLoad => session.load.requested.notify_one(),
                    }
                    if sent.is_err() {
                        return;
                    }
                }
            }
            Err(ClientError::SessionEnded { .. }) => return,
            Err(error) => {
                tracing::debug!(%error, "poll for events failed");
                tokio::time::sleep(POLL_RETRY_DELAY).await;
            }
        }
    }
}
