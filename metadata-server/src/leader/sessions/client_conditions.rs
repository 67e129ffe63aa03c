//! The chunk servers that clients cannot reach, and the clients' rate limits, as they have reported them to this leader.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::{ChunkNodeId, SessionId};
use cairn_proto::protocol::client_condition::{ClientCondition, PROBE_TIMEOUT, Rates, UNREACHABLE_REPORT_INTERVAL};
use parking_lot::Mutex;

/// A server no longer counts as unreachable if the client does not repeat that within this time.
const LIFETIME: Duration = UNREACHABLE_REPORT_INTERVAL.saturating_mul(4);
/// The maximum number of clients in a list, which then fits into a message.
const MAX_LISTED: usize = 10_000;

/// The newest report of each session that has something to report.
#[derive(Default)]
pub(crate) struct ClientConditions(Mutex<BTreeMap<SessionId, Reported>>);

struct Reported {
    received: Duration,
    /// The unreachable servers, each with the time since which all reports have named it.
    unreachable: BTreeMap<ChunkNodeId, Duration>,
    limits: Rates,
}

impl ClientConditions {
    /// Replaces the report of a session.
    pub(crate) fn set(&self, session: SessionId, condition: &ClientCondition, now: Duration) {
        let mut all = self.0.lock();
        let earlier = all.remove(&session).map(|earlier| earlier.unreachable).unwrap_or_default();
        if *condition != ClientCondition::default() {
            let since = |node: &ChunkNodeId| (*node, earlier.get(node).copied().unwrap_or(now));
            let unreachable = condition.unreachable.iter().map(since).collect();
            all.insert(session, Reported { received: now, unreachable, limits: condition.limits });
        }
    }

    /// Removes the entries of sessions that have ended.
    pub(crate) fn retain(&self, is_open: impl Fn(SessionId) -> bool) {
        self.0.lock().retain(|session, _| is_open(*session));
    }

    /// Returns the conditions, beginning with the clients that cannot reach a server. `running` has the period during
    /// which each server that is up has reported without a break. A server is named only if it was running when the
    /// client failed to reach it, and so not if it has just stopped or returned.
    pub(crate) fn list(
        &self,
        running: &BTreeMap<ChunkNodeId, (Duration, Duration)>,
        now: Duration,
    ) -> Vec<(SessionId, ClientCondition)> {
        let condition = |report: &Reported| {
            let was_running = |(node, since): &(&ChunkNodeId, &Duration)| {
                running.get(*node).is_some_and(|(from, to)| *from + PROBE_TIMEOUT < report.received && to > *since)
            };
            let current = report.unreachable.iter().filter(|_| now < report.received + LIFETIME);
            let unreachable = current.filter(was_running).map(|(node, _)| *node).collect();
            ClientCondition { unreachable, limits: report.limits }
        };
        let mut all = Vec::from_iter(self.0.lock().iter().map(|(session, report)| (*session, condition(report))));
        all.retain(|(_, condition)| *condition != ClientCondition::default());
        all.sort_by_key(|(_, condition)| condition.unreachable.is_empty());
        all.truncate(MAX_LISTED);
        all
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::codec;
    use cairn_proto::protocol::client_condition::MAX_UNREACHABLE;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const SERVER: ChunkNodeId = ChunkNodeId(1);

    fn cut_off() -> ClientCondition {
        ClientCondition { unreachable: vec![SERVER], ..ClientCondition::default() }
    }

    #[test]
    fn a_server_is_named_only_while_it_runs_and_the_client_repeats_its_report() {
        let conditions = ClientConditions::default();
        let is_named = |from: u32, to: u32, now: u32| {
            !conditions.list(&BTreeMap::from([(SERVER, (SECOND * from, SECOND * to))]), SECOND * now).is_empty()
        };
        conditions.set(SessionId(1), &cut_off(), SECOND * 10);
        assert_eq!([10, 11].map(|to| is_named(0, to, 11)), [false, true], "it may have just stopped");
        assert_eq!([6, 7].map(|from| is_named(from, 11, 11)), [true, false], "it may have just returned");
        assert!(conditions.list(&BTreeMap::new(), SECOND * 11).is_empty(), "it is down");
        conditions.set(SessionId(1), &cut_off(), SECOND * 15);
        assert!(is_named(7, 14, 15), "a repetition need not wait for a heartbeat");
        assert_eq!([34, 35].map(|now| is_named(0, now, now)), [true, false]);
        conditions.set(SessionId(1), &ClientCondition::default(), SECOND * 16);
        assert!(!is_named(0, 17, 17));
    }

    #[test]
    fn limits_last_as_long_as_the_session_and_give_way_in_a_full_list() {
        let (conditions, last) = (ClientConditions::default(), SessionId(MAX_LISTED as u64));
        let limits = Rates { read_bytes: u64::MAX, write_bytes: u64::MAX, operations: u64::MAX };
        let limited = ClientCondition { limits, ..ClientCondition::default() };
        (0..last.0).for_each(|session| conditions.set(SessionId(session), &limited, Duration::ZERO));
        conditions.set(last, &cut_off(), SECOND * 100);
        let list = || conditions.list(&BTreeMap::from([(SERVER, (SECOND, SECOND * 101))]), SECOND * 101);
        assert_eq!((list().len(), &list()[..2]), (MAX_LISTED, &[(last, cut_off()), (SessionId(0), limited)][..]));
        conditions.retain(|session| session == last);
        assert_eq!(list().len(), 1);
        let largest = ClientCondition { unreachable: vec![ChunkNodeId(u32::MAX); MAX_UNREACHABLE], limits };
        codec::encode(&vec![(SessionId(u64::MAX), largest); MAX_LISTED]).unwrap();
    }
}
