//! Waiters are notified; they do not depend on polls or on turns that expire. These tests run the client and the leader
//! without a kernel and in paused time, so the measured times do not depend on the machine.

use std::future::pending;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, Mount, create, mount};
use cairn_client::filesystem::locks::Locked;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Long enough for a request to be queued, and much shorter than the client's poll of one second.
const MOMENT: Duration = Duration::from_millis(200);

fn whole_file(inode: InodeId, process: u64) -> LockRequest {
    let owner = LockOwner { kind: LockKind::Posix, id: process };
    LockRequest { inode, owner, range: LockRange::WHOLE, write: true, pid: 1 }
}

/// Starts a process that waits for a lock until it is `interrupted`, and unlocks as soon as it has the lock.
fn waiter(
    mount: &Mount,
    lock: LockRequest,
    interrupted: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<Locked> {
    let filesystem = mount.filesystem.clone();
    cairn_runtime::task::spawn(async move {
        let locked = filesystem.lock_waiting(RequestId::random(), 0, lock, interrupted).await.expect("lock");
        filesystem.locks.unlock(RequestId::random(), lock.inode, lock.owner, lock.range).await.expect("unlock");
        locked
    })
}

/// A lock is held, one waiter gives up if `is_first_interrupted`, and six others wait on the two mounts.
async fn assert_all_waiters_get_the_lock_at_once(is_first_interrupted: bool) {
    let cluster = MemoryCluster::start().await;
    let mounts = [mount(&cluster).await, mount(&cluster).await];
    let holder = &mounts[0].filesystem;
    let (inode, handle) = create(holder, "f").await;
    let held = whole_file(inode, 0);
    holder.lock(RequestId::random(), handle, held).await.expect("lock");
    if is_first_interrupted {
        let first = waiter(&mounts[1], whole_file(inode, 7), sleep(MOMENT));
        assert_eq!(first.await.expect("a waiter"), Locked::Interrupted);
    }
    let waiters: Vec<_> =
        (1..=6).map(|process| waiter(&mounts[process as usize % 2], whole_file(inode, process), pending())).collect();
    sleep(MOMENT).await;
    assert!(!waiters.iter().any(JoinHandle::is_finished), "the lock is still held");
    let begun = Instant::now();
    holder.locks.unlock(RequestId::random(), inode, held.owner, held.range).await.expect("unlock");
    for waiter in waiters {
        assert_eq!(waiter.await.expect("a waiter"), Locked::Granted);
    }
    assert!(begun.elapsed() < MOMENT, "the lock took {:?} to pass through all waiters", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_unlock_wakes_each_next_waiter_at_once() {
    assert_all_waiters_get_the_lock_at_once(false).await;
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_waiter_delays_no_other() {
    assert_all_waiters_get_the_lock_at_once(true).await;
}
