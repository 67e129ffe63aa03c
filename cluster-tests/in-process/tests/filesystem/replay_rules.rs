//! A replay and a recovery follow the rules of ordinary writes, and only real conflicts make them fail.

use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_proto::inode_flags::InodeFlags;
use tokio::time::sleep;

use super::absence_support::{ABSENCES, Absence, Client, Scene, files};
use super::handover_support::{REQUEST, SECOND, mapped_write};
use crate::memory_cluster::{append, caller, read_write, sync, write};

#[tokio::test(start_paused = true)]
async fn the_leases_of_another_client_are_no_conflict() {
    let mut scene = Scene::lazy().await;
    let (core, other) = (scene.client.core(), scene.other.clone());
    let (inode, handle) = scene.put(&core, "log", b"old").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    write(&core, handle, 0, b"new").await;
    core.handles.release(scene.put(&core, "mine", b"mine").await.1);
    scene.client.leave(Absence::Expiry).await;
    other.handles.open(caller(), inode, read_write()).await.expect("open");
    for number in 0..12 {
        other.handles.release(scene.put(&other, &format!("theirs{number}"), b"theirs").await.1);
    }
    assert!(scene.client.cluster.exclusive_holder(inode).is_some(), "the open has taken the lease");
    scene.client.come_back(Absence::Expiry).await;
    scene.client.core().writeback.sync_directory(caller()).await.expect("nothing is lost");
    let found = scene.files().await;
    assert_eq!((&found["log"][..], &found["mine"][..], found.len()), (&b"new"[..], &b"mine"[..], 14));
}

#[tokio::test(start_paused = true)]
async fn the_data_of_a_file_that_the_client_has_replaced_is_no_loss() {
    let mut scene = Scene::lazy().await;
    let core = scene.client.core();
    let [(_, old), (_, new)] = [scene.put(&core, "file", b"old").await, scene.put(&core, "draft", b"new").await];
    core.writeback.sync_directory(caller()).await.expect("fsync");
    write(&core, old, 0, b"obsolete").await;
    [old, new].into_iter().for_each(|handle| core.handles.release(handle));
    scene.rename("draft", "file").await.expect("rename");
    scene.client.leave(Absence::Expiry).await;
    scene.client.come_back(Absence::Expiry).await;
    scene.client.core().writeback.sync_directory(caller()).await.expect("nothing is lost");
    assert_eq!(scene.files().await, files([("file", b"new")]));
}

#[tokio::test(start_paused = true)]
async fn a_replay_uses_the_write_reserve() {
    let mut scene = Scene::lazy().await;
    let (inode, handle) = scene.put(&scene.client.core(), "file", &[7; 300_000]).await;
    scene.client.cluster.disks_are_full.store(true, Ordering::SeqCst);
    scene.client.leave(Absence::Crash).await;
    scene.client.come_back(Absence::Crash).await;
    sync(&scene.client.core(), handle).await.expect("the data was acknowledged");
    assert_eq!(scene.client.cluster.contents(inode), [7; 300_000]);
}

#[tokio::test(start_paused = true)]
async fn an_append_outlasts_the_append_only_flag_but_no_write_beyond_the_end_does() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let (inode, handle) = scene.put(&core, "log", &[1; 9000]).await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        write(&core, handle, 9000, b"synced").await;
        sync(&core, handle).await.expect("fsync");
        write(&core, handle, 9006, b"buffered").await;
        scene.client.leave(absence).await;
        let flags = InodeFlags { append_only: true, ..InodeFlags::default() };
        scene.other.flags.set_flags(REQUEST, inode, flags).await.expect("chattr");
        scene.client.come_back(absence).await;
        sync(&scene.client.core(), handle).await.expect("the flag allows an append");
        assert_eq!(scene.client.cluster.contents(inode)[9000..], *b"syncedbuffered", "{absence:?}");
        let theirs = scene.other.handles.open(caller(), inode, append()).await.expect("open");
        let far = KernelWrite { offset: 1 << 40, stores_mapping: false, ..mapped_write(inode, theirs) };
        scene
            .other
            .kernel_writes
            .write(caller(), far, Bytes::from_static(b"far"), None)
            .await
            .expect_err("this is no append");
    }
}

#[tokio::test(start_paused = true)]
async fn refused_data_stays_in_the_journal_until_it_is_saved() {
    let mut scene = Scene::lazy().await;
    let (core, recovery) = (scene.client.core(), scene.client.recovery.path().to_owned());
    let (_, handle) = scene.put(&core, "shared", b"old").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    write(&core, handle, 0, b"the only copy").await;
    std::fs::remove_dir(&recovery).and_then(|()| std::fs::write(&recovery, "no directory")).expect("an obstacle");
    scene.client.leave(Absence::Pause).await;
    scene.other.handles.release(scene.put(&scene.other, "shared", b"theirs").await.1);
    scene.client.come_back(Absence::Pause).await;
    sync(&scene.client.core(), handle).await.expect_err("the write is lost");
    scene.client.leave(Absence::Crash).await;
    scene.client.come_back(Absence::Crash).await;
    assert!(!scene.client.has_recovered(b"the only copy"));
    std::fs::remove_file(&recovery).and_then(|()| std::fs::create_dir(&recovery)).expect("a directory");
    sleep(40 * SECOND).await;
    assert!(scene.client.has_recovered(b"the only copy"));
}

#[tokio::test(start_paused = true)]
async fn data_that_waits_to_be_saved_is_limited_like_buffered_data() {
    let scene = Scene::lazy().await;
    let (Client { cluster, recovery, .. }, core) = (&scene.client, scene.client.core());
    std::fs::remove_dir(recovery).and_then(|()| std::fs::write(recovery, "no directory")).expect("an obstacle");
    cluster.refused_puts.store(u32::MAX, Ordering::SeqCst);
    let kept = (core.settings().dirty_limit_bytes >> 20) as u8;
    for number in 0..=kept {
        let (_, handle) = scene.put(&core, &format!("file{number}"), &vec![0x80 + number; 1 << 20]).await;
        sync(&core, handle).await.expect_err("the data is lost");
    }
    std::fs::remove_file(recovery).and_then(|()| std::fs::create_dir(recovery)).expect("a directory");
    sleep(40 * SECOND).await;
    assert_eq!([kept - 1, kept].map(|number| scene.client.has_recovered(&[0x80 + number; 64])), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn overwritten_data_counts_towards_the_memory_limit() {
    let scene = Scene::lazy().await;
    let (core, data) = (scene.client.core(), vec![7; 1 << 20]);
    scene.client.cluster.granted.store(8 << 20, Ordering::SeqCst);
    sleep(3 * SECOND).await;
    let (_, handle) = scene.put(&core, "file", &data).await;
    for _ in 0..64 {
        write(&core, handle, 0, &data).await;
    }
    let journal_bytes = scene.client.journal.metadata().expect("stat").blocks() * 512;
    assert!(journal_bytes < 24 << 20, "the journal takes {journal_bytes} bytes");
}
