//! A lock passes to another client only together with the changes that were made under it.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use cairn_client::filesystem::locks::Locked;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use tokio::time::{sleep, timeout};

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

    /// Checks that the other client's request waits until `remove_obstacle` is called, and then finds the update.
    async fn expect_wait(&self, handle: u64, remove_obstacle: impl FnOnce()) {
        let wanted = lock(self.locked.0, 8, 0);
        let mut waiting = Box::pin(self.scene.other.lock_waiting(REQUEST, handle, wanted, std::future::pending()));
        let before = self.scene.client.cluster.requests();
        assert!(timeout(20 * SECOND, &mut waiting).await.is_err(), "the lock has overtaken its changes");
        let requests = self.scene.client.cluster.requests() - before;
        assert!(requests < 600, "the wait has cost {requests} requests");
        remove_obstacle();
        assert_eq!(waiting.await, Ok(Locked::Granted));
        assert!(self.stored() == UPDATE);
        sync(&self.scene.client.core(), self.data.1).await.expect("nothing is lost");
    }
}

/// It is too large to be stored without a chunk server.
static UPDATE: [u8; 100_000] = [7; 100_000];

#[tokio::test(start_paused = true)]
async fn changes_that_cannot_be_stored_keep_only_the_lock_from_other_clients() {
    for (is_local, is_full) in [(true, true), (true, false), (false, true), (false, false)] {
        let counter = Counter::start(is_local).await;
        let (Scene { client, other, .. }, inode) = (&counter.scene, counter.locked.0);
        client.cluster.reserve_is_gone.store(is_full, Ordering::SeqCst);
        let silence = (!is_full).then(|| client.cluster.block_writes.try_lock().expect("no put"));
        counter.update(&UPDATE).await;
        timeout(SECOND, other.reader.attributes(REQUEST, inode)).await.expect("no wait").expect("stat");
        assert_eq!(read(other, open(other, inode).await).await, b"-");
        let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
        assert_eq!(other.lock(REQUEST, theirs, lock(inode, 8, 0)).await, Err(FsError::Locked.into()));
        // The client's own applications still share the lock, although it is wanted now.
        let core = client.core();
        core.lock(REQUEST, counter.locked.1, lock(inode, 7, 0)).await.expect("a free range");
        timeout(2 * SECOND, core.locks.close_locks(REQUEST, inode, 7)).await.expect("no wait");
        let repair = || {
            client.cluster.reserve_is_gone.store(false, Ordering::SeqCst);
            drop(silence);
        };
        counter.expect_wait(theirs, repair).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_client_that_retains_a_lock_overtakes_a_waiter_only_if_its_changes_cannot_be_stored() {
    for is_full in [false, true] {
        let counter = Counter::start(false).await;
        let (Scene { client, other, .. }, (inode, handle)) = (&counter.scene, counter.locked);
        let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
        client.cluster.reserve_is_gone.store(is_full, Ordering::SeqCst);
        let silence = (!is_full).then(|| client.cluster.block_writes.try_lock().expect("no put"));
        counter.update(&UPDATE).await;
        let (core, overtaken) = (client.core(), Cell::new(0));
        let waits = async {
            let locked = other.lock_waiting(REQUEST, theirs, lock(inode, 8, 0), std::future::pending()).await;
            assert_eq!(locked, Ok(Locked::Granted));
            assert!(counter.stored() == UPDATE);
            assert_eq!(overtaken.get(), if is_full { 3 } else { 0 });
            other.locks.close_locks(REQUEST, inode, 8).await;
        };
        let locks_again = async {
            sleep(SECOND / 4).await;
            for _ in 0..3 {
                let locked = core.lock_waiting(REQUEST, handle, lock(inode, 7, 0), std::future::pending()).await;
                assert_eq!(locked, Ok(Locked::Granted));
                overtaken.set(overtaken.get() + 1);
                core.locks.close_locks(REQUEST, inode, 7).await;
            }
        };
        let repairs = async {
            sleep(if is_full { 8 * SECOND } else { SECOND / 2 }).await;
            client.cluster.reserve_is_gone.store(false, Ordering::SeqCst);
            drop(silence);
        };
        tokio::join!(Box::pin(waits), Box::pin(locks_again), repairs);
    }
}

#[tokio::test(start_paused = true)]
async fn the_lease_keeps_the_lock_if_the_cluster_refuses_to_retain_a_file() {
    let counter = Counter::start(true).await;
    let (Scene { client, other, .. }, inode) = (&counter.scene, counter.locked.0);
    client.cluster.refuses_retention.store(true, Ordering::SeqCst);
    client.cluster.reserve_is_gone.store(true, Ordering::SeqCst);
    counter.update(&UPDATE).await;
    let mut opening = Box::pin(other.handles.open(caller(), inode, read_write()));
    assert!(timeout(20 * SECOND, &mut opening).await.is_err(), "nothing keeps the lock");
    client.cluster.reserve_is_gone.store(false, Ordering::SeqCst);
    other.lock(REQUEST, opening.await.expect("open"), lock(inode, 8, 0)).await.expect("a free lock");
    assert!(counter.stored() == UPDATE);
}

#[tokio::test(start_paused = true)]
async fn a_lock_carries_the_changes_of_its_own_file_that_a_recall_could_not_store() {
    for (is_local, unlocks_first) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut counter = Counter::start(is_local).await;
        counter.data = counter.locked;
        let (Scene { client, other, .. }, (inode, handle)) = (&counter.scene, counter.locked);
        let core = client.core();
        // The other client's lock has delayed the next request for the lease.
        sleep(2 * SECOND).await;
        core.lock(REQUEST, handle, lock(inode, 7, 0)).await.expect("a free range");
        client.cluster.reserve_is_gone.store(true, Ordering::SeqCst);
        write(&core, handle, 0, &UPDATE).await;
        if !unlocks_first {
            other.reader.attributes(REQUEST, inode).await.expect("stat");
        }
        core.locks.close_locks(REQUEST, inode, 7).await;
        let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
        counter.expect_wait(theirs, || client.cluster.reserve_is_gone.store(false, Ordering::SeqCst)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_carries_data_that_has_outlasted_the_lease_on_another_file() {
    let counter = Counter::start(true).await;
    let Scene { client, other, .. } = &counter.scene;
    client.cluster.reserve_is_gone.store(true, Ordering::SeqCst);
    counter.update(&UPDATE).await;
    other.reader.attributes(REQUEST, counter.data.0).await.expect("stat");
    let theirs = other.handles.open(caller(), counter.locked.0, read_write()).await.expect("open");
    counter.expect_wait(theirs, || client.cluster.reserve_is_gone.store(false, Ordering::SeqCst)).await;
}

#[tokio::test(start_paused = true)]
async fn a_recall_retains_the_lock_only_if_the_flush_is_slow_and_a_request_waits_unless_it_is_stuck() {
    for (put_ms, is_retained, is_granted) in
        [(150, false, true), (250, true, true), (4500, true, true), (9000, true, false)]
    {
        let counter = Counter::start(true).await;
        let (Scene { client, other, .. }, inode) = (&counter.scene, counter.locked.0);
        client.cluster.put_ms.store(put_ms, Ordering::SeqCst);
        counter.update(&UPDATE).await;
        other.reader.attributes(REQUEST, inode).await.expect("stat");
        assert_eq!(client.cluster.held_locks(inode), usize::from(is_retained), "{put_ms} ms");
        let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
        let granted = other.lock(REQUEST, theirs, lock(inode, 8, 0)).await;
        assert_eq!((granted.is_ok(), counter.stored() == UPDATE), (is_granted, is_granted), "{put_ms} ms");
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
async fn the_lock_passes_on_and_the_loss_is_reported_if_the_changes_are_refused_for_good() {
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
