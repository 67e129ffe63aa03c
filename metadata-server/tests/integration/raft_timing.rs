//! The times that the group depends on: the distance between its members, the wait of a voter that has restarted, and
//! the speed of the state machine.

use std::time::Duration;

use cairn_meta::raft::records::{Candidacy, VoteRecord};
use cairn_meta::raft::wire::{Envelope, MemberIncarnation, RaftReply, RaftRequest};
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{TransportError, request};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::Service;

use crate::raft_support::{Cluster, has, propose, within};
use crate::slow_machine::{LIMIT, timings, tuning};

/// Waits until a leader has confirmed a read and committed a change.
async fn until_it_serves(cluster: &Cluster) {
    let serves = async {
        loop {
            let group = cluster.group(cluster.leader().await);
            if group.linearize().await.is_ok() && propose(group, "far").await.is_ok() {
                return;
            }
        }
    };
    tokio::time::timeout(LIMIT * 2, serves).await.expect("the group serves");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_may_be_150_ms_apart() {
    let mut cluster = Cluster::prepare(3, timings());
    *cluster.faults.delay.lock() = Duration::from_millis(150);
    for index in 0..3 {
        cluster.restart(index, cluster.data(index)).await;
    }
    until_it_serves(&cluster).await;
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    until_it_serves(&cluster).await;

    // Beyond the limit, reads fail instead of being answered without a majority.
    let leader = cluster.leader().await;
    *cluster.faults.delay.lock() = cluster.timings.heartbeat * 2;
    tokio::time::sleep(cluster.timings.election_max).await;
    assert!(cluster.group(leader).linearize().await.is_err());
}

/// Asks the first member whether it would vote for the second.
async fn ask_for_a_vote(cluster: &Cluster) -> Result<RaftReply, TransportError> {
    let (voter, candidate) = (&cluster.members[0], &cluster.members[1]);
    let transport = QuicTransport::with_tuning(&cluster.identity(&candidate.name), tuning()).unwrap();
    let vote = VoteRecord { term: 100, candidate: Some(candidate.node.0), elected: false };
    let envelope = Envelope {
        cluster: cluster.cluster,
        from: MemberIncarnation::of(candidate),
        to: MemberIncarnation::of(voter),
        request: RaftRequest::PreVote(Candidacy { vote, last: None, handover: false }),
    };
    let response = request(&transport, voter.address, Service::Raft, RequestId::random(), LIMIT, &envelope, Vec::new());
    response.await.map(|(reply, _)| reply)
}

/// The leader's lease relies on a promise that the voter does not store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_member_votes_only_after_the_shortest_election_timeout() {
    let mut cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), "early").await.unwrap();
    cluster.assert_equal(leader).await;
    for index in 0..3 {
        cluster.stop(index).await;
    }
    (cluster.timings.election_min, cluster.timings.election_max) = (LIMIT * 10, LIMIT * 20);
    // The fault was a race with the start of openraft's task.
    for _ in 0..3 {
        cluster.restart(0, cluster.data(0)).await;
        let refusal = ask_for_a_vote(&cluster).await.unwrap_err().to_string();
        assert!(refusal.contains("just started"), "{refusal}");
        cluster.stop(0).await;
    }
    cluster.timings = timings();
    cluster.restart(0, cluster.data(0)).await;
    tokio::time::sleep(cluster.timings.election_min).await;
    assert!(matches!(ask_for_a_vote(&cluster).await, Ok(RaftReply::Vote(_))));
}

/// Keep-alives are answered while a checkpoint or a slow disk delays the state machine.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_state_machine_delays_reads_but_not_the_confirmation_of_the_leadership() {
    let cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    let (group, follower) = (cluster.group(leader), cluster.group((leader + 1) % 3));
    propose(group, "early").await.unwrap();
    *cluster.stalled.lock() = Some(cluster.members[leader].node);
    // On a busy machine, a round of heartbeats can fail. That is no wait for the state machine.
    let read = async {
        while group.linearize().await.is_err() {
            assert!(group.status().leads);
        }
        assert!(has(&*group.view(), "late"), "the read has missed a committed change");
    };
    let confirm = async || {
        // The leader lease runs out, so that the call needs a round of heartbeats.
        tokio::time::sleep(cluster.timings.election_min).await;
        while group.confirm_leadership().await.is_err() {
            assert!(group.status().leads);
        }
        assert!(has(&*group.view(), "early") && !has(&*group.view(), "late"), "the confirmation has waited");
    };
    let during_the_stall = async {
        within("the commit", || has(&*follower.view(), "late").then_some(())).await;
        confirm().await;
        tokio::join!(read, async {
            // More rounds wait for the state machine than may be in flight at once.
            for _ in 0..2 {
                confirm().await;
            }
            *cluster.stalled.lock() = None;
        });
    };
    tokio::join!(propose(group, "late"), during_the_stall).0.unwrap();
}
