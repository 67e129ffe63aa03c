//! The leader serves schedules, reports stopped schedules and transfers, and defers the ranges that snapshots share.

use std::sync::Arc;
use std::time::Duration;

use cairn_meta::service::ServiceTimings;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NewNode};
use cairn_proto::protocol::snapshot_health::{MAX_LISTED, MAX_PATH_BYTES, SnapshotHealth};
use cairn_proto::protocol::snapshots::{Schedule, SnapshotRequest, SnapshotStatus, SnapshotsOf};
use cairn_proto::typed;
use tokio::time::sleep;

use super::support::{Client, Cluster, Mount, chmod, commit_inline, name, quick};

async fn start() -> (Cluster, Client, Arc<Mount>) {
    let (cluster, [mount]) = Cluster::with_mounts(1, ServiceTimings::default(), ["m1"]).await;
    let admin = cluster.client(Role::Admin, "admin");
    (cluster, admin, mount)
}

async fn make_directory(mount: &Mount, parent: InodeId, text: &str) -> InodeId {
    let (name, node, mode, exclusive) = (name(text), NewNode::Directory, 0o755, true);
    let (umask, uid, gid, open, exclusive_lease) = Default::default();
    let create = Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease };
    match mount.mutate(create).await.unwrap() {
        MutationResult::Node { attributes, .. } => attributes.inode,
        other => panic!("{other:?}"),
    }
}

async fn snapshot(admin: &Client, path: &str, name: &str) -> SnapshotStatus {
    let (path, name, uuid) = (path.into(), name.to_owned(), SnapshotUuid::random());
    admin.report(typed!(SnapshotRequest::Create { path, name, uuid })).await
}

async fn health_after(admin: &Client, seconds: u64) -> SnapshotHealth {
    sleep(Duration::from_secs(seconds)).await;
    admin.details().await.snapshot_health.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_full_directory_is_overdue_until_it_has_room_and_an_idle_one_never_is() {
    let (_cluster, admin, mount) = start().await;
    let _alive = mount.beat();
    let full = make_directory(&mount, InodeId::ROOT, "full").await;
    let idle = make_directory(&mount, InodeId::ROOT, "idle").await;
    let first = snapshot(&admin, "/full", "first").await;
    for number in 1..cairn_proto::tunables::tunables().snapshots_per_directory {
        snapshot(&admin, "/full", &number.to_string()).await;
    }
    let schedule = Some(Schedule { every_s: 1, keep_last: 5, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
    for path in ["/full", "/idle"] {
        admin.report(typed!(SnapshotRequest::SetSchedule { path: path.into(), schedule })).await;
    }
    assert_eq!(health_after(&admin, 3).await, SnapshotHealth::default(), "the failure may be temporary");
    let health = health_after(&admin, 4).await;
    let [overdue] = &health.schedules[..] else { panic!("{health:?}") };
    assert!(overdue.path.as_deref() == Some(b"/full") && overdue.cause.contains("snapshot delete"), "{overdue:?}");
    let alone = admin.report(typed!(AdminRequest::DirectoryHealth { directory: full })).await;
    assert_eq!(alone.schedule.map(|found| found.cause).as_ref(), Some(&overdue.cause));

    admin.report(typed!(SnapshotRequest::Delete(first.id))).await;
    assert_eq!(health_after(&admin, 1).await, SnapshotHealth::default());
    assert_eq!(health_after(&admin, 70).await, SnapshotHealth::default());
    assert_eq!(admin.report(typed!(SnapshotRequest::List(SnapshotsOf::Number(idle)))).await.1.len(), 1);
    assert_eq!(admin.details().await.failing_workers.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn the_scheduled_snapshots_of_many_directories_share_log_entries() {
    // The leader takes 64 directories at once.
    for count in [64_u64, 65] {
        let (cluster, admin, mount) = start().await;
        let (_alive, mut directories) = (mount.beat(), Vec::new());
        let schedule = Some(Schedule { every_s: 1, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
        for number in 0..count {
            directories.push(make_directory(&mount, InodeId::ROOT, &number.to_string()).await);
            let path = format!("/{number}").into_bytes();
            admin.report(typed!(SnapshotRequest::SetSchedule { path, schedule })).await;
        }
        sleep(Duration::from_secs(3)).await;
        let (mark, before) = (snapshot(&admin, "/", "mark").await.id, cluster.applied().await);
        for directory in &directories {
            mount.mutate(chmod(*directory, 0o700)).await.unwrap();
        }
        sleep(Duration::from_secs(3)).await;
        let entries = cluster.applied().await - before - count;
        assert!(entries <= 16, "{count} creations and deletions took {entries} log entries");
        for directory in directories {
            let kept = admin.report(typed!(SnapshotRequest::List(SnapshotsOf::Number(directory)))).await.1;
            assert!(kept.len() == 1 && kept[0].id > mark, "directory {directory} after snapshot {mark}: {kept:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_report_is_bounded() {
    let (_cluster, admin, mount) = start().await;
    let _alive = mount.beat();
    let expect = |path: &str, within_s| typed!(AdminRequest::ExpectTransfers { path: path.into(), within_s });
    let (mut path, mut parent) = (String::new(), InodeId::ROOT);
    while path.len() < MAX_PATH_BYTES {
        let text = "d".repeat(255);
        parent = make_directory(&mount, parent, &text).await;
        path = format!("{path}/{text}");
    }
    make_directory(&mount, parent, "d").await;
    for (path, is_shown) in [(path.clone(), true), (format!("{path}/d"), false)] {
        assert_eq!(admin.report(expect(&path, Some(1000))).await.received.unwrap().path.is_some(), is_shown);
    }
    assert_eq!(health_after(&admin, 0).await.received.len(), 2);
    for number in 0..=MAX_LISTED {
        make_directory(&mount, InodeId::ROOT, &number.to_string()).await;
        admin.report(expect(&format!("/{number}"), Some(5))).await;
    }
    let health = health_after(&admin, 6).await;
    assert_eq!(
        (health.receiving_directories, health.overdue_transfers),
        (MAX_LISTED as u64 + 3, MAX_LISTED as u64 + 1)
    );
    assert!(health.received.len() == MAX_LISTED && health.received.iter().all(|one| one.is_overdue()));
    assert!(admin.admin(expect("/0", Some(0)).message).await.is_err());
}

/// This test uses real connections, because the transport decides which roles may use a service.
#[tokio::test(flavor = "multi_thread")]
async fn clients_cannot_read_the_report_and_only_administrators_change_expectations() {
    let mut cluster = Cluster::start(1, quick()).await;
    let expect = AdminRequest::ExpectTransfers { path: b"/".to_vec(), within_s: None };
    for (role, name, is_allowed) in [(Role::Mount, "m1", false), (Role::Admin, "admin", true)] {
        let client = cluster.client(role, name);
        for request in [AdminRequest::Report { part_timeout_ms: 0 }, expect.clone()] {
            assert_eq!(client.admin(request).await.is_ok(), is_allowed, "{name}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn defragmentation_waits_for_a_snapshot_with_an_empty_queue_and_says_so() {
    let (_cluster, admin, mount) = start().await;
    let _alive = mount.beat();
    let inode = mount.create("a", None).await;
    mount.mutate(commit_inline(inode, &[0, 4096], &[1; 4096], 0)).await.unwrap();
    let shared = snapshot(&admin, "/", "shared").await;
    let later = async || {
        sleep(Duration::from_secs(20)).await;
        let status = admin.report(typed!(AdminRequest::Defrag { enable: None })).await;
        (status.queued, admin.report(typed!(AdminRequest::SharedRanges)).await, status.waits_for.unwrap_or_default())
    };
    let (queued, deferred, reason) = later().await;
    assert!((queued, deferred) == (0, 1) && reason.contains("snapshots share 1 fragmented range"), "{reason}");
    admin.report(typed!(SnapshotRequest::Delete(shared.id))).await;
    // The cluster has no chunk server, so the reason shows that the worker has tried to merge the range.
    let (queued, deferred, reason) = later().await;
    assert!((queued, deferred) == (1, 0) && reason.contains("no chunk server"), "{reason}");
}
