//! The part of the keep-alive task that begins, maintains and ends an [idle period](super::idleness).

use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{LeaseGeneration, RequestId};
use cairn_proto::limits;
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::protocol::programs::Program;
use cairn_proto::spread::Spread;
use cairn_proto::typed;
use cairn_runtime::telemetry::metric_names::{MOUNT_IDLE, MOUNT_SESSION};
use tokio::time::{Instant, sleep, sleep_until};

use super::error::ClientError;
use super::idleness::Stage;
use super::session::Session;

/// How long the kernel may use a cache entry after its TTL, which it measures in clock ticks.
const KERNEL_TICKS: Duration = Duration::from_millis(20);
/// The delay after a failed request of an idle client.
const IDLE_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Measures for how long a session has not been used.
pub(super) struct Disuse {
    since: Duration,
    hits: u64,
}

impl Disuse {
    pub(super) fn new(session: &Session) -> Self {
        Self { since: session.leases.now(), hits: 0 }
    }

    /// Returns whether the session has been unused for long enough, and nothing needs its leases.
    pub(super) fn is_long(&mut self, session: &Session) -> bool {
        let Some(caches) = session.idleness.caches() else { return false };
        let (now, hits) = (session.leases.now(), caches.hits());
        if session.idleness.take_use() || hits != self.hits {
            *self = Self { since: now, hits };
            return false;
        }
        caches.idle_after().is_some_and(|after| now >= self.since + after) && caches.may_rest()
    }

    /// Lets the leases run out, and then stays idle until the session is used or the leader objects.
    pub(super) async fn rest(&mut self, session: &Session) {
        tokio::select! {
            biased;
            () = session.idleness.until_used() => {}
            () = self.stay_idle(session) => {}
        }
        self.since = session.leases.now();
    }

    /// Returns only if the client cannot be idle.
    async fn stay_idle(&mut self, session: &Session) {
        sleep(session.leases.read().shared_left() + KERNEL_TICKS).await;
        // A file may have been opened from memory while the leases were still valid.
        if session.leases.read().shared_valid() || !self.is_long(session) || !session.reservation.give_up() {
            return;
        }
        session.leases.lose_exclusive();
        set_stage(session, Stage::Idle);
        // The search for the leader regains its full speed when the idle period ends.
        let search = &session.channel.settings.servers.search;
        let _slowed = DropGuard::new((), |()| search.set_spread(Spread::default()));
        loop {
            let begun = Instant::now();
            match declare(session, search.spread()).await {
                Ok(Some(spread)) => {
                    search.set_spread(spread);
                    sleep_until(begun + spread.idle_interval()).await;
                }
                Ok(None) | Err(ClientError::SessionEnded { .. }) => return,
                Err(error) => {
                    tracing::warn!(%error, "the session could not be renewed");
                    metrics::gauge!(MOUNT_SESSION).set(0.0);
                    sleep(IDLE_RETRY_DELAY).await;
                }
            }
        }
    }
}

fn set_stage(session: &Session, stage: Stage) {
    session.idleness.stage.send_replace(stage);
    metrics::gauge!(MOUNT_IDLE).set(if stage == Stage::Idle { 1.0 } else { 0.0 });
}

/// Tells the leader that the client is idle. Returns the pace of further requests if the leader agrees.
async fn declare(session: &Session, spread: Spread) -> Result<Option<Spread>, ClientError> {
    session.until_thawed().await;
    let sent = session.leases.now();
    let message = typed!(MetadataRequest::Idle {
        session: session.id,
        epoch: session.epoch,
        leases: session.leases.checked_in(),
        number: session.reservation.report(sent).number,
        program: Program::own(None),
    });
    let deadline = Instant::now() + spread.idle_silence();
    let (accepted, servers) = session.ask_until("renew the session", RequestId::random(), &message, deadline).await?;
    metrics::gauge!(MOUNT_SESSION).set(1.0);
    let grace = accepted.unwrap_or_default().idle_silence() - limits::IDLE_INTERVAL;
    session.leases.confirm_session_with_grace(sent, grace);
    session.channel.route().learn(&servers);
    Ok(accepted)
}

/// Ends an idle period. Returns the lease epoch that the client has adopted, if the leader has named one.
pub(super) async fn wake(session: &Arc<Session>) -> Option<LeaseGeneration> {
    set_stage(session, Stage::Waking);
    let adopted = loop {
        match try_wake(session).await {
            Ok(epoch) => break Some(epoch),
            Err(ClientError::SessionEnded { .. }) => break None,
            Err(error) => {
                tracing::warn!(%error, "the session could not be renewed");
                metrics::gauge!(MOUNT_SESSION).set(0.0);
                sleep(session.renewal_retry_delay()).await;
            }
        }
    };
    set_stage(session, Stage::Awake);
    adopted
}

async fn try_wake(session: &Arc<Session>) -> Result<LeaseGeneration, ClientError> {
    session.until_thawed().await;
    let (sent, carried) = (session.leases.now(), session.leases.checked_in());
    let reserve = session.reservation.report(sent);
    let wake = typed!(MetadataRequest::Wake { session: session.id, epoch: session.epoch, leases: carried, reserve });
    let woken = session.renew(&wake).await?;
    session.leases.confirm_session(sent);
    session.leases.set_cluster_time(woken.time, sent);
    session.reservation.answered(sent, woken.reserve);
    session.learn_of_table(woken.table);
    let new_epoch = (woken.leases != carried).then_some(woken.leases);
    if new_epoch.is_some() {
        session.wakes.wake_all();
    }
    // Without caches, the file system is gone, and nothing can use a lease.
    if let Some(caches) = session.idleness.caches() {
        caches.drop_lost(woken.lost, new_epoch).await;
    }
    let [shared, exclusive] = [woken.shared_lease_ms, woken.exclusive_lease_ms].map(u64::from);
    session.leases.renewed(woken.leases, sent, Duration::from_millis(shared), Duration::from_millis(exclusive));
    Ok(woken.leases)
}
