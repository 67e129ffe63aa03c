//! The times that the group depends on: the distance between its members, and the wait of a voter that has restarted.

use std::time::Duration;

use cairn_meta::raft::records::{Candidacy, VoteRecord};
use cairn_meta::raft::wire::{Envelope, MemberIncarnation, RaftReply, RaftRequest};
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{TransportError, request};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::Service;

use crate::raft_support::{Cluster, propose};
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
    *cluster.delay.lock() = Duration::from_millis(150);
    for index in 0..3 {
        cluster.restart(index, cluster.data(index)).await;
    }
    until_it_serves(&cluster).await;
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    until_it_serves(&cluster).await;

    // Beyond the limit, reads fail instead of being answered without a majority.
    let leader = cluster.leader().await;
    *cluster.delay.lock() = cluster.timings.heartbeat * 2;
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

/// The leader's lease relies on a promise that the voter has forgotten.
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
