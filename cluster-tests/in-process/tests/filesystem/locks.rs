//! Locks in the core: what is sent, what is given back, and what a late answer does not change.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, Mount, caller, create, mount_with, read_only, until};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::locks::Locked;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};

const PROCESS: u64 = 11;

fn lock(inode: InodeId, owner: LockOwner, start: u64, end: u64) -> LockRequest {
    LockRequest { inode, owner, range: LockRange { start, end }, write: true, pid: 1 }
}

fn process(id: u64) -> LockOwner {
    LockOwner { kind: LockKind::Posix, id }
}

fn request() -> RequestId {
    RequestId::random()
}

/// The mounts grant no locks themselves.
async fn two_mounts() -> (Arc<MemoryCluster>, Mount, Mount, InodeId, u64) {
    let cluster = MemoryCluster::start().await;
    let (one, two) = (mount_with(&cluster, false).await, mount_with(&cluster, false).await);
    let (inode, handle) = create(&one.filesystem, "f").await;
    (cluster, one, two, inode, handle)
}

async fn take(filesystem: &Arc<Filesystem>, handle: u64, lock: LockRequest) {
    filesystem.lock(request(), handle, lock).await.expect("nobody else has it");
}

#[tokio::test(start_paused = true)]
async fn what_is_not_held_costs_nothing() {
    let (cluster, one, _, inode, handle) = two_mounts().await;
    let filesystem = &one.filesystem;
    filesystem.locks.close_locks(request(), inode, PROCESS).await;
    filesystem.locks.unlock(request(), inode, process(PROCESS), LockRange::WHOLE).await.unwrap();
    assert_eq!(cluster.lock_changes(), 0);
    take(filesystem, handle, lock(inode, process(PROCESS), 0, 9)).await;
    assert!(filesystem.locks.closes_locks(inode, PROCESS) && !filesystem.locks.closes_locks(inode, PROCESS + 1));
    filesystem.locks.unlock(request(), inode, process(PROCESS), LockRange { start: 10, end: 99 }).await.unwrap();
    filesystem.locks.close_locks(request(), inode, PROCESS + 1).await;
    assert_eq!((cluster.lock_changes(), cluster.held_locks(inode)), (1, 1));
    filesystem.locks.close_locks(request(), inode, PROCESS).await;
    assert_eq!((cluster.lock_changes(), cluster.held_locks(inode)), (2, 0));
    assert!(!filesystem.locks.concerns_locks(inode));
}

#[tokio::test(start_paused = true)]
async fn an_open_file_takes_its_own_locks_along() {
    let (cluster, one, _, inode, handle) = two_mounts().await;
    let (_, other) = create(&one.filesystem, "f").await;
    for (kind, id, at) in [(LockKind::Flock, handle, 0), (LockKind::Posix, handle, 10), (LockKind::Posix, other, 20)] {
        let through = id;
        take(&one.filesystem, through, lock(inode, LockOwner { kind, id }, at, at + 9)).await;
    }
    assert_eq!(cluster.held_locks(inode), 3);
    one.filesystem.handles.release(handle);
    until("they are gone", || cluster.held_locks(inode) == 1).await;
    one.filesystem.handles.release(other);
    until("all are gone", || cluster.held_locks(inode) == 0).await;
}

/// The unlock is still in flight when the next request comes, from the same client or from another one.
#[tokio::test(start_paused = true)]
async fn a_release_that_is_under_way_causes_no_refusal() {
    let (cluster, one, two, inode, handle) = two_mounts().await;
    one.filesystem.handles.release(handle);
    cluster.jitter_ms.store(3, Ordering::SeqCst);
    let clients = [&one.filesystem, &one.filesystem, &two.filesystem];
    let mut handles = Vec::new();
    for filesystem in clients.into_iter().cycle().take(60) {
        handles.push((filesystem, filesystem.handles.open(caller(), inode, read_only()).await.unwrap()));
    }
    for (round, (filesystem, handle)) in handles.into_iter().enumerate() {
        let wanted = lock(inode, LockOwner { kind: LockKind::Posix, id: handle }, 0, 9);
        if round % 2 == 0 {
            assert_eq!(filesystem.locks.lock_in_the_way(request(), wanted).await, Ok(None), "round {round}");
        }
        assert_eq!(filesystem.lock(request(), handle, wanted).await, Ok(()), "round {round}");
        filesystem.handles.release(handle);
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_does_not_respond_keeps_its_lock() {
    let (cluster, one, two, inode, handle) = two_mounts().await;
    let wanted = lock(inode, LockOwner { kind: LockKind::Posix, id: handle }, 0, 9);
    take(&one.filesystem, handle, wanted).await;
    for is_cut_off in [false, true, true] {
        cluster.cut_off(one.session, is_cut_off);
        assert_eq!(two.filesystem.lock(request(), 0, wanted).await, Err(ClientError::Fs(FsError::Locked)));
    }
}

/// The call has failed with ETIMEDOUT, so the application continues without the lock.
#[tokio::test(start_paused = true)]
async fn a_lock_that_comes_too_late_is_given_back() {
    let (cluster, one, two, inode, handle) = two_mounts().await;
    cluster.cut_off(one.session, true);
    let asked = one.filesystem.lock(request(), handle, lock(inode, process(PROCESS), 0, 9));
    let answer = tokio::time::timeout(Duration::from_millis(100), asked).await;
    assert!(answer.is_err(), "the cluster cannot be reached");
    cluster.cut_off(one.session, false);
    until("it was carried out", || cluster.lock_changes() == 2).await;
    assert_eq!(cluster.held_locks(inode), 0);
    until("nothing is remembered", || !one.filesystem.locks.concerns_locks(inode)).await;
    take(&two.filesystem, 0, lock(inode, process(PROCESS), 0, 9)).await;
}

/// The upgrade has failed, so the application still relies on its read lock.
#[tokio::test(start_paused = true)]
async fn an_upgrade_that_comes_too_late_leaves_the_read_lock() {
    let (cluster, one, two, inode, handle) = two_mounts().await;
    let read = |start, end| LockRequest { write: false, ..lock(inode, process(PROCESS), start, end) };
    // The second client's lock keeps the first one from granting locks locally.
    take(&two.filesystem, 0, read(50, 59)).await;
    take(&one.filesystem, handle, read(0, 9)).await;
    cluster.cut_off(one.session, true);
    let upgrade = one.filesystem.lock(request(), handle, lock(inode, process(PROCESS), 0, 19));
    assert!(tokio::time::timeout(Duration::from_millis(100), upgrade).await.is_err(), "the cluster cannot be reached");
    cluster.cut_off(one.session, false);
    // This waits for the owner's earlier change and for its undoing.
    let elsewhere = LockRange { start: 99, end: 99 };
    one.filesystem.locks.unlock(request(), inode, process(PROCESS), elsewhere).await.unwrap();
    let refused = two.filesystem.lock(request(), 0, lock(inode, process(PROCESS), 0, 9)).await;
    assert_eq!(refused, Err(ClientError::Fs(FsError::Locked)));
    take(&two.filesystem, 0, read(0, 9)).await;
    take(&two.filesystem, 0, lock(inode, process(PROCESS), 10, 19)).await;
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_that_comes_after_the_close_leaves_no_lock() {
    let (cluster, one, two, inode, handle) = two_mounts().await;
    let read = |start, end| LockRequest { write: false, ..lock(inode, process(PROCESS), start, end) };
    take(&two.filesystem, 0, read(50, 59)).await;
    take(&one.filesystem, handle, read(0, 9)).await;
    cluster.cut_off(one.session, true);
    let upgrade = one.filesystem.lock(request(), handle, lock(inode, process(PROCESS), 0, 19));
    assert!(tokio::time::timeout(Duration::from_millis(100), upgrade).await.is_err(), "the cluster cannot be reached");
    one.filesystem.handles.release(handle);
    cluster.cut_off(one.session, false);
    until("the release", || !one.filesystem.locks.concerns_locks(inode)).await;
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_the_lock_or_by_an_interruption() {
    let (_, one, two, inode, handle) = two_mounts().await;
    let wanted = lock(inode, process(PROCESS), 0, 9);
    take(&one.filesystem, handle, wanted).await;
    let refused = two.filesystem.lock(request(), 0, wanted).await;
    assert_eq!(refused, Err(ClientError::Fs(FsError::Locked)));
    let soon = tokio::time::sleep(Duration::from_millis(30));
    assert_eq!(two.filesystem.lock_waiting(request(), 0, wanted, soon).await, Ok(Locked::Interrupted));
    assert!(!two.filesystem.locks.concerns_locks(inode), "it has nothing to release");
    let never = std::future::pending();
    let unlock = async {
        tokio::time::sleep(Duration::from_millis(30)).await;
        one.filesystem.locks.unlock(request(), inode, process(PROCESS), LockRange::WHOLE).await.unwrap();
    };
    let (waited, ()) = tokio::join!(two.filesystem.lock_waiting(request(), 0, wanted, never), unlock);
    assert_eq!(waited, Ok(Locked::Granted));
    assert!(two.filesystem.locks.concerns_locks(inode));
}

/// Another mount may have the lock by then: nothing is pretended.
#[tokio::test(start_paused = true)]
async fn a_mount_that_lost_its_session_fails_every_call_about_locks() {
    let (cluster, one, _, inode, handle) = two_mounts().await;
    let wanted = lock(inode, process(PROCESS), 0, 9);
    take(&one.filesystem, handle, wanted).await;
    cluster.end(one.session).await;
    let filesystem = &one.filesystem;
    let ended = |error: ClientError| assert!(matches!(error, ClientError::SessionEnded { .. }), "{error}");
    ended(filesystem.lock(request(), handle, wanted).await.unwrap_err());
    ended(filesystem.locks.lock_in_the_way(request(), wanted).await.unwrap_err());
    let never = std::future::pending();
    ended(filesystem.lock_waiting(request(), handle, wanted, never).await.unwrap_err());
    ended(filesystem.locks.unlock(request(), inode, process(PROCESS), LockRange::WHOLE).await.unwrap_err());
    filesystem.locks.close_locks(request(), inode, PROCESS).await;
    assert!(!filesystem.locks.concerns_locks(inode), "what is lost is forgotten");
}

/// The kernel may give the ID of a closed file to a new one before the locks of the closed file are released.
#[tokio::test(start_paused = true)]
async fn an_owner_with_a_reused_id_neither_inherits_nor_loses_a_lock() {
    use super::handover_support::{SECOND, lock};
    let (_cluster, one, two) = crate::memory_cluster::two_mounts().await;
    let (inode, closed) = create(&one, "file").await;
    let (new, theirs) = (create(&one, "file").await.1, create(&two, "file").await.1);
    one.lock(request(), closed, lock(inode, 7, 0)).await.expect("a free range");
    one.handles.release(closed);
    one.lock(request(), new, lock(inode, 7, 20)).await.expect("a free range");
    tokio::time::sleep(SECOND).await;
    assert_eq!(two.lock(request(), theirs, lock(inode, 8, 20)).await, Err(FsError::Locked.into()));
    two.lock(request(), theirs, lock(inode, 8, 0)).await.expect("the closed file's lock is gone");
}
