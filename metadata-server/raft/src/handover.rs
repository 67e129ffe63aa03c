//! Transfers the leadership to another server. A leader that runs much too slowly starts a transfer. Otherwise a leader
//! on an overloaded or throttled machine would keep sending heartbeats and delay every change in the cluster. A leader
//! also starts a transfer if its location delays every change. This is the case if the other servers are close to
//! each other but far from the leader.
//!
//! An administrator can also request a transfer, and so does a leader whose disk hangs ([`super::progress`]).
//!
//! Voters normally promise the leader not to vote for some time, and the leader relies on this promise to serve reads
//! under its lease. During a transfer, voters may vote immediately. The leader therefore first releases its lease for
//! the rest of its term ([`LeaderLease::retire`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::progress::{MemberProgress, STALLED_MS};
use cairn_proto::typed;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::Instant;

use super::handle::RaftHandle;
use super::leader_lease::LeaderLease;
use super::link::{Link, Network};
use super::status::{self, MemberRole, MemberStatus};
use super::wire::{Fitness, RaftRequest};
use crate::errors::{invalid, unavailable};

/// The interval at which a server checks whether it is woken up on time.
const TICK: Duration = Duration::from_millis(20);
/// The maximum delay that is counted for one late wake-up. The limit keeps a single long pause from making the server
/// count as slow.
const LONGEST_LATENESS: Duration = Duration::from_millis(250);
/// The length of the window over which the delays of wake-ups are summed.
const WINDOW: Duration = Duration::from_secs(3);
/// A server counts as slow if the delays of its wake-ups add up to at least this many thousandths of the window.
const SLOW_PERMILLE: u32 = 500;
/// Every change needs a round trip from the leader to the nearest majority. If that round trip is shorter than this
/// time, latency never causes a leadership transfer.
const FAR: Duration = Duration::from_millis(3);
/// A transfer is worthwhile if another server can reach a majority much faster than the leader can. The ratio of the
/// two round-trip times must exceed this factor.
const WORSE: u32 = 3;
/// The interval at which the leader compares latencies. A new leader also waits this long before its first comparison,
/// because a follower sends few requests and therefore has few measurements.
const COMPARE: Duration = Duration::from_secs(10);
/// The timeout of the request that asks another server how suitable it is as a leader.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A server that lags by more entries than this must catch up before it can become the leader.
const MOST_LAG: u64 = 1000;
/// The timeout for the election of the successor.
const ELECTION: Duration = Duration::from_secs(5);
/// The minimum interval between two automatic transfers by this server.
const MIN_TRANSFER_INTERVAL: Duration = Duration::from_secs(30);

/// Measures the fraction of time that a task loses because it wakes up later than scheduled.
#[derive(Debug, Default)]
struct Lateness {
    late: Duration,
    passed: Duration,
}

impl Lateness {
    /// Records how long a sleep of [`TICK`] took. At the end of a window, returns the lateness in thousandths.
    fn slept(&mut self, took: Duration) -> Option<u32> {
        let late = took.saturating_sub(TICK).min(LONGEST_LATENESS);
        self.late += late;
        self.passed += TICK + late;
        if self.passed < WINDOW {
            return None;
        }
        let permille = self.late.as_millis() * 1000 / self.passed.as_millis();
        *self = Self::default();
        Some(permille as u32)
    }
}

/// The task that transfers the leadership automatically.
pub(super) struct Handover {
    pub(super) raft: RaftHandle,
    pub(super) network: Arc<Network>,
    pub(super) lease: Arc<LeaderLease>,
    pub(super) leadership: watch::Receiver<Option<u64>>,
}

impl Handover {
    /// Starts the task, which runs until the Raft instance stops.
    pub(super) fn start(self) {
        cairn_runtime::task::spawn(async move {
            let (mut lateness, mut next, mut rests_until) = (Lateness::default(), Instant::now(), None);
            let mut led_term = None;
            while !self.raft.has_ended() {
                let begun = Instant::now();
                tokio::time::sleep(TICK).await;
                let Some(late) = lateness.slept(begun.elapsed()) else { continue };
                self.network.late_permille.store(late, Ordering::Relaxed);
                let Some(term) = *self.leadership.borrow() else { continue };
                let now = Instant::now();
                if led_term.replace(term) != Some(term) {
                    next = now + COMPARE;
                }
                if (late < SLOW_PERMILLE && now < next) || rests_until.is_some_and(|until| now < until) {
                    continue;
                }
                next = now + COMPARE;
                if let Some(successor) = self.fitter(late).await {
                    transfer_leadership(&self.raft, &self.lease, term, &successor).await;
                    rests_until = Some(now + MIN_TRANSFER_INTERVAL);
                }
            }
        });
    }

    /// Returns a server that would be a much better leader than this server, or `None` if there is no such server.
    async fn fitter(&self, late: u32) -> Option<MetadataMember> {
        let (own, members) = (fitness(&self.raft, &self.network), self.raft.voters().len());
        let (is_slow, distance) = (late >= SLOW_PERMILLE, own.to_majority(members));
        if is_slow {
            tracing::warn!(
                late_permille = late,
                "this server is the leader but is running much slower than it should be"
            );
        }
        if !is_slow && distance.is_none_or(|distance| distance < FAR) {
            return None;
        }
        let asked = others(&self.raft).map(|other| async move {
            let link = Link::new(self.network.clone(), other.clone());
            // A server that has stalled recently gives no report, and is skipped.
            let fitness = link.send(typed!(RaftRequest::Fitness), Vec::new(), ANSWER_TIMEOUT).await.ok()?;
            Some((fitness, other))
        });
        let is_better = |fitness: &Fitness| match is_slow {
            // The other server's wake-ups must be much less late than this server's. A transfer gains nothing if all
            // servers are slow, for example because they share one busy machine.
            true => fitness.late_permille * 2 < late,
            false => {
                let ways = fitness.to_majority(members).zip(distance);
                ways.is_some_and(|(theirs, own)| theirs * WORSE < own) && fitness.late_permille < SLOW_PERMILLE
            }
        };
        let fit = join_all(asked).await.into_iter().flatten().filter(|(fitness, _)| is_better(fitness));
        let best = fit.min_by_key(|(fitness, _)| fitness.to_majority(members).unwrap_or(Duration::MAX));
        best.map(|(_, other)| other)
    }
}

/// Releases the lease for `term`, and asks `successor` to stand for election.
pub(super) async fn transfer_leadership(raft: &RaftHandle, lease: &LeaderLease, term: u64, successor: &MetadataMember) {
    lease.retire(term);
    tracing::info!(to = %successor.name, term, "transferring the leadership");
    if let Err(error) = raft.raft().trigger().transfer_leader(successor.node.0).await {
        tracing::warn!(%error, "cannot transfer the leadership");
    }
}

/// See [`super::MetadataGroup::hand_over`].
pub(super) async fn hand_over(
    raft: &RaftHandle,
    progress: &[MemberProgress],
    lease: &LeaderLease,
    to: Option<MetadataNodeId>,
) -> Result<(), ServiceError> {
    let group = status::of(raft, 0);
    if !group.leads {
        return Err(raft.not_leader());
    }
    if to == Some(group.member.node) {
        return Ok(());
    }
    let is_fit = |member: &&MemberStatus| {
        let has_caught_up = member.lag_entries.is_some_and(|lag| lag <= MOST_LAG);
        // A member whose state has stalled still acknowledges entries, but would refuse the transfer.
        let own = progress.iter().find(|other| other.node == member.member.node).and_then(|other| other.own.as_ref());
        member.role == MemberRole::Voter
            && own.is_none_or(|own| own.wait_ms() < STALLED_MS)
            && member.member.node != group.member.node
            && group.works(member)
            && has_caught_up
    };
    let fit = group.members.iter().filter(is_fit).filter(|member| to.is_none_or(|to| to == member.member.node));
    let Some(successor) = fit.min_by_key(|member| member.lag_entries) else {
        let reason = match to.and_then(|to| raft.known_member(to)) {
            Some(MetadataMember { name, .. }) => format!(
                "{name} cannot become the leader now: it must be running, be a voting member, and have caught up \
                 with the log (see `cairnctl status`)"
            ),
            None => "no other metadata server can become the leader now; see `cairnctl status`".to_owned(),
        };
        return Err(invalid(reason));
    };
    transfer_leadership(raft, lease, group.term, &successor.member).await;
    let begun = Instant::now();
    while status::of(raft, 0).leader.is_none_or(|leader| leader.node != successor.member.node) {
        if begun.elapsed() > ELECTION {
            return Err(unavailable(format!(
                "{} was not elected in time; check which server is the leader, and try again",
                successor.member.name
            )));
        }
        tokio::time::sleep(TICK).await;
    }
    Ok(())
}

impl Fitness {
    /// Returns the time that the server needs for a round trip to a majority, in a group of `members` servers. The
    /// majority consists of the server itself and its nearest peers.
    fn to_majority(&self, members: usize) -> Option<Duration> {
        let mut distances: Vec<u32> = self.distances.iter().map(|(_, micros)| *micros).collect();
        distances.sort_unstable();
        let micros = *distances.get((members / 2).checked_sub(1)?)?;
        Some(Duration::from_micros(u64::from(micros)))
    }
}

/// Returns the voters other than this server.
fn others(raft: &RaftHandle) -> impl Iterator<Item = MetadataMember> {
    let own = raft.member().node;
    raft.voters().into_iter().filter(move |member| member.node != own)
}

/// Returns the measurements that show how suitable this server is as a leader.
pub(super) fn fitness(raft: &RaftHandle, network: &Network) -> Fitness {
    let known = others(raft).filter_map(|member| {
        let distance = network.transport.shortest_round_trip(member.address)?;
        Some((member.node, u32::try_from(distance.as_micros()).unwrap_or(u32::MAX)))
    });
    Fitness { late_permille: network.late_permille.load(Ordering::Relaxed), distances: known.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records sleeps of this length until the window ends.
    fn window(took: Duration) -> u32 {
        let mut lateness = Lateness::default();
        loop {
            if let Some(late) = lateness.slept(took) {
                return late;
            }
        }
    }

    #[test]
    fn a_server_that_sleeps_when_it_should_run_is_slow() {
        assert!(window(TICK) == 0 && window(TICK * 3 / 2) < SLOW_PERMILLE, "a busy machine");
        assert!(window(TICK * 5) >= SLOW_PERMILLE, "a tenth of its speed");
        let mut lateness = Lateness::default();
        assert_eq!(lateness.slept(Duration::from_secs(60)), None, "it was stopped once");
    }

    #[test]
    fn a_majority_needs_the_nearest_of_the_others() {
        let far = |micros: &[u32], members| {
            let distances = (1..).map(MetadataNodeId).zip(micros.iter().copied()).collect();
            let distance = Fitness { late_permille: 0, distances }.to_majority(members);
            distance.map(|distance| distance.as_micros())
        };
        assert_eq!(far(&[20, 1], 3), Some(1));
        assert_eq!(far(&[20, 1, 5, 9], 5), Some(5));
        assert_eq!(far(&[20], 5), None, "too few are known");
        assert_eq!(far(&[], 1), None, "it is alone");
    }
}
