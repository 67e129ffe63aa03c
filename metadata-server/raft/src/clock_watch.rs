//! Compares this machine's wall clock with the clocks of the other members, so that one wrong clock cannot affect
//! cluster time ([`HybridClock::agree`]). Every member compares clocks continuously. A new leader can therefore
//! timestamp commands with a time on which most members agree.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::{Transport, ask};
use cairn_proto::clock::{Clock, HybridClock};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use futures::future::join_all;
use tokio::sync::watch;

use super::elapsed::Elapsed;
use super::handle::RaftHandle;
use super::metrics;

/// The interval between two comparisons.
const PERIOD: Duration = Duration::from_secs(5);
/// The interval between comparisons until a quorum has sent its time for the first time.
const FIRST_PERIOD: Duration = Duration::from_millis(100);
/// The interval between comparisons while no two clocks agree.
const UNSURE_PERIOD: Duration = Duration::from_millis(500);
/// The timeout for reading the clock of one member.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval at which a leader logs that it waits for the first comparison.
const WARNING_INTERVAL: Duration = Duration::from_secs(2);

/// Whether this server has compared its clock with those of a quorum.
#[derive(Clone)]
pub(super) struct Compared(watch::Receiver<bool>);

impl Compared {
    /// Waits for the first comparison, or for the end of the Raft instance. This blocks only on a server that has just
    /// started. There is no timeout, because the members that keep a leader in office can also tell it their time.
    pub(super) async fn wait(&self) {
        if *self.0.borrow() {
            return;
        }
        let mut compared = self.0.clone();
        while tokio::time::timeout(WARNING_INTERVAL, compared.wait_for(|compared| *compared)).await.is_err() {
            tracing::warn!("waiting for a majority of the metadata servers to send their time; check the network");
        }
    }
}

/// Starts the task; it ends with the Raft instance.
pub(super) fn start(
    raft: RaftHandle,
    transport: Arc<dyn Transport>,
    machine: Arc<dyn Clock>,
    group: Arc<HybridClock>,
    elapsed: Arc<Elapsed>,
) -> Compared {
    let compared = watch::Sender::new(false);
    let result = Compared(compared.subscribe());
    cairn_runtime::task::spawn(async move {
        let (mut logged, mut shown) = (false, BTreeSet::new());
        while !raft.has_ended() {
            let members = raft.members();
            let own = raft.member().node;
            let others: Vec<_> = members.iter().filter(|member| member.node != own).collect();
            let answers = join_all(others.iter().map(|member| ahead(&*transport, &*machine, member.address))).await;
            record_skew(&mut shown, others.iter().map(|member| member.name.as_str()).zip(&answers));
            let answered = others.iter().zip(&answers).filter(|(_, answer)| answer.is_some());
            let known: BTreeSet<u64> = answered.map(|(member, _)| member.node.0).chain([own.0]).collect();
            let clocks: Vec<i128> = answers.into_iter().flatten().collect();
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
            group.let_return(is_right);
            if is_quorum(raft.metrics().membership_config.membership().get_joint_config(), &known) {
                compared.send_replace(true);
            }
            if *compared.borrow() {
                elapsed.update();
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

/// Returns whether the members include a majority of each set of voters. There are two sets while the voters change, and
/// none before a server has joined.
fn is_quorum(voters: &[BTreeSet<u64>], members: &BTreeSet<u64>) -> bool {
    !voters.is_empty() && voters.iter().all(|voters| voters.intersection(members).count() > voters.len() / 2)
}

/// Sets the clock skew gauge of every member. The gauge has no value for unresponsive and former members.
fn record_skew<'a>(shown: &mut BTreeSet<String>, answers: impl Iterator<Item = (&'a str, &'a Option<i128>)>) {
    let mut gone = std::mem::take(shown);
    for (peer, answer) in answers {
        metrics::clock_skew(peer, answer.map(|nanos| nanos as f64 / 1e9));
        gone.remove(peer);
        shown.insert(peer.to_owned());
    }
    gone.iter().for_each(|peer| metrics::clock_skew(peer, None));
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

/// Returns the number of nanoseconds by which a member's wall clock is ahead of the local clock, if the member tells its
/// time. The measurement error is at most half the duration of the request.
async fn ahead(transport: &dyn Transport, machine: &dyn Clock, address: SocketAddr) -> Option<i128> {
    let asked = machine.monotonic();
    let status = ask(transport, address, ANSWER_TIMEOUT, &typed!(AdminRequest::Local)).await.ok()?;
    let took = machine.monotonic().saturating_sub(asked).as_nanos() as i128;
    Some(i128::from(status.wall_nanos) + took / 2 - machine.wall().as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clocks_of_every_quorum_suffice_and_those_of_learners_do_not_count() {
        let set = |nodes: &[u64]| BTreeSet::from_iter(nodes.iter().copied());
        let suffice =
            |voters: &[&[u64]], members| is_quorum(&Vec::from_iter(voters.iter().map(|v| set(v))), &set(members));
        assert!(suffice(&[&[1]], &[1]) && suffice(&[&[1, 2, 3]], &[1, 2]));
        assert!(!suffice(&[], &[1]) && !suffice(&[&[1, 2, 3]], &[1, 4]) && !suffice(&[&[1, 2, 3, 4, 5]], &[1, 2]));
        let changing: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 4]];
        assert!(suffice(changing, &[1, 2]) && !suffice(changing, &[1, 3]));
    }
}
