//! Appends conflict with no other write, so they survive the absence of their client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::locks::Locked;
use cairn_proto::ids::InodeId;
use tokio::time::timeout;

use super::absence_support::{ABSENCES, Absence, Scene, files, sparse_copy};
use super::handover_support::{REQUEST, lock, open};
use crate::memory_cluster::{append, caller, sync, write};

async fn append_to(core: &Arc<Filesystem>, inode: InodeId, lines: &[&[u8]]) -> u64 {
    let handle = core.handles.open(caller(), inode, append()).await.expect("open");
    for line in lines {
        write(core, handle, 0, line).await;
    }
    handle
}

async fn stored_file(scene: &Scene, text: &str) -> (InodeId, u64) {
    let core = scene.client.core();
    let made = scene.put(&core, text, b"0 ").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    made
}

#[tokio::test(start_paused = true)]
async fn appends_follow_those_of_another_client_whole_and_in_order() {
    for (absence, line) in ABSENCES.into_iter().flat_map(|it| [(it, vec![b'a'; 2]), (it, vec![b'a'; 5 << 20])]) {
        let mut scene = Scene::lazy().await;
        let (core, (log, _)) = (scene.client.core(), stored_file(&scene, "log").await);
        let handle = append_to(&core, log, &[b"synced "]).await;
        sync(&core, handle).await.expect("fsync");
        append_to(&core, log, &[b"1 ", &line, b"3 "]).await;
        scene.client.leave(absence).await;
        append_to(&scene.other, log, &[b"theirs "]).await;
        scene.client.come_back(absence).await;
        let now = scene.client.core();
        write(&now, handle, 0, b"4").await;
        now.writeback.sync_directory(caller()).await.expect("nothing is lost");
        let expected = [&b"0 synced theirs 1 "[..], &line, b"3 4"].concat();
        let found = &scene.files().await["log"];
        assert!(
            *found == expected,
            "{absence:?}: {} bytes, {}",
            found.len(),
            found[..found.len().min(30)].escape_ascii()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn appends_are_stored_once_however_often_their_successors_die() {
    let mut scene = Scene::lazy().await;
    let (core, (log, _)) = (scene.client.core(), stored_file(&scene, "log").await);
    append_to(&core, log, &[b"1 ", b"2 "]).await;
    scene.client.leave(Absence::Crash).await;
    sync(&scene.other, append_to(&scene.other, log, &[b"theirs "]).await).await.expect("fsync");
    scene.client.cluster.latency_ms.store(2, Ordering::SeqCst);
    for lifetime in (1..).map(Duration::from_millis) {
        if timeout(lifetime, scene.client.recover()).await.is_ok() {
            break;
        }
        scene.client.mount.kill();
        scene.client.journal = sparse_copy(&scene.client.journal);
    }
    assert_eq!(scene.files().await, files([("log", b"0 theirs 1 2 ")]));
}

#[tokio::test(start_paused = true)]
async fn appends_under_a_lock_are_saved_only_if_the_lock_is_lost() {
    for (absence, is_taken) in ABSENCES.into_iter().flat_map(|absence| [(absence, true), (absence, false)]) {
        let mut scene = Scene::lazy().await;
        let ((log, _), (mutex, locking)) = (stored_file(&scene, "log").await, stored_file(&scene, "mutex").await);
        let (core, other) = (scene.client.core(), scene.other.clone());
        core.lock(REQUEST, locking, lock(mutex, 7, 0)).await.expect("a free range");
        append_to(&core, log, &[b"under the lock "]).await;
        scene.client.leave(absence).await;
        if is_taken {
            let locked =
                other.lock_waiting(REQUEST, open(&other, mutex).await, lock(mutex, 8, 0), std::future::pending());
            assert_eq!(locked.await, Ok(Locked::Granted));
        }
        append_to(&other, log, &[b"theirs "]).await;
        scene.client.come_back(absence).await;
        let expected: &[u8] = if is_taken { b"0 theirs " } else { b"0 theirs under the lock " };
        assert_eq!(scene.files().await["log"], expected, "{absence:?}");
        assert_eq!(scene.client.has_recovered(b"under the lock"), is_taken, "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_append_after_another_write_conflicts_with_that_write() {
    let mut scene = Scene::lazy().await;
    let (core, (log, handle)) = (scene.client.core(), stored_file(&scene, "log").await);
    write(&core, handle, 0, b"a header ").await;
    append_to(&core, log, &[b"a line "]).await;
    scene.client.leave(Absence::Expiry).await;
    append_to(&scene.other, log, &[b"theirs "]).await;
    scene.client.come_back(Absence::Expiry).await;
    assert!(scene.client.has_recovered(b"a header a line "));
    assert_eq!(scene.files().await, files([("log", b"0 theirs ")]));
}
