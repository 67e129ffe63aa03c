//! After the loss of data, a name or an exclusive lock, the gate stops the affected user and nobody else.

use std::sync::Arc;

use bytes::Bytes;
use cairn_client::calls::context::on_behalf_of;
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::LockRequest;
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode};
use cairn_proto::protocol::stops::StopKind;

use super::absence_support::{ABSENCES, Absence, Client, Scene};
use super::handover_support::{REQUEST, RecordingKernel, is_stale, lock, mapped_write, slow_write};
use super::syncfs::syncfs;
use crate::memory_cluster::{caller, name, read_write, sync, until, write};

const AFFECTED: u32 = 1000;
const BYSTANDER: u32 = 1001;

fn user(uid: u32) -> Caller {
    Caller { uid, ..caller() }
}

async fn admits(core: &Filesystem, uid: u32, need: Need) -> bool {
    core.gate.admit(&Access { user: Some(uid), need }).await.is_ok()
}

async fn mkdir(core: &Filesystem, uid: u32, parent: InodeId, text: &str) -> InodeId {
    core.names.make_node(user(uid), parent, name(text), NewNode::Directory, 0o777).await.expect("mkdir").inode
}

/// Returns whether an fsync succeeds, through the given handle or a new one.
async fn syncs(core: &Arc<Filesystem>, uid: u32, directory: InodeId, handle: Option<u64>) -> bool {
    let handle = handle.unwrap_or_else(|| core.directories.open_directory(directory));
    let synced = core.writeback.sync_open_directory(user(uid), Some((directory, handle))).await.expect("a session");
    synced.inspect_err(|_| core.writeback.note_reported_losses()).is_ok()
}

async fn listed(core: &Filesystem, uid: u32) -> Vec<(StopKind, String)> {
    let (stops, _) = core.stops.list(Some(uid)).await;
    let text = |path: Option<Vec<u8>>| String::from_utf8(path.unwrap_or_default()).expect("UTF-8");
    stops.into_iter().map(|stop| (stop.kind, text(stop.path))).collect()
}

/// Creates a file for the affected user without O_EXCL, or opens it.
async fn create(core: &Filesystem, parent: InodeId, text: &str) -> (InodeId, u64) {
    let creating = core.handles.create(user(AFFECTED), parent, name(text), 0o666, read_write());
    let (made, handle) = on_behalf_of(AFFECTED, creating).await.expect("create");
    (made.inode, handle)
}

/// Loses a user's `mkdir` in `staging`, behind a create that conflicts. Returns `staging` with a handle that was open
/// at the loss, and a directory that has lost nothing.
async fn lose_names(scene: &mut Scene, absence: Absence) -> (InodeId, u64, InodeId) {
    let (core, top) = (scene.client.core(), scene.directory);
    let [contested, staging, unaffected] = [
        mkdir(&core, 0, top, "contested").await,
        mkdir(&core, 0, top, "staging").await,
        mkdir(&core, 0, top, "unaffected").await,
    ];
    core.writeback.sync_directory(caller()).await.expect("fsync");
    let handle = core.directories.open_directory(staging);
    core.handles.release(create(&core, contested, "lock.d").await.1);
    mkdir(&core, AFFECTED, staging, "part").await;
    scene.client.leave(absence).await;
    mkdir(&scene.other, 0, contested, "lock.d").await;
    scene.other.writeback.sync_directory(caller()).await.expect("fsync");
    scene.client.come_back(absence).await;
    (staging, handle, unaffected)
}

#[tokio::test(start_paused = true)]
async fn a_lost_exclusive_name_stops_all_changes_of_its_user_until_that_user_has_synced_its_directory() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let (staging, handle, unaffected) = lose_names(&mut scene, absence).await;
        let (core, top) = (scene.client.core(), scene.directory);
        let (data, writing) = create(&core, unaffected, "data").await;
        let stopped =
            [Need::Names(staging), Need::Names(unaffected), Need::Change(top), Need::Data(data, Some(writing))];
        assert!(syncs(&core, BYSTANDER, staging, None).await, "{absence:?}");
        assert!(!syncs(&core, 0, top, None).await, "root learns of every loss");
        let elsewhere = [syncs(&core, AFFECTED, unaffected, None).await, syncs(&core, AFFECTED, top, None).await];
        assert_eq!(elsewhere, [false, true], "{absence:?}");
        for need in stopped.clone() {
            assert!(!admits(&core, AFFECTED, need.clone()).await, "{absence:?}: {need:?}");
        }
        for need in [Need::Names(staging), Need::Change(top), Need::Data(data, None)] {
            assert!(admits(&core, BYSTANDER, need).await, "{absence:?}");
        }
        assert!(admits(&core, AFFECTED, Need::Handle(writing)).await, "{absence:?}");
        assert_eq!(listed(&core, AFFECTED).await, [(StopKind::Directory, "/job/staging".to_owned())]);
        assert!(!syncs(&core, AFFECTED, staging, None).await && syncs(&core, AFFECTED, staging, None).await);
        for need in stopped {
            assert!(admits(&core, AFFECTED, need.clone()).await, "{absence:?}: {need:?}");
        }
        let own =
            [syncs(&core, AFFECTED, staging, Some(handle)).await, syncs(&core, AFFECTED, staging, Some(handle)).await];
        assert_eq!(own, [false, true], "{absence:?}: each handle that was open reports the loss");
    }
}

#[tokio::test(start_paused = true)]
async fn the_mount_point_ends_the_stop_of_a_directory_that_is_gone() {
    let mut scene = Scene::lazy().await;
    lose_names(&mut scene, Absence::Expiry).await;
    let (core, top) = (scene.client.core(), scene.directory);
    scene.other.names.remove_directory(caller(), top, name("staging")).await.expect("rmdir");
    assert!(!syncs(&core, AFFECTED, top, None).await && !admits(&core, AFFECTED, Need::Change(top)).await);
    assert!(matches!(listed(&core, AFFECTED).await[..], [(StopKind::Directory, _)]));
    assert!(syncs(&core, BYSTANDER, InodeId::ROOT, None).await && !syncs(&core, AFFECTED, InodeId::ROOT, None).await);
    scene.client.leave(Absence::Crash).await;
    scene.client.come_back(Absence::Crash).await;
    assert!(admits(&scene.client.core(), AFFECTED, Need::Names(top)).await);
}

#[tokio::test(start_paused = true)]
async fn no_name_follows_lost_data_until_its_user_has_learned_of_the_loss() {
    for ending in ["directory", "files"] {
        let mut scene = Scene::lazy().await;
        let (core, top) = (scene.client.core(), scene.directory);
        let lost = [create(&core, top, "synced").await, create(&core, top, "emptied").await];
        let (log, logging) = create(&core, top, "log").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        for (_, handle) in lost {
            let handle = core.handles.handle(handle).expect("a handle");
            let writing = core.writer.write(user(AFFECTED), &handle, 0, Bytes::from_static(b"mine"));
            on_behalf_of(AFFECTED, writing).await.expect("write");
        }
        lost.iter().for_each(|(_, handle)| core.handles.release(*handle));
        scene.client.leave(Absence::Expiry).await;
        for (inode, _) in lost {
            let theirs = scene.other.handles.open(caller(), inode, read_write()).await.expect("open");
            write(&scene.other, theirs, 0, b"theirs").await;
            sync(&scene.other, theirs).await.expect("fsync");
            scene.other.handles.release(theirs);
        }
        scene.client.come_back(Absence::Expiry).await;
        scene.client.leave(Absence::Crash).await;
        scene.client.come_back(Absence::Crash).await;

        let core = scene.client.core();
        assert!(!admits(&core, AFFECTED, Need::Names(InodeId::ROOT)).await, "{ending}");
        assert!(!admits(&core, AFFECTED, Need::Change(top)).await, "{ending}");
        assert!(admits(&core, BYSTANDER, Need::Names(top)).await, "{ending}");
        assert!(admits(&core, AFFECTED, Need::Data(log, Some(logging))).await, "{ending}");
        assert_eq!(listed(&core, AFFECTED).await[0], (StopKind::Mount, "/".to_owned()));
        if ending == "directory" {
            assert!(!syncs(&core, AFFECTED, top, None).await);
        } else {
            let handle = core.handles.open(user(AFFECTED), lost[0].0, read_write()).await.expect("open");
            let closed = core.writeback.flush(REQUEST, &core.handles.handle(handle).expect("a handle")).await;
            assert!(closed.is_err() && sync(&core, handle).await.is_err());
            assert!(!admits(&core, AFFECTED, Need::Names(top)).await, "the second file has not reported its loss");
            let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
            core.updates.set_attributes(user(AFFECTED), lost[1].0, changes).await.expect("truncate");
        }
        assert!(admits(&core, AFFECTED, Need::Names(top)).await, "{ending}");
        scene.client.leave(Absence::Crash).await;
        scene.client.come_back(Absence::Crash).await;
        assert!(admits(&scene.client.core(), AFFECTED, Need::Names(top)).await, "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn syncfs_fails_after_a_loss_and_leaves_it_for_an_fsync() {
    let mut scene = Scene::lazy().await;
    let (staging, _, unaffected) = lose_names(&mut scene, Absence::Expiry).await;
    let core = scene.client.core();
    for (uid, succeeds) in [(0, false), (AFFECTED, false), (BYSTANDER, true)] {
        mkdir(&core, BYSTANDER, unaffected, &uid.to_string()).await;
        // The first call has something to store, and the second has not.
        for _ in 0..2 {
            assert_eq!(syncfs(core.clone(), user(uid)).await.is_ok(), succeeds, "user {uid}");
            assert!(!core.unstored.has_any());
        }
    }
    assert!(core.has_unreported_losses() && !admits(&core, AFFECTED, Need::Change(staging)).await);
    assert!(!syncs(&core, AFFECTED, staging, None).await);
    syncfs(core, user(AFFECTED)).await.expect("the loss is reported");
}

#[tokio::test(start_paused = true)]
async fn a_barrier_outlasts_a_crash_and_root_can_clear_it() {
    let mut scene = Scene::lazy().await;
    let (staging, ..) = lose_names(&mut scene, Absence::Expiry).await;
    scene.client.leave(Absence::Crash).await;
    scene.client.come_back(Absence::Crash).await;
    assert!(!admits(&scene.client.core(), AFFECTED, Need::Change(staging)).await);
    scene.client.core().gate.clear_losses();
    scene.client.leave(Absence::Crash).await;
    scene.client.come_back(Absence::Crash).await;
    let core = scene.client.core();
    assert!(admits(&core, AFFECTED, Need::Change(staging)).await && syncs(&core, AFFECTED, staging, None).await);
}

#[tokio::test(start_paused = true)]
async fn a_lost_exclusive_lock_stops_its_user_until_the_owner_gives_it_up() {
    for (ending, write) in [("close", true), ("release", true), ("clear", true), ("eviction", true), ("close", false)] {
        let mut scene = Scene::lazy().await;
        let (core, top) = (scene.client.core(), scene.directory);
        let mut opened = Vec::new();
        for text in ["lock", "data"] {
            let (made, handle) =
                core.handles.create(user(AFFECTED), top, name(text), 0o666, read_write()).await.expect("create");
            opened.push((made.inode, handle));
        }
        let [(locked, holding), (data, handle)] = opened[..] else { unreachable!() };
        core.writeback.sync_directory(caller()).await.expect("fsync");
        let wanted = LockRequest { write, ..lock(locked, 7, 0) };
        core.lock(REQUEST, holding, wanted).await.expect("a free range");
        if ending == "eviction" {
            scene.client.cluster.end(scene.client.mount.session).await;
        } else {
            scene.client.leave(Absence::Expiry).await;
            let theirs = scene.other.handles.open(caller(), locked, read_write()).await.expect("open");
            scene.other.lock(REQUEST, theirs, lock(locked, 8, 0)).await.expect("the holder has expired");
        }
        scene.client.come_back(Absence::Expiry).await;
        scene.client.leave(Absence::Crash).await;
        scene.client.come_back(Absence::Crash).await;

        let core = scene.client.core();
        let emptying = Access { user: Some(AFFECTED), need: Need::Emptying(locked, Some(holding)) };
        assert!(is_stale(&core.gate.admit(&emptying).await), "{ending}");
        let later = core.handles.open(user(AFFECTED), data, read_write()).await.expect("open");
        let changes = [Need::Change(top), Need::Emptying(data, None), Need::Data(data, Some(later))];
        for need in changes.clone() {
            assert_eq!(admits(&core, AFFECTED, need.clone()).await, !write, "{ending}: {need:?}");
        }
        assert!(
            admits(&core, AFFECTED, Need::Handle(later)).await && admits(&core, BYSTANDER, Need::Change(top)).await
        );
        if write && ending == "close" {
            let page = slow_write(&core, mapped_write(data, handle), Bytes::from_static(b"a mapped page"));
            page.await.expect("no application waits for the reply");
            assert!(scene.client.has_recovered(b"a mapped page") && scene.client.cluster.contents(data).is_empty());
            sync(&core, later).await.expect_err("the page is lost");
        }
        match ending {
            "close" => core.locks.close_locks(REQUEST, locked, 7).await,
            "clear" => core.gate.clear_losses(),
            _ => core.handles.release(holding),
        }
        for need in changes {
            assert!(admits(&core, AFFECTED, need.clone()).await, "{ending}: {need:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_pages_of_a_file_are_dropped_with_its_lock() {
    let scene = Scene::lazy().await;
    let (Client { cluster, mount, .. }, core) = (&scene.client, scene.client.core());
    let (inode, handle) = scene.put(&core, "mapped", b"old").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    core.lock(REQUEST, handle, lock(inode, 7, 0)).await.expect("a free range");
    cluster.end(mount.session).await;
    until("the client notices", || core.has_lost_its_session()).await;
    let (now, kernel) = (mount.reconnect(&core.remains()).await.filesystem, Arc::new(RecordingKernel::default()));
    now.set_kernel(kernel.clone());
    now.drop_leftovers(now.inherit(&core).await.expect("a session")).await;
    assert!(kernel.pages.lock().contains(&inode));
}
