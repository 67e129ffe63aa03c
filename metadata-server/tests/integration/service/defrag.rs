//! An administrator can see the state of defragmentation and switch it off.

use std::sync::Arc;
use std::time::Duration;

use cairn_meta::service::ServiceTimings;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::defrag::{DefragStatus, MAX_COUNTED};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use super::support::{Client, Cluster, commit_inline};

/// Returns the state after the worker has had time for several passes.
async fn later(admin: &Client, enable: Option<bool>) -> DefragStatus {
    admin.admin(AdminRequest::Defrag { enable }).await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    admin.report(typed!(AdminRequest::Defrag { enable: None })).await
}

#[tokio::test(start_paused = true)]
async fn the_report_names_the_obstacle_until_the_work_is_switched_off() {
    let cluster = Cluster::start_paused(1, ServiceTimings::default()).await;
    let (admin, mount) = (cluster.client(Role::Admin, "admin"), Arc::new(cluster.mount("m1").await));
    let _alive = mount.beat();
    let inode = mount.create("a", None).await;
    mount.mutate(commit_inline(inode, &[0, 4096], &[1; 4096], 0)).await.unwrap();

    // The cluster has no chunk server, so the reason shows whether the worker has tried to store a block.
    let status = later(&admin, None).await;
    let is_named = status.waits_for.as_ref().is_some_and(|said| said.contains("no chunk server"));
    assert!(status.queued == 1 && is_named, "{status:?}");
    let off = later(&admin, Some(false)).await;
    assert!(!off.enabled && off.queued == 1 && off.waits_for.is_none(), "{off:?}");
}

/// Defragmentation is off, so no item leaves the queue.
#[tokio::test(start_paused = true)]
async fn the_queue_is_counted_exactly_up_to_the_limit() {
    let cluster = Cluster::start_paused(1, ServiceTimings::default()).await;
    let (admin, mount) = (cluster.client(Role::Admin, "admin"), Arc::new(cluster.mount("m1").await));
    let _alive = mount.beat();
    let inode = mount.create("a", None).await;
    admin.report(typed!(AdminRequest::Defrag { enable: Some(false) })).await;
    let commit = |offsets: &[u64]| mount.mutate(commit_inline(inode, offsets, &[1; 2], 0));
    // Each of these extents crosses a boundary, and therefore queues two ranges.
    let range = tunables().defrag_range_bytes;
    let offsets: Vec<u64> = (1..MAX_COUNTED - 2).step_by(2).map(|boundary| boundary * range - 1).collect();
    for offsets in offsets.chunks(tunables().extents_per_message) {
        commit(offsets).await.unwrap();
    }
    for queued in MAX_COUNTED - 1..=MAX_COUNTED + 1 {
        commit(&[queued * range]).await.unwrap();
        let status = admin.report(typed!(AdminRequest::Defrag { enable: None })).await;
        assert_eq!(status.queued, queued.min(MAX_COUNTED));
    }
}
