//! The metadata group end to end in one process: replication, failover, restart, snapshots,
//! replacement, linearizable reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::raft_support::*;
use crate::slow_machine::{LIMIT, timings, tuning};
use cairn_meta::namespace::command::Outcome;
use cairn_meta::raft::wire::{Envelope, MemberIncarnation, RaftReply, RaftRequest};
use cairn_meta::raft::{GroupTimings, MemberRole};
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{TransportError, request};
use cairn_proto::ids::{Incarnation, MetadataNodeId, RequestId};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::{Service, ServiceError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_server_keeps_what_it_acknowledged_across_stop_and_crash() {
    let mut cluster = Cluster::start(1, timings()).await;
    cluster.leader().await;
    assert!(matches!(propose(cluster.group(0), "a").await, Ok(Outcome::Session { .. })));
    cluster.group(0).linearize().await.unwrap();
    assert!(has(&*cluster.group(0).view(), "a"));

    let crashed = cluster.crash(0).await;
    cluster.restart(0, crashed).await;
    cluster.leader().await;
    assert!(has(&*cluster.group(0).view(), "a"), "nothing was flushed: the log supplies it");
    propose(cluster.group(0), "b").await.unwrap();

    let stopped = cluster.stop(0).await;
    cluster.restart(0, stopped).await;
    cluster.leader().await;
    let view = cluster.group(0).view();
    assert!(has(&*view, "a") && has(&*view, "b"));
    assert!(cluster.group(0).status().durable_index > 0, "a clean stop flushes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_agree_through_a_change_of_leader() {
    let mut cluster = Cluster::start(3, timings()).await;
    let first = cluster.leader().await;
    let follower = (0..3).find(|index| *index != first).unwrap();
    within("the follower to know the leader", || cluster.group(follower).status().leader.map(|_| ())).await;
    let refused = propose(cluster.group(follower), "no").await;
    assert_eq!(refused, Err(ServiceError::NotLeader { leader: Some(cluster.members[first].address) }));
    assert!(matches!(cluster.group(follower).linearize().await, Err(ServiceError::NotLeader { .. })));

    let group = cluster.group(first).clone();
    let before = group.status().last_log_index;
    let proposals = (0..400).map(|number| {
        let group = group.clone();
        cairn_runtime::task::spawn(async move { propose(&group, &format!("first-{number}")).await.unwrap() })
    });
    let mut numbers = Vec::new();
    for proposal in proposals.collect::<Vec<_>>() {
        let Outcome::Session { session, .. } = proposal.await.unwrap() else { panic!("a session is opened") };
        numbers.push(session.0);
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=400).collect::<Vec<_>>(), "each command has an outcome of its own");
    let entries = group.status().last_log_index - before;
    assert!(entries < 200, "400 proposals at once share entries, but {entries} were made");
    cluster.assert_equal(first).await;
    drop(group);

    let crashed = cluster.crash(first).await;
    let start = Instant::now();
    let second = cluster.leader().await;
    eprintln!("a new leader after {:?}", start.elapsed());
    let view = cluster.group(second).view();
    assert!((0..400).all(|number| has(&*view, &format!("first-{number}"))), "what was acknowledged is there");
    propose(cluster.group(second), "second").await.unwrap();

    cluster.restart(first, crashed).await;
    cluster.assert_equal(second).await;
    assert_eq!(cluster.group(second).status().members.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_time_goes_on_when_the_wall_clock_is_set_back() {
    let mut cluster = Cluster::start(1, timings()).await;
    cluster.leader().await;
    propose(cluster.group(0), "before").await.unwrap();
    // A clean stop flushes, so nothing is replayed: the state itself must remember the time.
    let data = cluster.stop(0).await;
    cluster.clock.0.store(3600, Ordering::Relaxed);
    cluster.restart(0, data).await;
    cluster.leader().await;
    propose(cluster.group(0), "after").await.unwrap();
    let view = cluster.group(0).view();
    assert!(time_of(&*view, "after") > time_of(&*view, "before"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_its_log_refuses_to_start() {
    let mut cluster = Cluster::start(1, timings()).await;
    cluster.leader().await;
    propose(cluster.group(0), "acknowledged").await.unwrap();
    let data = cluster.stop(0).await;
    std::fs::remove_dir_all(data.join("log")).unwrap();
    let Err(error) = cluster.try_start(cluster.members[0].clone(), data).await else { panic!("it forgot its vote") };
    assert!(error.to_string().contains("node replace"), "{error}");
}

fn snapshot_timings() -> GroupTimings {
    GroupTimings { snapshot_entries: 60, keep_entries: 10, retained_bytes: 4 << 10, ..timings() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_away_long_gets_a_snapshot() {
    let mut cluster = Cluster::start(3, snapshot_timings()).await;
    let leader = cluster.leader().await;
    let away = (0..3).find(|index| *index != leader).unwrap();
    propose(cluster.group(leader), "early").await.unwrap();
    cluster.assert_equal(leader).await;
    let data = cluster.stop(away).await;
    propose_many(cluster.group(leader), "later", 300).await;
    // The entries that it misses are purged: only a snapshot can help.
    within("the log to be purged", || (cluster.group(leader).status().purged_index > 20).then_some(())).await;
    propose(cluster.group(leader), "last").await.unwrap();
    cluster.restart(away, data.clone()).await;
    let leader = cluster.leader().await;
    cluster.assert_equal(leader).await;
    // A second snapshot may be replacing the first one.
    let installed = || std::fs::read_dir(data.join("snapshots")).unwrap().count();
    within("exactly one snapshot to be kept", || (installed() == 1).then_some(())).await;
    // The old state goes when nobody reads it any more, a moment after the new one is in force.
    let states = || std::fs::read_dir(data.join("state")).unwrap().count();
    within("CURRENT and one state", || (states() == 2).then_some(())).await;

    // And it starts again from what it was given.
    let crashed = cluster.crash(away).await;
    cluster.restart(away, crashed).await;
    propose(cluster.group(cluster.leader().await), "after").await.unwrap();
    cluster.assert_equal(cluster.leader().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_server_is_replaced_under_a_new_id_and_not_believed_under_the_old() {
    let mut cluster = Cluster::start(3, snapshot_timings()).await;
    let leader = cluster.leader().await;
    propose_many(cluster.group(leader), "file", 200).await;
    let lost = (0..3).find(|index| *index != leader).unwrap();
    std::fs::remove_dir_all(cluster.stop(lost).await).unwrap();

    // A server that was wiped and formatted under its old ID has a new incarnation, so the others reject its messages.
    let mut impostor = cluster.members[lost].clone();
    impostor.incarnation = Incarnation::random();
    let transport = QuicTransport::with_tuning(&cluster.identity(&impostor.name), tuning()).unwrap();
    let to = cluster.members[leader].clone();
    let ask = |from: MemberIncarnation, to_life: MemberIncarnation| {
        let envelope = Envelope {
            cluster: cluster.cluster,
            from,
            to: to_life,
            request: RaftRequest::SnapshotPiece { transfer: 1, file: 0, offset: 0, hash: [0; 32] },
        };
        let (transport, address) = (&transport, to.address);
        async move {
            let asked = request::<_, RaftReply>(
                transport,
                address,
                Service::Raft,
                RequestId::random(),
                LIMIT,
                &envelope,
                vec![],
            );
            match asked.await {
                Err(TransportError::Refused { error, .. }) => error,
                other => panic!("{other:?}"),
            }
        }
    };
    let refused = ask(MemberIncarnation::of(&impostor), MemberIncarnation::of(&to)).await;
    assert!(matches!(&refused, ServiceError::Forbidden { reason } if reason.contains("node replace")), "{refused}");
    let wrong_life = MemberIncarnation { incarnation: Incarnation::random(), ..MemberIncarnation::of(&to) };
    let refused = ask(MemberIncarnation::of(&cluster.members[lost]), wrong_life).await;
    assert!(matches!(&refused, ServiceError::Forbidden { .. }), "{refused}");
    let stranger = MemberIncarnation::of(&cluster.members[(0..3).find(|i| *i != leader && *i != lost).unwrap()]);
    let refused = ask(stranger, MemberIncarnation::of(&to)).await;
    assert!(matches!(&refused, ServiceError::Forbidden { reason } if reason.contains("claims to be")), "{refused}");

    let new = cluster.add_node(4).await;
    let lost_id = cluster.members[lost].node;
    let group = cluster.group(leader).clone();
    assert!(matches!(
        group.replace_member(lost_id, cluster.members[lost].clone()).await,
        Err(ServiceError::Invalid { .. })
    ));
    group.replace_member(lost_id, new.clone()).await.unwrap();
    group.replace_member(lost_id, new.clone()).await.unwrap();
    let status = group.status();
    assert_eq!(status.members.len(), 3);
    assert!(status.members.iter().all(|member| member.role == MemberRole::Voter && member.member.node != lost_id));
    assert!(status.members.iter().any(|member| member.member == new));
    drop(group);
    cluster.assert_equal(leader).await;

    // The new one counts: with the third server gone, it and the leader are a majority.
    let third = (0..3).find(|index| *index != leader && *index != lost).unwrap();
    cluster.stop(third).await;
    propose(cluster.group(leader), "with the new one").await.unwrap();
    assert_eq!(cluster.group(3).status().member.node, MetadataNodeId(4));
    cluster.assert_equal(leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_confirms_nothing() {
    let timings = GroupTimings { propose_timeout: Duration::from_secs(5), ..timings() };
    let cluster = Cluster::start(3, timings).await;
    let old = cluster.leader().await;
    propose(cluster.group(old), "before").await.unwrap();
    cluster.isolate(old, true);
    let new = cluster.leader_but(&[old]).await;
    propose(cluster.group(new), "behind its back").await.unwrap();
    assert!(!has(&*cluster.group(old).view(), "behind its back"));
    let read = cluster.group(old).linearize().await;
    assert!(matches!(read, Err(ServiceError::Unavailable { .. } | ServiceError::NotLeader { .. })), "{read:?}");
    let write = propose(cluster.group(old), "lost").await;
    assert!(matches!(write, Err(ServiceError::Unavailable { .. } | ServiceError::NotLeader { .. })), "{write:?}");
    cluster.isolate(old, false);
    cluster.assert_equal(new).await;
    let leader = cluster.leader().await;
    cluster.group(leader).linearize().await.unwrap();
    assert!(has(&*cluster.group(leader).view(), "behind its back"));
    assert!(!has(&*cluster.group(leader).view(), "lost"));
}

/// The old leader goes on answering under its lease for a moment; that must be over before the new one
/// can have changed anything.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_before_another_leader_changes_anything() {
    let cluster = Cluster::start(3, timings()).await;
    for round in 0..3 {
        let old = cluster.leader().await;
        let reader = cluster.group(old).clone();
        let has_changed = Arc::new(AtomicBool::new(false));
        let ends = has_changed.clone();
        // This gives it a lease.
        reader.linearize().await.unwrap();
        let cut = Instant::now();
        cluster.isolate(old, true);
        let reads = cairn_runtime::task::spawn(async move {
            // When the last read that was allowed had begun.
            let mut last = cut;
            loop {
                let (is_final, begun) = (ends.load(Ordering::SeqCst), Instant::now());
                // A read that has to ask the other members never ends.
                if let Ok(Ok(())) = tokio::time::timeout(Duration::from_millis(100), reader.linearize()).await {
                    last = begun;
                }
                if is_final {
                    return last;
                }
                tokio::time::sleep(Duration::from_micros(200)).await;
            }
        });
        let new = loop {
            let new = cluster.leader_but(&[old]).await;
            match propose(cluster.group(new), &format!("behind its back {round}")).await {
                // On a busy machine the third may have been elected since.
                Err(ServiceError::NotLeader { .. }) => {}
                result => break result.map(|_| new).unwrap(),
            }
        };
        let changed = Instant::now();
        has_changed.store(true, Ordering::SeqCst);
        let last = reads.await.unwrap();
        assert!(last < changed, "a read began {:?} after the change and was allowed", last - changed);
        assert!(last > cut, "it read without asking for a moment");
        cluster.isolate(old, false);
        cluster.assert_equal(new).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_share_rounds_and_see_what_was_acknowledged() {
    let cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader).clone();
    let start = Instant::now();
    let tasks: Vec<_> = (0..8)
        .map(|task| {
            let group: Arc<_> = group.clone();
            cairn_runtime::task::spawn(async move {
                for number in 0..50 {
                    let name = format!("{task}-{number}");
                    propose(&group, &name).await.unwrap();
                    group.linearize().await.unwrap();
                    assert!(has(&*group.view(), &name));
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    eprintln!("400 writes and 400 reads of 8 callers in {:?}", start.elapsed());
    let start = Instant::now();
    for _ in 0..200 {
        group.linearize().await.unwrap();
    }
    eprintln!("a read alone takes {:?}", start.elapsed() / 200);
    let start = Instant::now();
    propose_many(&group, "alone", 200).await;
    eprintln!("a write alone takes {:?}", start.elapsed() / 200);
}

/// The configuration of a machine names the servers that were there when it joined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_server_is_taken_in_by_a_leader_that_its_configuration_does_not_name() {
    let mut cluster = Cluster::start(3, timings()).await;
    let (leader, new) = (cluster.leader().await, cluster.new_member(4));
    let configured = vec![cluster.members[(leader + 1) % 3].clone()];
    let members = std::mem::replace(&mut cluster.members, configured);
    let node = cluster.start_node(new.clone(), cluster.folder.path().join(&new.name), Vec::new()).await;
    cluster.members = members;
    cluster.members.push(new.clone());
    cluster.nodes.push(Some(node));
    cluster.group(leader).add_member(new).await.unwrap();
    cluster.assert_equal(leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_grows_to_five_and_shrinks_to_three() {
    let mut cluster = Cluster::start(3, snapshot_timings()).await;
    for number in 0..200 {
        propose(cluster.group(cluster.leader().await), &format!("file-{number}")).await.unwrap();
    }
    for number in 4..=5 {
        let new = cluster.add_node(number).await;
        let group = cluster.group(cluster.leader().await);
        group.add_member(new.clone()).await.unwrap();
        group.add_member(new).await.unwrap();
    }
    let leader = cluster.leader().await;
    let group = cluster.group(leader).clone();
    assert!(group.status().members.iter().all(|member| member.role == MemberRole::Voter));
    assert_eq!(group.status().members.len(), 5);
    let sixth = cluster.new_member(6);
    assert!(matches!(group.add_member(sixth).await, Err(ServiceError::Invalid { .. })), "five are enough");
    let taken =
        MetadataMember { node: MetadataNodeId(7), incarnation: Incarnation::random(), ..cluster.members[0].clone() };
    assert!(matches!(group.add_member(taken).await, Err(ServiceError::Invalid { .. })), "it is there");

    // One that came later leads, and goes: another one leads then.
    group.hand_over(Some(MetadataNodeId(5))).await.unwrap();
    drop(group);
    within("the fifth to lead", || cluster.group(4).leadership().borrow().is_some().then_some(())).await;
    propose(cluster.group(4), "under the fifth").await.unwrap();
    let gone = cluster.group(4).remove_member(MetadataNodeId(5)).await;
    assert!(matches!(gone, Err(ServiceError::NotLeader { .. } | ServiceError::Unavailable { .. })), "{gone:?}");
    for node in [5, 1] {
        remove(&cluster, node).await;
        cluster.stop(node as usize - 1).await;
    }
    let leader = cluster.leader().await;
    propose(cluster.group(leader), "with three").await.unwrap();
    assert_eq!(cluster.group(leader).status().members.len(), 3);
    cluster.assert_equal(leader).await;
    let other = cluster.running().find(|index| *index != leader).unwrap();
    let refused = cluster.group(leader).remove_member(cluster.members[other].node).await;
    assert!(matches!(refused, Err(ServiceError::Invalid { .. })), "two would need each other: {refused:?}");
}

/// Asks whoever leads to remove a member until it is done.
async fn remove(cluster: &Cluster, node: u64) {
    let deadline = std::time::Instant::now() + LIMIT;
    loop {
        match cluster.group(cluster.leader().await).remove_member(MetadataNodeId(node)).await {
            Ok(()) => return,
            Err(ServiceError::NotLeader { .. } | ServiceError::Unavailable { .. }) => {}
            Err(error) => panic!("{error}"),
        }
        assert!(std::time::Instant::now() < deadline, "waited for the end of member {node}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
