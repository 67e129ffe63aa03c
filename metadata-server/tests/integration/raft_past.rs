//! Servers that have lost their past, or a part of it, and servers that never had one.

use crate::raft_support::*;
use crate::slow_machine::timings;
use cairn_meta::raft::GroupTimings;

/// A majority that did not hear of the last entries, unless the wiped server is kept from voting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_server_votes_for_nobody_and_must_be_replaced() {
    let mut cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    let [late, wiped] = [1, 2].map(|step| (leader + step) % 3);
    propose(cluster.group(leader), "early").await.unwrap();
    cluster.assert_equal(leader).await;
    let late_data = cluster.stop(late).await;
    propose(cluster.group(leader), "acknowledged").await.unwrap();
    let leader_data = cluster.stop(leader).await;
    std::fs::remove_dir_all(cluster.stop(wiped).await).unwrap();

    // The same identity, number and list of members, as the printed command gives it.
    cluster.restart(wiped, cluster.data(wiped)).await;
    cluster.restart(late, late_data).await;
    let elected = tokio::time::timeout(6 * cluster.timings.election_max, cluster.leader()).await;
    assert!(elected.is_err(), "a leader without what was acknowledged");

    cluster.restart(leader, leader_data).await;
    let leader = cluster.leader_but(&[wiped]).await;
    assert!(has(&*cluster.group(leader).view(), "acknowledged"));
    let failure = cluster.group(wiped).failure();
    let reason = within("the wiped server to be refused", || failure.borrow().clone()).await;
    assert!(reason.contains("cairnctl node replace --config") && reason.contains("directory is empty"), "{reason}");
    assert!(cluster.group(wiped).is_refused());
    propose(cluster.group(leader), "without it").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_member_may_start_much_later_than_the_others() {
    let timings = GroupTimings { snapshot_entries: 60, keep_entries: 10, retained_bytes: 4 << 10, ..timings() };
    let mut cluster = Cluster::prepare(3, timings);
    cluster.restart(0, cluster.data(0)).await;
    let alone = tokio::time::timeout(2 * cluster.timings.election_max, cluster.leader()).await;
    assert!(alone.is_err(), "one of three is no majority");
    cluster.restart(1, cluster.data(1)).await;
    let leader = cluster.leader().await;
    propose_many(cluster.group(leader), "file", 200).await;
    cluster.restart(2, cluster.data(2)).await;
    cluster.assert_equal(leader).await;
    // It counts.
    cluster.stop(leader).await;
    propose(cluster.group(cluster.leader().await), "with it").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_of_a_data_folder_is_found_out() {
    let mut cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    let restored = (leader + 1) % 3;
    propose(cluster.group(leader), "early").await.unwrap();
    cluster.assert_equal(leader).await;
    let older = cluster.crash(restored).await;
    cluster.restart(restored, cluster.data(restored)).await;
    propose_many(cluster.group(leader), "later", 20).await;
    // A copy is outdated only if it lacks entries that the leader has seen acknowledged. Equal states do not show that,
    // because a follower can apply entries before its response arrives.
    let acknowledged = || {
        let members = cluster.group(leader).status().members;
        members.iter().all(|member| member.lag_entries == Some(0)).then_some(())
    };
    within("the leader to have all acknowledgements", acknowledged).await;
    cluster.assert_equal(leader).await;
    cluster.stop(restored).await;
    cluster.restart(restored, older).await;
    let failure = cluster.group(restored).failure();
    let reason = within("the older copy to be refused", || failure.borrow().clone()).await;
    assert!(reason.contains("older copy") && reason.contains("cairnctl node replace"), "{reason}");
    let marker = cluster.stop(restored).await.join("OUTDATED");
    assert_eq!(std::fs::read_to_string(marker).unwrap(), reason, "the next start needs no peer to refuse");
    propose(cluster.group(leader), "without it").await.unwrap();
}

/// Power is back: everybody starts at once, one does not come.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_with_a_past_needs_nobody_else() {
    let mut cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), "before").await.unwrap();
    let mut folders = Vec::new();
    for index in 0..3 {
        folders.push(cluster.crash(index).await);
    }
    let gone = (leader + 1) % 3;
    for index in (0..3).filter(|index| *index != gone) {
        cluster.restart(index, folders[index].clone()).await;
    }
    let leader = cluster.leader().await;
    assert!(has(&*cluster.group(leader).view(), "before"));
    propose(cluster.group(leader), "after").await.unwrap();
}
