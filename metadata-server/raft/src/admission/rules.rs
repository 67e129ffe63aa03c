//! Decides whether a server without Raft state may participate in its group. The decision is a pure function of the
//! responses of the other members.
//!
//! The server may have been wiped, in which case it has forgotten its acknowledgements and votes. Every server durably
//! records the peers with which it has exchanged entries and votes, which allows these rules:
//! - If any peer has a record of this server, the server is rejected.
//! - If no responding peer has Raft state, a majority of empty servers forms a new group.
//! - Otherwise the server may join the existing group, but only if it is certain that the unresponsive peers have no
//!   record of the server.
//!
//! For the last rule, consider this server together with the unresponsive peers. The server is admitted if these
//! servers are fewer than a majority, and no responding peer has a record of any of them. In that case, none of these
//! servers has ever been the leader. To become the leader, one of these servers would have needed the vote of a
//! responding peer, and that peer would then have a record of the server.

use std::collections::{BTreeMap, BTreeSet};

/// The response of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    /// Whether the member has received entries from a leader.
    pub(super) has_past: bool,
    /// The IDs of the peers with which the member has exchanged entries or votes.
    pub(super) knows: BTreeSet<u64>,
}

/// The decision that follows from the responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The server has never contributed to a majority and may participate.
    Admitted,
    /// The server must wait for responses from these members, because they may have a record of the server.
    Waits(BTreeSet<u64>),
    /// The server has participated before and has lost its state. The given member has a record of the server.
    Refused(u64),
}

/// Decides whether the voter `own` may participate.
pub(super) fn judge(own: u64, voters: &BTreeSet<u64>, answers: &BTreeMap<u64, Answer>) -> Verdict {
    if let Some((node, _)) = answers.iter().find(|(_, answer)| answer.knows.contains(&own)) {
        return Verdict::Refused(*node);
    }
    let majority = voters.len() / 2 + 1;
    let silent: BTreeSet<u64> =
        voters.iter().copied().filter(|node| *node != own && !answers.contains_key(node)).collect();
    let has_past = answers.values().any(|answer| answer.has_past);
    if !has_past && voters.len() - silent.len() >= majority {
        return Verdict::Admitted;
    }
    let is_known = |node: &u64| answers.values().any(|answer| answer.knows.contains(node));
    if silent.is_empty() || (has_past && silent.len() + 1 < majority && !silent.iter().any(is_known)) {
        Verdict::Admitted
    } else {
        Verdict::Waits(silent)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn answer(has_past: bool, knows: &[u64]) -> Answer {
        Answer { has_past, knows: knows.iter().copied().collect() }
    }

    fn judged(own: u64, count: u64, answers: &[(u64, Answer)]) -> Verdict {
        judge(own, &(1..=count).collect(), &answers.iter().cloned().collect())
    }

    fn waits(nodes: &[u64]) -> Verdict {
        Verdict::Waits(nodes.iter().copied().collect())
    }

    #[test]
    fn a_new_group_begins_with_a_majority() {
        assert_eq!(judged(1, 1, &[]), Verdict::Admitted);
        assert_eq!(judged(1, 3, &[]), waits(&[2, 3]));
        assert_eq!(judged(1, 3, &[(2, answer(false, &[]))]), Verdict::Admitted);
        assert_eq!(judged(1, 5, &[(2, answer(false, &[]))]), waits(&[3, 4, 5]));
    }

    #[test]
    fn one_that_comes_late_is_taken_and_a_wiped_one_is_not() {
        let first = (1, answer(true, &[2]));
        let second = (2, answer(true, &[1]));
        assert_eq!(judged(3, 3, &[first.clone(), second.clone()]), Verdict::Admitted);
        assert_eq!(judged(3, 3, std::slice::from_ref(&first)), waits(&[2]));
        assert_eq!(judged(2, 3, &[first]), Verdict::Refused(1));
        // The fifth of five servers has never participated, so the fourth server need not wait for the fifth.
        let five = [1, 2, 3].map(|node| (node, answer(true, &[1, 2, 3])));
        assert_eq!(judged(4, 5, &five), Verdict::Admitted);
        let five = [1, 2, 3].map(|node| (node, answer(true, &[1, 2, 3, 5])));
        assert_eq!(judged(4, 5, &five), waits(&[5]));
    }

    /// One term in the history of a group: its leader and the followers that acknowledged it.
    #[derive(Clone, Debug)]
    struct Round {
        leader: prop::sample::Index,
        followers: Vec<prop::sample::Index>,
    }

    fn rounds() -> impl Strategy<Value = Vec<Round>> {
        let any = any::<prop::sample::Index>;
        let round = (any(), prop::collection::vec(any(), 1..5));
        prop::collection::vec(round.prop_map(|(leader, followers)| Round { leader, followers }), 0..6)
    }

    proptest! {
        /// A server that was part of a majority is never admitted without its data, as long as at least one peer with
        /// Raft state responds. A server that was never part of a majority is admitted as soon as all peers respond.
        #[test]
        fn nobody_is_taken_back_who_counted(
            count in prop::sample::select(vec![3u64, 5]),
            rounds in rounds(),
            own in any::<prop::sample::Index>(),
            silent in any::<u8>(),
        ) {
            let voters: BTreeSet<u64> = (1..=count).collect();
            let ids: Vec<u64> = voters.iter().copied().collect();
            let mut knows: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
            for round in &rounds {
                let leader = *round.leader.get(&ids);
                let mut group: BTreeSet<u64> = round.followers.iter().map(|follower| *follower.get(&ids)).collect();
                group.remove(&leader);
                if group.len() as u64 + 1 > count / 2 {
                    group.iter().for_each(|follower| { knows.entry(*follower).or_default().insert(leader); });
                    knows.entry(leader).or_default().extend(group);
                }
            }
            let own = *own.get(&ids);
            let answer = |node: &u64| {
                let known = knows.get(node).cloned();
                (*node, Answer { has_past: known.is_some(), knows: known.unwrap_or_default() })
            };
            let others = || ids.iter().filter(|node| **node != own);
            let all: BTreeMap<u64, Answer> = others().map(answer).collect();
            let some: BTreeMap<u64, Answer> =
                others().filter(|node| silent >> **node & 1 == 0).map(answer).collect();
            if knows.contains_key(&own) {
                prop_assert!(matches!(judge(own, &voters, &all), Verdict::Refused(_)));
                let remembered = some.values().any(|answer| answer.has_past);
                prop_assert!(!remembered || judge(own, &voters, &some) != Verdict::Admitted);
            } else {
                prop_assert_eq!(judge(own, &voters, &all), Verdict::Admitted);
            }
        }
    }
}
