//! The leader refuses the mutations that exist only so that old log entries can be read.

use cairn_meta::namespace::test_kit::builders::batch;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{Mutation, OpenMode};

use super::support::{Cluster, quick};

#[tokio::test(start_paused = true)]
async fn old_commits_and_old_kinds_of_locks_are_refused() {
    let (_cluster, [mount]) = Cluster::with_mounts(1, quick(), ["m1"]).await;
    let (inode, range) = (mount.create("file", Some(OpenMode::Write)).await, LockRange::WHOLE);
    let locks = |kind| {
        let owner = LockOwner { kind, id: 1 };
        let lock = LockRequest { inode, owner, range, write: false, pid: 1 };
        [
            Mutation::SetLock { lock, ticket: 0, behind: false },
            Mutation::RetainLocks { inode, owner, range, unlock: true },
        ]
    };
    for current in [LockKind::Posix, LockKind::Flock].into_iter().flat_map(locks) {
        mount.mutate(current).await.unwrap();
    }
    let (extents, append, mtime) = (Vec::new(), false, None);
    let commit = Mutation::Commit { inode, extents, append, minimum_size: 7, mtime, clear_suid_sgid: false };
    let batches = [commit.clone(), locks(LockKind::Posix)[1].clone()].map(|old| batch(Default::default(), vec![old]));
    for old in [LockKind::Ofd, LockKind::Unseen].into_iter().flat_map(locks).chain([commit]).chain(batches) {
        let reply = mount.client.metadata(mount.change(old.clone())).await;
        assert!(matches!(reply, Err(ServiceError::Invalid { .. })), "{old:?}: {reply:?}");
    }
    assert_eq!(mount.size(inode).await, 0);
}
