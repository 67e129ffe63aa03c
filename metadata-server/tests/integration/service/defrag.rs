//! Defragmentation waits for older clients, and an administrator can see its state and switch it off.

use std::sync::Arc;
use std::time::Duration;

use cairn_meta::namespace::feature_level::Feature;
use cairn_meta::service::ServiceTimings;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::defrag::{DefragStatus, MAX_COUNTED};
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::protocol::programs::Program;
use cairn_proto::protocol::{Role, WireVersion};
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
async fn nothing_is_rewritten_while_an_older_client_is_mounted() {
    let cluster = Cluster::start_paused(1, ServiceTimings::default()).await;
    let (admin, mount) = (cluster.client(Role::Admin, "admin"), Arc::new(cluster.mount("m1").await));
    let _alive = mount.beat();
    cluster.raise_to(Feature::Defragmentation.level()).await;
    let inode = mount.create("a", None).await;
    mount.mutate(commit_inline(inode, &[0, 4096], &[1; 4096], 0)).await.unwrap();

    // The cluster has no chunk server, so the reason shows whether the worker has tried to store a block.
    for (wire, reason) in
        [(None, "the client m1"), (Some(WireVersion::V2), "the client m1"), (Some(WireVersion::V3), "no chunk server")]
    {
        if let Some(wire) = wire {
            let program = Program { wire: wire.to_string(), ..Program::own(None) };
            mount.client.metadata(MetadataRequest::Describe { session: mount.session, program }).await.unwrap();
            let at_once = admin.report(typed!(AdminRequest::Defrag { enable: None })).await;
            assert_eq!(at_once.waits_for.is_none(), wire == WireVersion::V3, "nothing was tried before: {at_once:?}");
        }
        let status = later(&admin, None).await;
        assert!(
            status.queued == 1 && status.waits_for.as_ref().is_some_and(|said| said.contains(reason)),
            "{status:?}"
        );
    }
    let off = later(&admin, Some(false)).await;
    assert!(!off.enabled && off.queued == 1 && off.waits_for.is_none(), "{off:?}");
}

/// The client does not report its version, so no item leaves the queue.
#[tokio::test(start_paused = true)]
async fn the_queue_is_counted_exactly_up_to_the_limit() {
    let cluster = Cluster::start_paused(1, ServiceTimings::default()).await;
    let (admin, mount) = (cluster.client(Role::Admin, "admin"), Arc::new(cluster.mount("m1").await));
    let _alive = mount.beat();
    cluster.raise_to(Feature::Defragmentation.level()).await;
    let inode = mount.create("a", None).await;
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
