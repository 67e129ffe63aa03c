//! Tracks the namespace operations that a client has performed locally and not yet stored. If the client is lost, no
//! other client has seen the unsent ones, so the history treats them as never having happened. The outcome of those in
//! flight is unknown. If the cluster revokes the client's leases, the operations take effect later or are reported as
//! lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use cairn_client::filesystem::Filesystem;
use cairn_cluster_tests::checker::{Call, History, Life, Operation};
use parking_lot::Mutex;

use crate::revocations::Revocations;

/// The calls of each life that may still be lost.
#[derive(Default)]
pub(crate) struct UnsentNames(Mutex<BTreeMap<Life, Mount>>);

#[derive(Default)]
struct Mount {
    filesystem: Weak<Filesystem>,
    calls: Vec<FinishedCall>,
    /// The moment of a revocation after which the operation log has had unstored names all the time.
    revoked_at: Option<u64>,
    /// The calls that were stored after a revocation.
    postponed: Vec<Postponed>,
}

/// A namespace call that has returned.
struct FinishedCall {
    /// The call's index in the history.
    place: usize,
    /// The number of the client's newest logged name when the call began and when it ended.
    made: (u64, u64),
}

struct Postponed {
    place: usize,
    revoked_at: u64,
    stored_at: u64,
}

impl Mount {
    /// Forgets the calls whose changes are stored. A `Filesystem` that has lost its session leaves them to its successor.
    fn forget_stored(&mut self, history: &History) {
        let Some(filesystem) = self.filesystem.upgrade().filter(|current| !current.has_lost_its_session()) else {
            return;
        };
        let position = filesystem.delegations.log_position();
        for FinishedCall { place, .. } in self.calls.extract_if(.., |call| call.made.1 <= position.stored) {
            let postponed = self.revoked_at.map(|at| Postponed { place, revoked_at: at, stored_at: history.moment() });
            self.postponed.extend(postponed);
        }
        if position.stored >= position.made {
            self.revoked_at = None;
        }
    }
}

impl UnsentNames {
    /// A life begins, or continues with a successor that has taken over the operation log.
    pub(crate) fn mounted(&self, life: Life, filesystem: &Arc<Filesystem>) {
        let mut mounts = self.0.lock();
        let mount = mounts.entry(life).or_default();
        mount.filesystem = Arc::downgrade(filesystem);
        mount.calls.iter_mut().for_each(|call| call.made = (0, filesystem.delegations.log_position().made));
    }

    /// Returns the number of the newest name in a client's operation log. Closes and flushes have numbers too.
    pub(crate) fn made(&self, life: Life) -> u64 {
        let filesystem = self.0.lock().get(&life).and_then(|mount| mount.filesystem.upgrade());
        filesystem.map_or(0, |filesystem| filesystem.delegations.log_position().made)
    }

    /// Records a call that has returned. `made_before` is the result of [`Self::made`] when it began.
    pub(crate) fn finished(&self, life: Life, call: &Call, place: usize, made_before: u64, history: &History) {
        let made = self.made(life);
        let mut mounts = self.0.lock();
        let Some(mount) = mounts.get_mut(&life) else { return };
        mount.forget_stored(history);
        let stored = mount.filesystem.upgrade().map_or(0, |filesystem| filesystem.delegations.log_position().stored);
        // Mode changes follow a separate rule in the checker's namespace model.
        if made > stored && call.file().is_none() && !matches!(call, Call::ChangeMode { .. }) {
            mount.calls.push(FinishedCall { place, made: (made_before.min(made), made) });
        }
    }

    /// A life has synced a directory.
    pub(crate) fn synced(&self, life: Life, history: &History) {
        self.0.lock().entry(life).or_default().forget_stored(history);
    }

    /// The cluster has revoked leases of a life.
    pub(crate) fn revoked(&self, life: Life, history: &History) {
        let mut mounts = self.0.lock();
        let mount = mounts.entry(life).or_default();
        mount.forget_stored(history);
        mount.revoked_at.get_or_insert_with(|| history.moment());
    }

    /// Handles the end of a life: its unsent calls are retracted, and those in flight may be lost.
    pub(crate) fn lost(&self, life: Life, history: &History) {
        let mut mounts = self.0.lock();
        let Some(mount) = mounts.get_mut(&life) else { return };
        let position =
            std::mem::take(&mut mount.filesystem).upgrade().map(|filesystem| filesystem.delegations.log_position());
        for FinishedCall { place, made: (before, after) } in mount.calls.drain(..) {
            if position.is_some_and(|position| before > position.sent) {
                history.retract(place);
            } else if mount.revoked_at.is_some() || position.is_none_or(|position| after > position.stored) {
                history.may_be_lost(place);
            }
        }
    }

    /// Postpones the calls that revocations have withheld. A call may be missing permanently only after a reported
    /// loss.
    pub(crate) fn amend(&self, operations: &mut [Operation], revocations: &Revocations) {
        for (life, mount) in &*self.0.lock() {
            for Postponed { place, revoked_at, stored_at } in &mount.postponed {
                let is_lost = revocations.has_lost_names(*life, *revoked_at);
                operations[*place].postpone(if is_lost { u64::MAX } else { *stored_at });
            }
        }
    }
}
