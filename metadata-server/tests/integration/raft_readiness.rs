//! A follower is ready only while it keeps up with its leader.

use std::time::Duration;

use cairn_meta::raft::MetadataGroup;

use crate::raft_support::{Cluster, propose};
use crate::slow_machine::{LIMIT, timings};

/// Waits until the member's reason for not being ready contains the text. A ready member has the text "ready".
async fn becomes(group: &MetadataGroup, text: &str) {
    let seen = async {
        while !group.readiness().await.err().unwrap_or_else(|| "ready".to_owned()).contains(text) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(LIMIT, seen).await.is_ok(), "not {text:?}: {:?}", group.readiness().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_behind_or_cut_off_is_not_ready() {
    let mut cluster = Cluster::start(3, timings()).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    becomes(cluster.group(leader), "ready").await;
    becomes(cluster.group(follower), "ready").await;

    *cluster.stalled.lock() = Some(cluster.members[follower].node);
    propose(cluster.group(leader), "late").await.unwrap();
    becomes(cluster.group(follower), "catching up").await;
    *cluster.stalled.lock() = None;
    becomes(cluster.group(follower), "ready").await;

    cluster.isolate(follower, true);
    becomes(cluster.group(follower), "not in contact").await;
    // The stored vote names a leader, which is no sign that it is still there.
    let data = cluster.stop(follower).await;
    cluster.restart(follower, data).await;
    assert!(cluster.group(follower).readiness().await.unwrap_err().contains("not in contact"));
    cluster.isolate(follower, false);
    becomes(cluster.group(follower), "ready").await;
}
