//! Compares this machine's wall clock with those of the other members, so that none of them can lead the
//! group's time away ([`HybridClock::agree`]). Every member does it, always: whoever comes to lead stamps
//! with a time that most share.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_common::clock::{Clock, HybridClock};
use cairn_common::ids::RequestId;
use cairn_common::protocol::Service;
use cairn_common::protocol::admin::{AdminReply, AdminRequest};
use cairn_common::transport::{Transport, TransportError, request};
use futures::future::join_all;
use tokio::sync::watch;

use super::handle::RaftHandle;
use super::metrics;
use super::state_store::StateStore;
use crate::namespace::feature_level::{self, RETURNING_TIME_LEVEL};

/// Pause between two comparisons.
const PERIOD: Duration = Duration::from_secs(5);
/// The same until a majority has answered once.
const FIRST_PERIOD: Duration = Duration::from_millis(100);
/// The same while no two clocks are alike.
const UNSURE_PERIOD: Duration = Duration::from_millis(500);
/// Longest wait for one clock.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A leader that cannot compare goes on with what it has after so long.
const PATIENCE: Duration = Duration::from_secs(1);

/// Whether this server has compared its clock with a majority, or has given up waiting for that.
#[derive(Clone)]
pub(super) struct Compared(watch::Sender<bool>);

impl Compared {
    /// Waits for the first comparison: only a server that has just started has to.
    pub(super) async fn wait(&self) {
        if *self.0.borrow() {
            return;
        }
        let mut compared = self.0.subscribe();
        if tokio::time::timeout(PATIENCE, compared.wait_for(|compared| *compared)).await.is_err() {
            tracing::warn!("no majority has sent its time: this server's own clock counts");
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
    tokio::spawn(async move {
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
                    "this machine's clock is wrong: the other metadata servers' time is used. Set it right (NTP)"
                );
            }
            logged &= error != 0;
            // A clock that is behind must not lead time back either.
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

/// Sets the gauge of every member. One that does not answer, or is none any more, has no number.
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

/// Whether all members keep ctimes in order by themselves.
fn keeps_order(store: &StateStore) -> bool {
    feature_level::in_force(&*store.engine().view()).is_ok_and(|level| level >= RETURNING_TIME_LEVEL)
}

/// Whether the kernel knows that something (NTP) keeps its clock right.
fn is_synchronized() -> bool {
    // SAFETY: all fields are numbers, for which zero is a value; `modes` of 0 changes nothing.
    let state = unsafe {
        let mut asked: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut asked)
    };
    (0..libc::TIME_ERROR).contains(&state)
}

/// By how many nanoseconds a member's wall clock is ahead of this one's, give or take half the time of the
/// request; None if it answers and does not say. An error: it cannot be reached.
type Ahead = Result<Option<i128>, ()>;

async fn ahead(transport: &dyn Transport, machine: &dyn Clock, address: SocketAddr) -> Ahead {
    let asked = machine.monotonic();
    let id = RequestId::random();
    let answer =
        request(transport, address, Service::Admin, id, ANSWER_TIMEOUT, &AdminRequest::Local, Vec::new()).await;
    match answer {
        Ok((AdminReply::Local(status), _)) => {
            let took = machine.monotonic().saturating_sub(asked).as_nanos() as i128;
            Ok(Some(i128::from(status.wall_nanos) + took / 2 - machine.wall().as_nanos()))
        }
        Ok(_) | Err(TransportError::Refused { .. } | TransportError::Invalid { .. }) => Ok(None),
        Err(_) => Err(()),
    }
}
