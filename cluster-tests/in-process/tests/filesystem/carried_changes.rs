//! A lock passes to another client only together with the changes that were made under it.

use std::sync::atomic::Ordering;

use cairn_client::filesystem::locks::Locked;
use cairn_proto::ids::InodeId;
use tokio::time::sleep;

use super::absence_support::{Absence, Scene};
use super::handover_support::{REQUEST, SECOND, lock, open};
use crate::memory_cluster::{caller, read, read_write, sync, write};

/// A counter, and a separate file whose lock protects it.
struct Counter {
    scene: Scene,
    locked: (InodeId, u64),
    data: (InodeId, u64),
}

impl Counter {
    /// With `is_local`, the client grants the lock under its lease. Otherwise the cluster grants it, because
    /// the other client has locked another range.
    async fn start(is_local: bool) -> Self {
        let scene = Scene::lazy().await;
        let core = scene.client.core();
        let (locked, data) = (scene.put(&core, "lock", b"-").await, scene.put(&core, "counter", b"old").await);
        core.writeback.sync_directory(caller()).await.expect("fsync");
        if !is_local {
            let theirs = scene.other.handles.open(caller(), locked.0, read_write()).await.expect("open");
            scene.other.lock(REQUEST, theirs, lock(locked.0, 9, 100)).await.expect("a free range");
            scene.client.core().reader.attributes(REQUEST, locked.0).await.expect("stat");
        }
        Self { scene, locked, data }
    }

    async fn update(&self, data: &[u8]) {
        let (core, (inode, handle)) = (self.scene.client.core(), self.locked);
        core.lock(REQUEST, handle, lock(inode, 7, 0)).await.expect("a free range");
        write(&core, self.data.1, 0, data).await;
        core.locks.close_locks(REQUEST, inode, 7).await;
    }

    fn stored(&self) -> Vec<u8> {
        self.scene.client.cluster.contents(self.data.0)
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_does_not_wait_gets_the_lock_after_the_changes_are_stored() {
    for is_local in [true, false] {
        let counter = Counter::start(is_local).await;
        let (other, inode) = (&counter.scene.other, counter.locked.0);
        counter.update(b"new").await;
        assert_eq!(counter.stored(), b"old", "the unlock stores nothing");
        let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
        other.lock(REQUEST, theirs, lock(inode, 8, 0)).await.expect("no application holds the lock");
        assert_eq!(counter.stored(), b"new", "local: {is_local}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_nobody_else_wants_costs_no_further_request() {
    for (is_local, requests) in [(true, 0), (false, 40)] {
        let counter = Counter::start(is_local).await;
        let cluster = &counter.scene.client.cluster;
        counter.update(b"new").await;
        let before = cluster.lock_changes();
        for _ in 0..20 {
            counter.update(b"new").await;
            sleep(SECOND / 10).await;
        }
        assert_eq!((cluster.lock_changes() - before, &counter.stored()[..]), (requests, &b"old"[..]));
        counter.scene.client.core().writeback.sync_directory(caller()).await.expect("fsync");
        sleep(SECOND).await;
        assert_eq!(cluster.held_locks(counter.locked.0), usize::from(!is_local), "the lock is not retained any longer");
    }
}

#[tokio::test(start_paused = true)]
async fn the_lock_passes_on_and_the_loss_is_reported_if_the_changes_cannot_be_stored() {
    let counter = Counter::start(false).await;
    let (Scene { client, other, .. }, inode) = (&counter.scene, counter.locked.0);
    counter.update(&[7; 100_000]).await;
    client.cluster.refused_puts.store(u32::MAX, Ordering::SeqCst);
    let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
    other.lock(REQUEST, theirs, lock(inode, 8, 0)).await.expect("no application holds the lock");
    sync(&client.core(), counter.data.1).await.expect_err("the update is lost");
    assert!(client.has_recovered(&[7; 100_000]) && counter.stored() == b"old");
}

#[tokio::test(start_paused = true)]
async fn an_update_under_a_lock_that_was_taken_away_conflicts_with_a_read() {
    for (is_local, is_read) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut counter = Counter::start(is_local).await;
        let (other, inode) = (counter.scene.other.clone(), counter.locked.0);
        counter.update(b"new").await;
        counter.scene.client.leave(Absence::Pause).await;
        let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
        let granted = other.lock_waiting(REQUEST, theirs, lock(inode, 8, 0), std::future::pending()).await;
        assert_eq!(granted, Ok(Locked::Granted));
        if is_read {
            assert_eq!(read(&other, open(&other, counter.data.0).await).await, b"old");
        }
        counter.scene.client.come_back(Absence::Expiry).await;
        let is_lost = sync(&counter.scene.client.core(), counter.data.1).await.is_err();
        assert_eq!((is_lost, counter.stored() == b"old"), (is_read, is_read), "local: {is_local}");
    }
}
