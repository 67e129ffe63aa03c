//! Makes a stalled leader give up its term if the other members can continue without it.
//!
//! This needs neither the disk nor openraft's task, which may be waiting for the disk. The server stops serving, and
//! its links send nothing more in that term. For the followers, this is the same as a crash of the leader, so all
//! leases stay safe. The server also asks openraft for a transfer, which saves the election timeout if it succeeds. If
//! nobody takes over, the transfer expires, and the server stands for a new term once it has recovered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::Transport;
use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::progress::MemberProgress;

use super::reports;
use crate::handle::RaftHandle;
use crate::handover::transfer_leadership;
use crate::leader_lease::LeaderLease;

/// The interval at which the leader checks whether it should resign.
const INTERVAL: Duration = Duration::from_millis(500);
/// Another member can work if the leader has waited this many times longer than that member did recently. If all disks
/// are equally slow, an entry of the leader waits for at most two syncs, and each follower has seen at least one.
const WORSE: u64 = 3;

/// Starts the task; it ends with the Raft instance.
pub(crate) fn start(raft: RaftHandle, transport: Arc<dyn Transport>, lease: Arc<LeaderLease>) {
    cairn_runtime::task::spawn(async move {
        while !raft.has_ended() {
            tokio::time::sleep(INTERVAL).await;
            let Some(term) = raft.led_term().filter(|_| raft.standing().has_stalled()) else { continue };
            // If openraft's task is blocked, the followers miss its heartbeats and elect a leader by themselves.
            let successor = match raft.standing().leader_after(term) {
                Some(leader) => Some(MetadataNodeId(leader)),
                None => {
                    let members = reports::collect(&raft, &*transport).await;
                    let configuration = raft.metrics().membership_config;
                    successor(raft.standing().wait_ms(), &members, configuration.get_joint_config())
                }
            };
            let Some(successor) = successor.and_then(|node| raft.known_member(node)) else { continue };
            if raft.led_term() == Some(term) && raft.standing().has_stalled() {
                raft.standing().resign(term);
                tracing::warn!(term, "giving up the leadership, because {}", raft.standing().describe_stall());
                transfer_leadership(&raft, &lease, term, &successor).await;
            }
        }
    });
}

/// Returns the best successor of a leader that has waited for `wait_ms`, if the members that can work are a majority
/// of each set of voters. There are two sets while a member is being replaced.
fn successor(wait_ms: u64, members: &[MemberProgress], voters: &[BTreeSet<u64>]) -> Option<MetadataNodeId> {
    let working = members.iter().filter_map(|member| {
        let behind_ms = member.acknowledgment_wait_ms?;
        let recent_ms = member.own.as_ref()?.recent_wait_ms;
        (recent_ms.saturating_mul(WORSE) < wait_ms).then_some((behind_ms, recent_ms, member.node))
    });
    let among = |voters: &BTreeSet<u64>| Vec::from_iter(working.clone().filter(|(.., node)| voters.contains(&node.0)));
    let has_majority = voters.iter().all(|voters| among(voters).len() > voters.len() / 2);
    among(voters.last()?).into_iter().min().filter(|_| has_majority).map(|(.., node)| node)
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::progress::Progress;

    use super::*;

    /// Node 1 leads and has waited for six seconds. The others are given by their recent waits, and by the waits for
    /// their acknowledgments.
    fn chosen(others: &[(Option<u64>, Option<u64>)], voters: &[&[u64]]) -> Option<u64> {
        let members = (1..).zip([(Some(6000), None)].iter().chain(others)).map(|(node, (recent, behind))| {
            let own = recent.map(|recent_wait_ms| Progress { recent_wait_ms, ..Progress::default() });
            MemberProgress { node: MetadataNodeId(node), own, acknowledgment_wait_ms: *behind }
        });
        let voters = Vec::from_iter(voters.iter().map(|set| BTreeSet::from_iter(set.iter().copied())));
        successor(6000, &Vec::from_iter(members), &voters).map(|node| node.0)
    }

    const WELL: (Option<u64>, Option<u64>) = (Some(0), Some(0));
    const THREE: &[&[u64]] = &[&[1, 2, 3]];

    #[test]
    fn a_leader_resigns_only_if_the_others_are_a_majority_without_it() {
        assert_eq!(chosen(&[(Some(0), Some(250)), WELL], THREE), Some(3));
        assert_eq!(chosen(&[WELL, (None, None)], THREE), None, "one is down");
        assert_eq!(chosen(&[WELL, (Some(0), None)], THREE), None, "one runs, but takes no part");
        assert_eq!((chosen(&[], &[&[1]]), chosen(&[WELL], &[&[1, 2]])), (None, None));
        assert_eq!(chosen(&[WELL, WELL], &[&[1, 2]]), None, "a learner has no vote");
        assert_eq!(chosen(&[(None, None), WELL, WELL, WELL], &[&[1, 2, 3, 4, 5]]), Some(3));
        assert_eq!(chosen(&[(None, None), WELL, WELL], &[&[1, 2, 3], &[1, 3, 4]]), None, "the old voters count too");
    }

    #[test]
    fn a_member_can_work_only_if_it_is_much_faster() {
        assert_eq!(chosen(&[WELL, (Some(1999), Some(0))], THREE), Some(2));
        assert_eq!(chosen(&[WELL, (Some(2000), Some(0))], THREE), None);
        assert_eq!(chosen(&[WELL, (None, Some(0))], THREE), None, "it has not reported its progress");
    }
}
