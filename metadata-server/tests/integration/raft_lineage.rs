//! Servers that were given up in a recovery come back.

use cairn_meta::raft::{GroupError, recovery};

use crate::raft_support::{Cluster, has, propose, within};
use crate::slow_machine::timings;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_that_was_given_up_gives_way_to_the_survivor() {
    let mut cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), "before").await.unwrap();
    cluster.assert_equal(leader).await;

    // The other two keep running behind a partition, and elect a leader.
    cluster.isolate(leader, true);
    let (survivor, data) = (leader, cluster.stop(leader).await);
    recovery::recover_alone(&data, cluster.members[survivor].clone()).await.unwrap();
    cluster.restart(survivor, data).await;
    let lost = [1, 2].map(|step| (survivor + step) % 3);
    propose(cluster.group(cluster.leader_but(&[survivor]).await), "of the former group").await.unwrap();
    propose(cluster.group(cluster.leader_but(&lost).await), "of the survivor").await.unwrap();
    assert_eq!([survivor, lost[0]].map(|index| cluster.group(index).lineage()), [1, 0]);

    cluster.isolate(survivor, false);
    let mut running = lost.to_vec();
    while !running.is_empty() {
        let failed =
            || running.iter().find_map(|index| Some((*index, cluster.group(*index).failure().borrow().clone()?)));
        let (index, reason) = within("a former server to give way", failed).await;
        assert!(reason.contains("superseded") && cluster.group(index).is_refused(), "{reason}");
        cluster.stop(index).await;
        running.retain(|other| *other != index);
    }
    propose(cluster.group(survivor), "later").await.unwrap();
    let view = cluster.group(survivor).view();
    assert!(has(&*view, "before") && has(&*view, "of the survivor") && !has(&*view, "of the former group"));
    drop(view);

    cluster.stop(survivor).await;
    let started = cluster.try_start(cluster.members[lost[0]].clone(), cluster.data(lost[0])).await;
    assert!(matches!(started, Err(GroupError::Refused(reason)) if reason.contains("superseded")));
}
