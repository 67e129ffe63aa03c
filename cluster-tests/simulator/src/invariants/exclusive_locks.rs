//! Two programs never hold conflicting file locks at the same time. Only an expiry or the end of a session takes a lock
//! away from its owner.

use std::collections::BTreeMap;

use cairn_cluster_tests::checker::Life;
use cairn_proto::ids::SessionId;
use cairn_proto::protocol::locks::LockRequest;
use parking_lot::Mutex;

/// The lock that each program believes to hold, by its client and its number.
#[derive(Default)]
pub(crate) struct Holders(Mutex<BTreeMap<(Life, u64), (SessionId, LockRequest)>>);

/// A program relies on its lock until this value is dropped.
pub(crate) struct Holding<'a>(&'a Holders, (Life, u64));

impl Holders {
    /// Records a lock that has just been granted, and calls `violated` for each lock that conflicts with it.
    /// `keeps_locks` tells whether a session is still entitled to its locks.
    pub(crate) fn grant(
        &self,
        (life, session): (Life, SessionId),
        lock: LockRequest,
        keeps_locks: impl Fn(Life, SessionId) -> bool,
        violated: impl Fn(String),
    ) -> Holding<'_> {
        let mut holders = self.0.lock();
        // The record of a lock outlasts the crash of a supervised client. Its owner restarts, and may convert the lock.
        holders.remove(&(life, lock.owner.id));
        for ((other, _), (other_session, held)) in &*holders {
            let conflicts = held.inode == lock.inode && held.range.overlaps(lock.range) && (held.write || lock.write);
            if conflicts && keeps_locks(life, session) && keeps_locks(*other, *other_session) {
                violated(format!("file locks: {life:?} got {lock:?} while {other:?} held {held:?}"));
            }
        }
        holders.insert((life, lock.owner.id), (session, lock));
        Holding(self, (life, lock.owner.id))
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
