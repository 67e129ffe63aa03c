//! Small files whose create, contents and release share one batch.

use std::sync::atomic::Ordering;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, TimeChange};
use tokio::time::sleep;

use super::absence_support::{ABSENCES, Absence, Scene, files, sparse_copy};
use super::handover_support::{REQUEST, SECOND, lock, open};
use crate::memory_cluster::{caller, chmod, name, read, sync};

impl Scene {
    async fn closed(&self, text: &str, data: &[u8]) -> InodeId {
        let (inode, handle) = self.put(&self.client.core(), text, data).await;
        self.client.core().handles.release(handle);
        inode
    }

    /// Makes the client send its log, without flushing any open file.
    async fn send_log(&self) {
        let core = self.client.core();
        sync(&core, self.put(&core, ".sender", b"").await.1).await.expect("fsync");
    }

    async fn overwrite(&self, text: &str) {
        let (_, handle) = self.put(&self.other, text, b"theirs").await;
        sync(&self.other, handle).await.expect("fsync");
        self.other.handles.release(handle);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_small_closed_file_is_released_with_its_create() {
    let scene = Scene::lazy().await;
    let (core, cluster) = (scene.client.core(), &scene.client.cluster);
    let (small, large) = (scene.closed("small", &[1; 4096]).await, scene.closed("large", &[2; 4097]).await);
    let (empty, open) = (scene.closed("empty", b"").await, scene.put(&core, "open", b"unfinished").await.0);
    let before = cluster.raft_entries();
    scene.send_log().await;
    let state = |file| (cluster.attributes(file).size, cluster.exclusive_holder(file).is_some());
    assert_eq!([small, empty, large, open].map(state), [(4096, false), (0, true), (4097, true), (0, true)]);
    assert_eq!(cluster.raft_entries() - before, 1);
}

#[tokio::test(start_paused = true)]
async fn the_cluster_stores_the_attributes_that_applications_have_seen() {
    let (old, nothing) = (Some(TimeChange::At(Timestamp { seconds: 7, nanos: 8 })), AttributeChanges::default());
    let owner = AttributeChanges { uid: Some(5), mode: Some(0o4755), ..nothing };
    for changes in [nothing, owner, AttributeChanges { atime: old, mtime: old, ..nothing }] {
        for data in [&b""[..], b"data"] {
            let scene = Scene::lazy().await;
            let (core, cluster, file) = (scene.client.core(), &scene.client.cluster, scene.closed("a", data).await);
            let mut seen = core.updates.set_attributes(caller(), file, changes).await.expect("setattr");
            let queries = cluster.queries();
            scene.send_log().await;
            seen.data_version.0 += u64::from(!data.is_empty());
            assert_eq!([cluster.attributes(file), core.cache.try_attributes(file).expect("a lease")], [seen; 2]);
            assert_eq!((read(&core, open(&core, file).await).await, cluster.queries()), (data.to_vec(), queries));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_takes_contents_in_groups_and_up_to_three_batches() {
    let scene = Scene::lazy().await;
    let (core, cluster, mut made) = (scene.client.core(), &scene.client.cluster, Vec::new());
    let held_back = cluster.batches.lock().await;
    for number in 1..=500 {
        made.push(scene.closed(&number.to_string(), &[7; 4096]).await);
        assert_eq!(core.delegations.unsent_operations() > number, number > 48);
    }
    assert_eq!(core.dirty_bytes(), (500 - 3 * 128) * 4096);
    drop(held_back);
    core.writeback.sync_directory(caller()).await.expect("fsync");
    assert!(made.iter().all(|file| cluster.contents(*file) == [7; 4096]));
}

#[tokio::test(start_paused = true)]
async fn a_locked_file_keeps_its_lease() {
    let scene = Scene::lazy().await;
    let (core, file) = (scene.client.core(), scene.closed("file", b"data").await);
    core.lock(REQUEST, open(&core, file).await, lock(file, 1, 0)).await.expect("a lock");
    scene.send_log().await;
    let theirs = open(&scene.other, file).await;
    scene.other.lock(REQUEST, theirs, lock(file, 2, 0)).await.expect_err("the file is locked");
}

#[tokio::test(start_paused = true)]
async fn logged_contents_are_stored_or_saved_as_their_create_is() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let made = [scene.closed("first", b"before").await, scene.closed("taken", b"the only copy").await];
        for file in made {
            core.names.link(caller(), file, scene.directory, name(&file.to_string())).await.expect("link");
        }
        scene.client.leave(absence).await;
        scene.overwrite("taken").await;
        scene.client.come_back(absence).await;
        scene.client.core().writeback.sync_directory(caller()).await.expect_err("a file is lost");
        assert_eq!(scene.files().await, files([("first", b"before"), ("taken", b"theirs")]), "{absence:?}");
        assert!(scene.client.has_recovered(b"the only copy"), "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn contents_are_not_written_again_if_the_client_dies_before_the_response() {
    for has_conflict in [false, true] {
        let mut scene = Scene::lazy().await;
        let cluster = scene.client.cluster.clone();
        let first = scene.closed("first", b"mine").await;
        for number in 1..=48 {
            scene.closed(&number.to_string(), b"mine").await;
        }
        scene.client.leave(Absence::Crash).await;
        scene.overwrite(if has_conflict { "1" } else { "unused" }).await;
        let held_back = cluster.batches.lock().await;
        tokio::time::timeout(4 * SECOND, scene.client.recover()).await.expect_err("the batch is held back");
        scene.client.mount.kill();
        scene.client.journal = sparse_copy(&scene.client.journal);
        drop(held_back);
        sleep(12 * SECOND).await;
        assert_eq!(cluster.contents(first), b"mine");
        scene.overwrite("first").await;
        scene.client.recover().await;
        assert_eq!(scene.client.core().writeback.sync_directory(caller()).await.is_err(), has_conflict);
        assert_eq!(cluster.contents(first), b"theirs");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rename_fails_if_only_the_attributes_of_its_file_can_be_stored() {
    let scene = Scene::start(SECOND).await;
    scene.client.cluster.failing_puts.store(u32::MAX, Ordering::SeqCst);
    let file = scene.closed("draft", &[7; 8192]).await;
    sleep(3 * SECOND / 2).await;
    chmod(&scene.client.core(), file, 0o666).await;
    scene.rename("draft", "file").await.expect_err("the data is not stored");
}
