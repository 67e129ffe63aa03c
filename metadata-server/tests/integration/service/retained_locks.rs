//! How the leader answers a request that does not wait while another session retains the lock, in paused time.

use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{Mutation, MutationResult, OpenMode, Query, QueryResult};

use super::support::{Cluster, Mount, quick};

const OWNER: LockOwner = LockOwner { kind: LockKind::Posix, id: 1 };

fn lock(inode: InodeId) -> LockRequest {
    LockRequest { inode, owner: OWNER, range: LockRange::WHOLE, write: true, pid: 1 }
}

/// Requests the lock, or only tests it.
async fn is_free(mount: &Mount, inode: InodeId, only_tests: bool) -> bool {
    let lock = lock(inode);
    match only_tests {
        true => mount.query(Query::LockInTheWay { session: mount.session, lock }).await == Ok(QueryResult::Lock(None)),
        false => mount.mutate(Mutation::SetLock { lock, ticket: 0, behind: false }).await == Ok(MutationResult::Done),
    }
}

async fn retain(mount: &Mount, inode: InodeId) {
    assert!(is_free(mount, inode, false).await);
    mount.mutate(Mutation::RetainLocks { inode, owner: OWNER, range: LockRange::WHOLE, unlock: true }).await.unwrap();
}

async fn pass_on(mount: &Mount, inode: InodeId) {
    mount.mutate(Mutation::Unlock { inode, owners: vec![LockOwner::RETAINED], range: LockRange::WHOLE }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_is_retained_again_is_asked_for_again_unless_its_holder_cannot_pass_it_on() {
    for (only_tests, is_kept) in [(false, false), (true, false), (false, true), (true, true)] {
        let (_cluster, [holder, other]) = Cluster::with_mounts(1, quick(), ["holder", "other"]).await;
        let _alive = (holder.beat(), other.beat());
        let inode = holder.create("file", Some(OpenMode::Read)).await;
        retain(&holder, inode).await;
        let responds = async {
            let ticket = holder.recalls().await[0].1;
            pass_on(&holder, inode).await;
            retain(&holder, inode).await;
            holder.recall_done(ticket, false).await;
            let ticket = holder.recalls().await[0].1;
            if !is_kept {
                pass_on(&holder, inode).await;
            }
            holder.recall_done(ticket, is_kept).await;
            std::future::pending().await
        };
        let answer = tokio::select! {
            answer = is_free(&other, inode, only_tests) => answer,
            never = responds => never,
        };
        assert_eq!(answer, !is_kept, "only tests: {only_tests}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_a_silent_holder_as_long_as_for_a_lease() {
    for (only_tests, returns) in [(false, true), (true, true), (false, false), (true, false)] {
        let (_cluster, [holder, other]) = Cluster::with_mounts(1, quick(), ["holder", "other"]).await;
        let _alive = other.beat();
        let inode = holder.create("file", Some(OpenMode::Read)).await;
        retain(&holder, inode).await;
        let (answer, ()) = tokio::join!(is_free(&other, inode, only_tests), async {
            tokio::time::sleep(Duration::from_secs(8)).await;
            if returns {
                pass_on(&holder, inode).await;
            }
        });
        assert_eq!((answer, holder.keep_alive().await.is_ok()), (true, returns), "only tests: {only_tests}");
    }
}
