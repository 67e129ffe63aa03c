//! A mount grants locks locally while it holds the file's exclusive lease. Applications on two mounts must not notice
//! any difference.

use crate::memory_cluster::{MemoryCluster, Mount, caller, mount, name, read_write, write};
use cairn_client::cluster::ClientError;
use cairn_cluster_tests::harness::Seed;
use cairn_proto::ids::{InodeId, RequestId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest};
use rand::RngExt;

const KINDS: [LockKind; 2] = [LockKind::Posix, LockKind::Flock];
/// Locks are on these bytes.
const BYTES: u64 = 12;
/// The model ignores the bytes beyond this offset.
const MAX_OFFSET: u64 = 64;

/// What a table of all locks on one file says.
#[derive(Default)]
pub(super) struct Model(pub(super) Vec<HeldLock>);

impl Model {
    pub(super) fn conflict(&self, session: SessionId, lock: &LockRequest) -> Option<HeldLock> {
        self.0.iter().copied().find(|held| held.blocks(session, lock))
    }

    /// Returns whether the lock is granted.
    pub(super) fn lock(&mut self, session: SessionId, lock: &LockRequest) -> bool {
        if self.conflict(session, lock).is_some() {
            if lock.owner.kind == LockKind::Flock {
                self.unlock(session, lock.owner, LockRange::WHOLE);
            }
            return false;
        }
        self.unlock(session, lock.owner, lock.range);
        let LockRequest { owner, write, pid, .. } = *lock;
        // Byte by byte: nothing is split or merged.
        let bytes =
            (lock.range.start..=lock.range.end.min(MAX_OFFSET)).map(|byte| LockRange { start: byte, end: byte });
        self.0.extend(bytes.map(|range| HeldLock { session, owner, range, write, pid }));
        true
    }

    pub(super) fn unlock(&mut self, session: SessionId, owner: LockOwner, range: LockRange) {
        self.0.retain(|held| (held.session, held.owner) != (session, owner) || !held.range.overlaps(range));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_mounts_lock_as_one_table_would() {
    let seed = Seed::new("kept locks");
    let mut dice = seed.rng(0);
    let cluster = MemoryCluster::start().await;
    let mounts = [mount(&cluster).await, mount(&cluster).await];
    let (file, first) =
        mounts[0].filesystem.handles.create(caller(), InodeId::ROOT, name("f"), 0o644, read_write()).await.unwrap();
    let inode = file.inode;
    let second = mounts[1].filesystem.handles.open(caller(), inode, read_write()).await.unwrap();
    let handles = [first, second];
    let (mut model, mut at) = (Model::default(), 0);
    for step in 0..1500 {
        if dice.random_ratio(1, 40) {
            at = dice.random_range(0..2);
            // A mount that is the only writer for a while gets the exclusive lease.
            write(&mounts[at].filesystem, handles[at], 0, b"x").await;
        }
        let at = if dice.random_ratio(1, 20) { 1 - at } else { at };
        let Mount { filesystem, session, .. } = &mounts[at];
        let kind = KINDS[dice.random_range(0..KINDS.len())];
        let owner = LockOwner { kind, id: dice.random_range(1..3) };
        let (one, other) = (dice.random_range(0..BYTES), dice.random_range(0..BYTES));
        let range = match kind {
            LockKind::Flock => LockRange::WHOLE,
            _ => LockRange { start: one.min(other), end: one.max(other) },
        };
        if dice.random_bool(0.5) {
            let lock = LockRequest { inode, owner, range, write: dice.random_bool(0.5), pid: 1 };
            let given = match filesystem.lock(RequestId::random(), handles[at], lock).await {
                Ok(()) => true,
                Err(ClientError::Fs(FsError::Locked)) => false,
                Err(error) => panic!("{error}"),
            };
            assert_eq!(given, model.lock(*session, &lock), "step {step}: {lock:?} of mount {at}, held: {:?}", model.0);
        } else {
            filesystem.locks.unlock(RequestId::random(), inode, owner, range).await.unwrap();
            model.unlock(*session, owner, range);
        }
    }
}

/// A lock needs no request while only one mount uses the file. The cluster learns of it as soon as a second mount does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_are_told_when_another_mount_comes() {
    let cluster = MemoryCluster::start().await;
    let (one, two) = (mount(&cluster).await, mount(&cluster).await);
    let (file, handle) =
        one.filesystem.handles.create(caller(), InodeId::ROOT, name("f"), 0o644, read_write()).await.unwrap();
    let owner = LockOwner { kind: LockKind::Posix, id: 1 };
    let lock = LockRequest { inode: file.inode, owner, range: LockRange::WHOLE, write: true, pid: 1 };
    let mut quiet = 0;
    while quiet < 100 {
        let before = cluster.lock_changes();
        one.filesystem.lock(RequestId::random(), handle, lock).await.unwrap();
        one.filesystem.locks.unlock(RequestId::random(), file.inode, owner, LockRange::WHOLE).await.unwrap();
        quiet = if cluster.lock_changes() == before { quiet + 1 } else { 0 };
    }
    one.filesystem.lock(RequestId::random(), handle, lock).await.unwrap();
    let other = two.filesystem.handles.open(caller(), file.inode, read_write()).await.unwrap();
    let refused = two.filesystem.lock(RequestId::random(), other, lock).await;
    assert!(matches!(refused, Err(ClientError::Fs(FsError::Locked))), "{refused:?}");
    one.filesystem.handles.release(handle);
    while two.filesystem.lock(RequestId::random(), other, lock).await.is_err() {}
}
