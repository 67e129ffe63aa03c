//! Who may hold a snapshot, and what a hold means for deletions and schedules.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, impatient, make_directory, mount_under, mount_with};
use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::limits::SESSION_TIMEOUT;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::holds::{Hold, HoldMode, HoldReply, HoldRequest, NewHolds};
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::snapshots::{Schedule, SnapshotReply, SnapshotRequest, SnapshotsOf};
use cairn_proto::tunables::Tunables;
use cairn_proto::typed;
use cairn_transfer::{Directory, Error, SessionHold};
use tokio::time::sleep;

const ALL_USERS: (u32, u32) = (0, u32::MAX);

async fn administer(cluster: &MemoryCluster, request: SnapshotRequest) -> Result<SnapshotReply, ServiceError> {
    match cluster.administer(&AdminRequest::Snapshot(request)).await? {
        AdminReply::Snapshot(reply) => Ok(reply),
        other => panic!("{other:?}"),
    }
}

async fn all_holds(cluster: &MemoryCluster) -> Vec<Hold> {
    let mut all: Vec<Hold> = Vec::new();
    loop {
        let list = HoldRequest::List { directory: None, after: all.last().map(|last| last.id.clone()) };
        match administer(cluster, SnapshotRequest::Holds(list)).await {
            Ok(SnapshotReply::Holds(HoldReply::Page(page))) if page.is_empty() => return all,
            Ok(SnapshotReply::Holds(HoldReply::Page(page))) => all.extend(page),
            other => panic!("{other:?}"),
        }
    }
}

async fn connect(cluster: &Arc<MemoryCluster>, certificate: &'static str) -> Client {
    Client::of(mount_under(cluster, certificate, impatient(false)).await.filesystem)
}

async fn open(client: &Client, path: &str) -> Directory {
    Directory::open(client, Path::new(path)).await.expect("a directory")
}

/// Starts a cluster with the directories `/home/ann`, which only root may list, and `/other`.
async fn start() -> Arc<MemoryCluster> {
    let cluster = MemoryCluster::start().await;
    let owner = mount_with(&cluster, false).await.filesystem;
    let home = make_directory(&owner, InodeId::ROOT, "home", 0o755).await;
    make_directory(&owner, home, "ann", 0o700).await;
    make_directory(&owner, InodeId::ROOT, "other", 0o755).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_client_holds_what_it_can_read_and_sees_only_its_own_holds() {
    Tunables { holds_per_message: 1, ..Tunables::PRODUCTION }.install();
    let cluster = start().await;
    let (home, other) = (cluster.create_snapshot("/home", "s").await, cluster.create_snapshot("/other", "s").await);
    cluster.grant("vault", "/home/ann", true, ALL_USERS).await;
    cluster.grant("stranger", "/home/ann", true, (4711, 4711)).await;
    let (vault, stranger) = (connect(&cluster, "vault").await, connect(&cluster, "stranger").await);
    let root = open(&vault, "/").await;

    // Texts that are too long or unprintable are still different tags.
    let long = "ä\n".repeat(200);
    for tag in ["short", &format!("{long}1"), &format!("{long}2")] {
        assert_eq!(root.hold_exactly(tag, &long, &[home]).await.expect("a hold"), None);
    }
    assert_eq!(root.hold_tags().await.expect("tags").len(), 3);
    for hidden in [other, SnapshotId(1 << 40)] {
        assert!(matches!(root.hold_exactly("short", "", &[hidden]).await, Err(Error::SnapshotGone)));
    }
    let holds = all_holds(&cluster).await;
    assert!(holds.len() == 3 && holds.iter().all(|hold| hold.id.snapshot == home), "{holds:?}");

    let new = NewHolds { snapshots: vec![home], tag: "t".into(), description: String::new(), mode: HoldMode::Add };
    let placed = stranger.snapshot_holds("test", typed!(HoldRequest::Place { new, within: InodeId::ROOT })).await;
    assert!(matches!(placed, Err(ClientError::Refused { .. })), "{placed:?}");
    let list = || typed!(HoldRequest::List { directory: None, after: None });
    assert_eq!(stranger.snapshot_holds("test", list()).await, Ok(Vec::new()));
    assert_eq!(vault.snapshot_holds("test", list()).await.expect("a page").len(), 1);
    let release = |count: usize| typed!(HoldRequest::Release(vec![holds[0].id.clone(); count]));
    assert!(matches!(stranger.snapshot_holds("test", release(1)).await, Err(ClientError::Refused { .. })));
    assert!(vault.snapshot_holds("test", release(2)).await.is_err(), "the message is too long");
    assert_eq!(all_holds(&cluster).await, holds);
    assert_eq!(vault.snapshot_holds("test", release(1)).await, Ok(()));
    assert_eq!(all_holds(&cluster).await, holds[1..]);
}

#[tokio::test(start_paused = true)]
async fn a_held_snapshot_is_refused_to_everyone_until_the_hold_ends() {
    let cluster = start().await;
    cluster.grant("manager", "/home", false, ALL_USERS).await;
    cluster.administer(&AdminRequest::AppointManager { certificate: "manager".into() }).await.expect("a manager");
    let (manager, reader) =
        (connect(&cluster, "manager").await, mount_under(&cluster, "reader", impatient(false)).await);
    let directory = open(&manager, "/ann").await.inode();
    let create = |name: &str| {
        let (name, uuid) = (name.to_owned(), SnapshotUuid::random());
        manager.manage("test", typed!(ManageRequest::CreateSnapshot { directory, name, uuid }))
    };
    assert!(create("receiving-start").await.is_err(), "a transfer would remove such a snapshot");
    let snapshot = create("receiving-dock").await.expect("a snapshot").id;
    let tree = open(&Client::of(reader.filesystem.clone()), "/home/ann").await.at(snapshot);
    let take = async || SessionHold::take(&[&tree], "a test").await.expect("a hold");
    let (released, dropped, killed) = (take().await, take().await, take().await);
    assert_eq!((all_holds(&cluster).await.len(), killed.refusal()), (3, None));
    released.release().await;
    drop(dropped);
    sleep(Duration::from_secs(1)).await;
    cluster.change_leader().await;
    assert_eq!(all_holds(&cluster).await.len(), 1);

    let delete = || manager.manage("test", typed!(ManageRequest::DeleteSnapshot(snapshot)));
    let Err(ClientError::Refused { reason: to_manager }) = delete().await else { panic!("it was deleted") };
    let refused = administer(&cluster, SnapshotRequest::Delete(snapshot)).await;
    let Err(ServiceError::Invalid { reason }) = refused else { panic!("{refused:?}") };
    let remedy = format!("`cairnctl snapshot release --id {snapshot}`");
    assert!(reason.contains("is held by reader until its session") && reason.contains(&remedy), "{reason}");
    assert!(to_manager.contains(&reason), "{to_manager}");

    reader.kill();
    sleep(SESSION_TIMEOUT + Duration::from_secs(30)).await;
    assert_eq!(delete().await, Ok(()));
    assert!(matches!(manager.snapshots(directory).await.as_deref(), Ok([])));
}

#[tokio::test(start_paused = true)]
async fn a_schedule_skips_a_held_snapshot_and_deletes_it_after_the_release() {
    let cluster = start().await;
    let (owner, vault) = (mount_with(&cluster, false).await.filesystem, connect(&cluster, "vault").await);
    let home = open(&vault, "/home").await;
    let schedule = Some(Schedule { every_s: 10, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
    administer(&cluster, SnapshotRequest::SetSchedule { path: b"/home".to_vec(), schedule }).await.expect("a schedule");
    let after_a_run = async || {
        sleep(Duration::from_secs(25)).await;
        let listed = administer(&cluster, SnapshotRequest::List(SnapshotsOf::Number(home.inode()))).await;
        let Ok(SnapshotReply::Snapshots(_, snapshots)) = listed else { panic!("{listed:?}") };
        Vec::from_iter(snapshots.iter().map(|snapshot| snapshot.id))
    };
    let mut expected = after_a_run().await;
    assert_eq!(home.hold_exactly("base", "", &expected).await.expect("a hold"), None);
    for name in ["a", "b"] {
        make_directory(&owner, home.inode(), name, 0o755).await;
        let found = after_a_run().await;
        assert!(found.len() == 2 && found[0] == expected[0] && !expected.contains(&found[1]), "{found:?}");
        expected = found;
    }
    assert_eq!(home.hold_exactly("base", "", &[]).await.expect("a release"), None);
    assert_eq!(after_a_run().await, expected[1..]);
}
