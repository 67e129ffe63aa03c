//! A file that is opened with O_TRUNC, written and closed is old or new, and never empty.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, TimeChange};
use tokio::time::{sleep, timeout};

use super::absence_support::{ABSENCES, Scene, files};
use super::handover_support::{REQUEST, SECOND, open};
use crate::memory_cluster::{caller, read, read_only, read_whole, read_write, sync, write};

/// Does what a shell does for `> FILE` before the command writes.
async fn open_truncating(core: &Arc<Filesystem>, inode: InodeId) -> u64 {
    let handle = core.handles.open(caller(), inode, read_write()).await.expect("open");
    let changes = AttributeChanges { size: Some(0), mtime: Some(TimeChange::Now), ..Default::default() };
    assert_eq!(core.updates.set_by_name(caller(), inode, changes).await.expect("truncate").size, 0);
    core.writeback.flush(REQUEST, &core.handles.handle(handle).expect("a handle")).await.expect("close");
    handle
}

async fn stored_config(scene: &Scene, data: &[u8]) -> InodeId {
    let core = scene.client.core();
    let (inode, handle) = scene.put(&core, "config", data).await;
    core.handles.release(handle);
    core.writeback.sync_directory(caller()).await.expect("fsync");
    inode
}

#[tokio::test(start_paused = true)]
async fn the_truncation_is_seen_at_once_and_stored_with_the_data() {
    for (old, new) in [(10, 3), (3, 10), (100_000, 3), (3, 100_000), (9 << 20, 6 << 20)] {
        let scene = Scene::start(SECOND).await;
        let (core, cluster) = (scene.client.core(), &scene.client.cluster);
        let inode = stored_config(&scene, &vec![1; old]).await;
        sleep(3 * SECOND).await;
        let (version, handle) = (cluster.attributes(inode).data_version, open_truncating(&core, inode).await);
        assert_eq!(read(&core, handle).await, b"");
        write(&core, handle, 1, &vec![2; new - 1]).await;
        let expected = [vec![0], vec![2; new - 1]].concat();
        assert!(read_whole(&core, handle).await == expected, "a hole does not show the old bytes");
        let shown = core.reader.attributes(REQUEST, inode).await.expect("stat");
        core.handles.release(handle);
        sleep(2 * SECOND).await;
        let stored = cluster.attributes(inode);
        assert_eq!((stored.data_version.0, stored.mtime, stored.ctime), (version.0 + 1, shown.mtime, shown.ctime));
        assert!(cluster.contents(inode) == expected && read_whole(&core, open(&core, inode).await).await == expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rewrite_without_a_space_reservation_is_buffered_if_it_is_small_or_gets_one_in_time() {
    for (new, lack, is_buffered) in [(100, 9, true), (100_000, 0, true), (100_000, 9, false)] {
        let scene = Scene::lazy().await;
        let (core, cluster) = (scene.client.core(), &scene.client.cluster);
        let inode = stored_config(&scene, b"old").await;
        cluster.granted.store(0, Ordering::SeqCst);
        sleep(3 * SECOND).await;
        let handle = open_truncating(&core, inode).await;
        let grant = async {
            sleep(lack * SECOND + SECOND / 4).await;
            cluster.granted.store(u64::MAX, Ordering::SeqCst);
        };
        let data = vec![2; new];
        tokio::join!(write(&core, handle, 0, &data), grant);
        assert_eq!(cluster.contents(inode) == b"old", is_buffered, "{new} bytes, {lack} s");
        sync(&core, handle).await.expect("fsync");
        assert!(cluster.contents(inode) == data);
    }
}

#[tokio::test(start_paused = true)]
async fn an_absent_client_leaves_the_old_contents_and_brings_the_new_ones() {
    for (absence, new) in ABSENCES.into_iter().flat_map(|absence| [(absence, &b"new"[..]), (absence, b"")]) {
        let mut scene = Scene::lazy().await;
        let (core, inode) = (scene.client.core(), stored_config(&scene, b"the old one").await);
        let handle = open_truncating(&core, inode).await;
        write(&core, handle, 0, new).await;
        core.handles.release(handle);
        scene.client.leave(absence).await;
        assert_eq!(scene.files().await, files([("config", b"the old one")]), "{absence:?}");
        scene.client.come_back(absence).await;
        assert_eq!(scene.files().await, files([("config", new)]), "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_waits_for_the_close_but_not_for_longer_than_the_buffer() {
    for is_closed in [true, false] {
        let scene = Scene::start(SECOND).await;
        let (core, inode) = (scene.client.core(), stored_config(&scene, b"old").await);
        let handle = open_truncating(&core, inode).await;
        let mut reading = Box::pin(scene.other.reader.attributes(REQUEST, inode));
        assert!(timeout(SECOND * 9 / 10, &mut reading).await.is_err());
        if is_closed {
            write(&core, handle, 0, b"newer").await;
            core.handles.release(handle);
        }
        let seen = timeout(SECOND / 2, reading).await.expect("no further wait").expect("stat");
        assert_eq!(seen.size, if is_closed { 5 } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn an_fsync_stores_the_truncation() {
    let scene = Scene::lazy().await;
    let (core, inode) = (scene.client.core(), stored_config(&scene, &[1; 100_000]).await);
    let handle = open_truncating(&core, inode).await;
    sync(&core, handle).await.expect("fsync");
    assert_eq!(scene.client.cluster.contents(inode), b"");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_polls_the_file_never_finds_it_empty() {
    let scene = Scene::start(SECOND).await;
    let (core, inode) = (scene.client.core(), stored_config(&scene, &[0]).await);
    scene.client.cluster.jitter_ms.store(3, Ordering::SeqCst);
    let (theirs, mut newest) = (scene.other.handles.open(caller(), inode, read_only()).await.expect("open"), 0);
    let rewriting = async {
        for version in 1..=100 {
            let handle = open_truncating(&core, inode).await;
            sleep(SECOND / 200).await;
            write(&core, handle, 0, &[version]).await;
            core.handles.release(handle);
        }
    };
    let polling = async {
        while newest < 100 {
            let seen = read(&scene.other, theirs).await;
            assert!(seen.len() == 1 && seen[0] >= newest, "{seen:?} after {newest}");
            newest = seen[0];
            sleep(SECOND / 1000).await;
        }
    };
    tokio::join!(rewriting, polling);
}
