//! The VFS inode locks, which determine which calls of one mount may run concurrently. Changes to one file exclude each
//! other. Changes to one directory exclude each other, and also lookups and listings of that directory. Without these
//! locks, programs would make concurrent calls that no kernel allows.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

/// The locks of one mount.
#[derive(Default)]
pub(crate) struct InodeLocks(Mutex<BTreeMap<InodeId, Arc<RwLock<()>>>>);

impl InodeLocks {
    fn of(&self, inode: InodeId) -> Arc<RwLock<()>> {
        self.0.lock().entry(inode).or_default().clone()
    }

    /// Returns whether a change to the inode is in progress.
    pub(crate) fn is_changing(&self, inode: InodeId) -> bool {
        self.of(inode).try_read().is_err()
    }

    /// Locks an inode for reading.
    pub(crate) async fn shared(&self, inode: InodeId) -> OwnedRwLockReadGuard<()> {
        self.of(inode).read_owned().await
    }

    /// Locks inodes for a change.
    pub(crate) async fn exclusive<const N: usize>(&self, mut inodes: [InodeId; N]) -> Vec<OwnedRwLockWriteGuard<()>> {
        inodes.sort_unstable();
        let mut guards = Vec::with_capacity(N);
        for (index, inode) in inodes.iter().enumerate() {
            if index == 0 || inodes[index - 1] != *inode {
                guards.push(self.of(*inode).write_owned().await);
            }
        }
        guards
    }
}
