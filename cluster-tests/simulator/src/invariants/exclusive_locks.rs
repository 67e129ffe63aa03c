//! Two programs never hold conflicting file locks at the same time. Only the expiry or the end of a session takes a lock
//! away from its owner. The revocation of a lease does not, even if the cluster has never heard of the lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_cluster_tests::checker::Life;
use cairn_proto::ids::SessionId;
use cairn_proto::protocol::locks::LockRequest;
use parking_lot::Mutex;

use crate::workload::Workload;

/// The lock that each program believes to hold, by its client and its number.
#[derive(Default)]
pub(crate) struct Holders(Mutex<BTreeMap<(Life, u64), (SessionId, LockRequest)>>);

/// A program relies on its lock until this value is dropped.
pub(crate) struct Holding(Arc<Workload>, (Life, u64));

impl Holding {
    /// Records a lock that has just been granted, and reports a violation for each lock that conflicts with it.
    pub(crate) fn begin(workload: &Arc<Workload>, life: Life, session: SessionId, lock: LockRequest) -> Self {
        let keeps_locks =
            |life, session| workload.life_of(session).is_some() && !workload.revocations.has_expired(life);
        let mut holders = workload.lock_holders.0.lock();
        for ((other, _), (other_session, held)) in &*holders {
            let conflicts = held.inode == lock.inode && held.range.overlaps(lock.range) && (held.write || lock.write);
            if conflicts && keeps_locks(life, session) && keeps_locks(*other, *other_session) {
                workload.history.broken(format!("file locks: {life:?} got {lock:?} while {other:?} held {held:?}"));
            }
        }
        holders.insert((life, lock.owner.id), (session, lock));
        Self(workload.clone(), (life, lock.owner.id))
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.0.lock_holders.0.lock().remove(&self.1);
    }
}
