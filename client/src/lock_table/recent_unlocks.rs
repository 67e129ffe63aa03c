//! The files on which an application has released a lock while the client had unstored changes. Another client may get
//! such a lock only after those changes are stored.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::time::Instant;

/// The time for which a lock counts as wanted after another client has asked for it.
const WANTED_FOR: Duration = Duration::from_secs(1);

/// The unlocks of one file. The exclusive lease or a retained lock keeps other clients waiting.
#[derive(Debug, Default)]
pub(crate) struct Unlocks {
    pub(crate) count: AtomicU64,
    /// Whether the cluster may have a retained lock.
    pub(crate) is_retained: AtomicBool,
    /// Shared by the unlocks in progress. The value is whether the lock has been passed on.
    pub(crate) is_over: Arc<RwLock<bool>>,
    /// The same value, for a recall, which must not wait for a flush. It is locked while the whole file is retained, and
    /// while the retained lock is released.
    pub(crate) has_ended: tokio::sync::Mutex<bool>,
}

/// The recent unlocks of all files.
#[derive(Debug, Default)]
pub(crate) struct RecentUnlocks {
    files: Mutex<HashMap<InodeId, Arc<Unlocks>>>,
    wanted: Mutex<HashMap<InodeId, Instant>>,
}

impl RecentUnlocks {
    /// Returns the unlocks of a file, and whether this call has added them.
    pub(crate) fn enter(&self, inode: InodeId) -> (Arc<Unlocks>, bool) {
        let mut files = self.files.lock();
        let is_new = !files.contains_key(&inode);
        (files.entry(inode).or_default().clone(), is_new)
    }

    pub(crate) fn get(&self, inode: InodeId) -> Option<Arc<Unlocks>> {
        self.files.lock().get(&inode).cloned()
    }

    pub(crate) fn files(&self) -> Vec<InodeId> {
        let mut files = Vec::from_iter(self.files.lock().keys().copied());
        files.sort_unstable();
        files
    }

    pub(crate) fn remove(&self, inode: InodeId) {
        self.files.lock().remove(&inode);
    }

    /// Records that another client is waiting for a lock on the file.
    pub(crate) fn want(&self, inode: InodeId) {
        let mut wanted = self.wanted.lock();
        wanted.retain(|_, since| since.elapsed() < WANTED_FOR);
        wanted.insert(inode, Instant::now());
    }

    pub(crate) fn is_wanted(&self, inode: InodeId) -> bool {
        self.wanted.lock().get(&inode).is_some_and(|since| since.elapsed() < WANTED_FOR)
    }
}
