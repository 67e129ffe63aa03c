//! No name is stored before the data of the files that its client has closed before it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NewNode;
use tokio::time::{sleep, timeout};

use super::absence_support::{ABSENCES, Absence, Scene, files};
use super::handover_support::{REQUEST, SECOND};
use crate::memory_cluster::{caller, look_up, name, own_directory, read_write, until, write};

const LARGE: &[u8] = &[7; 100_000];

fn as_user(uid: u32) -> Caller {
    Caller { uid, ..caller() }
}

/// Creates a file, writes it and closes it, as the kernel does.
async fn produce(core: &Arc<Filesystem>, caller: Caller, place: (InodeId, &str), data: &[u8]) -> InodeId {
    let (made, handle) =
        core.handles.create(caller, place.0, name(place.1), 0o644, read_write()).await.expect("create");
    write(core, handle, 0, data).await;
    core.writeback.flush(REQUEST, &core.handles.handle(handle).expect("a handle")).await.expect("close");
    core.handles.release(handle);
    made.inode
}

async fn mark(core: &Filesystem, caller: Caller, directory: InodeId, text: &str) -> InodeId {
    core.names.make_node(caller, directory, name(text), NewNode::Fifo, 0o644).await.expect("mknod").inode
}

#[tokio::test(start_paused = true)]
async fn a_marker_that_another_client_sees_has_its_data() {
    for (is_delegated, data) in [(true, LARGE), (true, &b"small"[..]), (false, LARGE), (false, &b"small"[..])] {
        let scene = Scene::lazy().await;
        let (core, cluster) = (scene.client.core(), &scene.client.cluster);
        let output = own_directory(&core, "output", 0o755).await;
        let file = produce(&core, caller(), (output, "part"), data).await;
        let (directory, before) = (if is_delegated { scene.directory } else { InodeId::ROOT }, cluster.calls());
        mark(&core, caller(), directory, "DONE").await;
        assert_eq!(cluster.calls() == before, is_delegated, "a buffered call does not wait");
        assert!(look_up(&scene.other, directory, "DONE").await.is_some());
        assert!(cluster.contents(file) == data, "{is_delegated}, {} bytes", data.len());
    }
}

#[tokio::test(start_paused = true)]
async fn the_files_of_a_burst_share_their_batches_with_their_names() {
    let scene = Scene::lazy().await;
    let (core, cluster) = (scene.client.core(), &scene.client.cluster);
    let before = cluster.raft_entries();
    for number in 0..100 {
        produce(&core, caller(), (scene.directory, &number.to_string()), &[number; 10_000]).await;
    }
    assert!(look_up(&scene.other, scene.directory, "99").await.is_some());
    assert!(cluster.raft_entries() - before <= 6, "{} entries", cluster.raft_entries() - before);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_cannot_be_stored_delays_only_the_later_names_of_its_user() {
    let scene = Scene::start(SECOND).await;
    let (core, cluster) = (scene.client.core(), scene.client.cluster.clone());
    let [own, theirs] = [own_directory(&core, "own", 0o777).await, own_directory(&core, "theirs", 0o777).await];
    let dead_pool = cluster.block_writes.lock().await;
    let file = produce(&core, as_user(1000), (own, "part"), LARGE).await;
    let marker = mark(&core, as_user(1000), own, "DONE").await;
    let unrelated = mark(&core, as_user(1001), theirs, "later").await;

    sleep(4 * SECOND).await;
    assert_eq!(cluster.find(unrelated), None, "a slow upload keeps the order of all users");
    assert_eq!(look_up(&scene.other, theirs, "later").await, Some(unrelated), "the recall finishes");
    mark(&core, as_user(1001), InodeId::ROOT, "unbuffered").await;
    let mut waiting = Box::pin(mark(&core, as_user(1000), InodeId::ROOT, "SECOND"));
    assert!(timeout(20 * SECOND, &mut waiting).await.is_err());
    assert_eq!(cluster.find(marker), None);

    drop(dead_pool);
    waiting.await;
    assert!(cluster.find(marker).is_some() && cluster.contents(file) == LARGE);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_lacks_space_refuses_the_names_of_its_user_until_it_is_removed() {
    let scene = Scene::start(SECOND).await;
    let (core, cluster) = (scene.client.core(), &scene.client.cluster);
    cluster.reserve_is_gone.store(true, Ordering::SeqCst);
    produce(&core, caller(), (scene.directory, "part"), LARGE).await;
    let refused = core.names.make_node(caller(), InodeId::ROOT, name("DONE"), NewNode::Fifo, 0o644).await;
    assert_eq!(refused, Err(FsError::NoSpace.into()));
    core.names.unlink(caller(), scene.directory, name("part")).await.expect("unlink");
    mark(&core, caller(), InodeId::ROOT, "FAILED").await;
}

#[tokio::test(start_paused = true)]
async fn a_successor_stores_a_marker_only_with_its_data() {
    let mut scene = Scene::lazy().await;
    let (core, cluster) = (scene.client.core(), scene.client.cluster.clone());
    let file = produce(&core, caller(), (scene.directory, "part"), LARGE).await;
    let marker = mark(&core, caller(), scene.directory, "DONE").await;
    scene.client.leave(Absence::Crash).await;
    let dead_pool = cluster.block_writes.lock().await;
    let mut recovering = Box::pin(scene.client.recover());
    assert!(timeout(5 * SECOND, &mut recovering).await.is_err());
    assert_eq!(cluster.find(marker), None);
    drop(dead_pool);
    recovering.await;
    assert!(cluster.find(marker).is_some() && cluster.contents(file) == LARGE);
}

#[tokio::test(start_paused = true)]
async fn the_names_that_follow_a_lost_file_are_lost_with_it() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let (core, directory) = (scene.client.core(), scene.directory);
        produce(&core, caller(), (directory, "result"), b"old").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        produce(&core, caller(), (directory, "before"), b"kept").await;
        produce(&core, caller(), (directory, "result"), b"the lost result").await;
        produce(&core, caller(), (directory, "DONE"), b"the lost marker").await;
        scene.client.leave(absence).await;
        produce(&scene.other, caller(), (directory, "result"), b"theirs").await;
        scene.client.come_back(absence).await;
        assert!(scene.client.has_recovered(b"the lost result") && scene.client.has_recovered(b"the lost marker"));
        assert_eq!(scene.files().await, files([("before", b"kept"), ("result", b"theirs")]), "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_the_servers_refuse_takes_its_marker_with_it() {
    let mut scene = Scene::lazy().await;
    let (core, cluster) = (scene.client.core(), scene.client.cluster.clone());
    cluster.refused_puts.store(u32::MAX, Ordering::SeqCst);
    produce(&core, caller(), (scene.directory, "part"), LARGE).await;
    mark(&core, caller(), scene.directory, "DONE").await;
    core.writeback.sync_directory(caller()).await.expect_err("the file is refused");
    scene.client.come_back(Absence::Expiry).await;
    assert_eq!(scene.files().await, files([("part", b"")]));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_has_stored_its_changes_gives_up_its_exclusive_leases() {
    let scene = Scene::start(SECOND).await;
    let (core, cluster) = (scene.client.core(), &scene.client.cluster);
    for number in 0..6 {
        mark(&core, caller(), scene.directory, &number.to_string()).await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        sleep(SECOND * 9 / 10).await;
        assert!(cluster.exclusive_holder(scene.directory).is_some(), "the delegation is in use");
    }
    let file = produce(&core, caller(), (scene.directory, "last"), LARGE).await;
    until("the file is stored", || cluster.find(file).is_some_and(|found| found.size > 0)).await;
    sleep(2 * SECOND).await;
    assert_eq!([scene.directory, file].map(|inode| cluster.exclusive_holder(inode)), [None; 2]);
}
