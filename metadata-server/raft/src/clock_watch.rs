//! Compares this machine's wall clock with the clocks of the other members, so that one wrong clock cannot affect
//! cluster time ([`HybridClock::agree`]). Every member compares clocks continuously. A new leader can therefore
//! timestamp commands with a time on which most members agree.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::{Transport, TransportError, ask};
use cairn_proto::clock::{Clock, HybridClock};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use futures::future::join_all;
use tokio::sync::watch;

use super::handle::RaftHandle;
use super::metrics;
use super::state_store::StateStore;
use cairn_meta_namespace::feature_level::{Feature, Features};

/// The interval between two comparisons.
const PERIOD: Duration = Duration::from_secs(5);
/// The interval between comparisons until a majority has responded for the first time.
const FIRST_PERIOD: Duration = Duration::from_millis(100);
/// The interval between comparisons while no two clocks agree.
const UNSURE_PERIOD: Duration = Duration::from_millis(500);
/// The timeout for reading the clock of one member.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a leader waits for the first comparison before it continues with its own clock.
const FIRST_COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether this server has compared its clock with a majority, or has stopped waiting for that comparison.
#[derive(Clone)]
pub(super) struct Compared(watch::Sender<bool>);

impl Compared {
    /// Waits for the first comparison. This blocks only on a server that has just started.
    pub(super) async fn wait(&self) {
        if *self.0.borrow() {
            return;
        }
        let mut compared = self.0.subscribe();
        if tokio::time::timeout(FIRST_COMPARISON_TIMEOUT, compared.wait_for(|compared| *compared)).await.is_err() {
            tracing::warn!("no majority has sent its time; using this server's own clock");
            self.0.send_replace(true);
        }
    }
}

/// Starts the task; it ends with the Raft instance.
pub(super) fn start(
    raft: RaftHandle,
    store: Arc<StateStore>,
    transport: Arc<dyn Transport>,
    machine: Arc<dyn Clock>,
    group: Arc<HybridClock>,
) -> Compared {
    let compared = watch::Sender::new(false);
    let result = Compared(compared.clone());
    cairn_runtime::task::spawn(async move {
        let (mut logged, mut shown) = (false, BTreeSet::new());
        while !raft.has_ended() {
            let members = raft.members();
            let own = raft.member().node;
            let others: Vec<_> = members.iter().filter(|member| member.node != own).collect();
            let answers = join_all(others.iter().map(|member| ahead(&*transport, &*machine, member.address))).await;
            record_skew(&mut shown, others.iter().map(|member| member.name.as_str()).zip(&answers));
            let reached = 1 + answers.iter().filter(|answer| answer.is_ok()).count();
            let clocks: Vec<i128> = answers.into_iter().filter_map(|answer| answer.ok().flatten()).collect();
            let is_cut_off = clocks.is_empty() && members.len() > 1;
            let error = if is_cut_off { group.keep() } else { group.agree(&clocks) };
            if error != 0 && !std::mem::replace(&mut logged, true) {
                tracing::error!(
                    seconds_ahead = (error / 1_000_000_000) as i64,
                    "this machine's clock is wrong; using the time of the other metadata servers. Correct the clock, \
                     for example with NTP"
                );
            }
            logged &= error != 0;
            // Cluster time may move backwards only to a time that a second clock or NTP has confirmed. Without
            // confirmation, the earlier time could come from a clock that is simply slow.
            let is_right = group.is_confirmed() || (members.len() == 1 && is_synchronized());
            group.let_return(is_right && keeps_order(&store));
            if !members.is_empty() && reached > members.len() / 2 {
                compared.send_replace(true);
            }
            let pause = match *compared.borrow() {
                false => FIRST_PERIOD,
                true if group.is_confirmed() || members.len() == 1 => PERIOD,
                true => UNSURE_PERIOD,
            };
            tokio::time::sleep(pause).await;
        }
    });
    result
}

/// Sets the clock skew gauge of every member. The gauge has no value for unresponsive and former members.
fn record_skew<'a>(shown: &mut BTreeSet<String>, answers: impl Iterator<Item = (&'a str, &'a Ahead)>) {
    let mut gone = std::mem::take(shown);
    for (peer, answer) in answers {
        let ahead = answer.as_ref().ok().copied().flatten();
        metrics::clock_skew(peer, ahead.map(|nanos| nanos as f64 / 1e9));
        gone.remove(peer);
        shown.insert(peer.to_owned());
    }
    gone.iter().for_each(|peer| metrics::clock_skew(peer, None));
}

/// Returns whether the cluster's feature level is high enough that the ctimes of files stay in order even if cluster
/// time moves backwards.
fn keeps_order(store: &StateStore) -> bool {
    Features::read(&*store.engine().view()).is_ok_and(|features| features.has(Feature::ReturningTime))
}

/// Returns whether the kernel reports that its clock is synchronized, for example by NTP.
fn is_synchronized() -> bool {
    // SAFETY: all fields are integers, for which zero is valid. With `modes` set to 0 the call changes nothing.
    let state = unsafe {
        let mut asked: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut asked)
    };
    (0..libc::TIME_ERROR).contains(&state)
}

/// The number of nanoseconds by which a member's wall clock is ahead of the local clock. The measurement error is at
/// most half the duration of the request. `None` means that the member responded without its time, and an error means
/// that the member is unreachable.
type Ahead = Result<Option<i128>, ()>;

async fn ahead(transport: &dyn Transport, machine: &dyn Clock, address: SocketAddr) -> Ahead {
    let asked = machine.monotonic();
    match ask(transport, address, ANSWER_TIMEOUT, &typed!(AdminRequest::Local)).await {
        Ok(status) => {
            let took = machine.monotonic().saturating_sub(asked).as_nanos() as i128;
            Ok(Some(i128::from(status.wall_nanos) + took / 2 - machine.wall().as_nanos()))
        }
        Err(TransportError::Refused { .. } | TransportError::Invalid { .. }) => Ok(None),
        Err(_) => Err(()),
    }
}
