//! Unlinked inodes that this mount's kernel still knows: directories and special files that are open, working
//! directories, and files whose bytes were never committed. The cluster does not keep them, or not as programs saw
//! them. So this mount answers with their attributes until the kernel forgets the inodes. Nothing of it outlives the
//! mount.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_common::clock::{Clock, SystemClock};
use cairn_common::ids::InodeId;
use cairn_common::protocol::metadata::{AttributeChanges, Attributes, NodeKind, TimeChange};
use cairn_common::tunables::tunables;
use parking_lot::Mutex;

use super::Filesystem;

/// Attributes of unlinked inodes.
#[derive(Debug, Default)]
pub(crate) struct UnlinkedInodes {
    attributes: Mutex<HashMap<InodeId, Attributes>>,
    /// What another mount changes, or removes, as it was before.
    recalled: Mutex<HashMap<InodeId, Attributes>>,
}

impl Filesystem {
    /// Another client is about to change or remove the inode that has these attributes. The cluster keeps open files, and
    /// this client keeps the attributes of everything else until the kernel forgets the inode.
    pub(super) fn remember_recalled(self: &Arc<Self>, attributes: Attributes) {
        if attributes.kind == NodeKind::File {
            return;
        }
        let inode = attributes.inode;
        let mut recalled = self.unlinked.recalled.lock();
        if recalled.insert(inode, attributes).is_some() || recalled.len() <= tunables().recalled_inodes {
            return;
        }
        // The kernel never forgets an inode that it does not have, so such entries would accumulate.
        let filesystem = self.clone();
        tokio::spawn(async move {
            if !filesystem.kernel().knows(inode).await {
                filesystem.unlinked.recalled.lock().remove(&inode);
            }
        });
    }
}

impl UnlinkedInodes {
    /// The last name of it has been removed. To be called before the kernel hears so: it may forget then.
    pub(crate) fn add(&self, attributes: Attributes) {
        let is_directory = attributes.kind == NodeKind::Directory;
        if attributes.kind == NodeKind::File || (!is_directory && attributes.links > 1) {
            return;
        }
        self.keep(attributes);
    }

    /// The same of a file, with what was never committed of it. Answers what it is now.
    pub(crate) fn keep(&self, attributes: Attributes) -> Attributes {
        let gone = Attributes { links: 0, ctime: SystemClock.wall(), ..attributes };
        self.attributes.lock().insert(gone.inode, gone);
        gone
    }

    /// The cluster does not have it any more: its attributes, if they are known.
    pub(crate) fn gone(&self, inode: InodeId) -> Option<Attributes> {
        let by_another = || self.recalled.lock().remove(&inode);
        self.attributes(inode).or_else(|| by_another().map(|attributes| self.keep(attributes)))
    }

    /// Its attributes.
    pub(crate) fn attributes(&self, inode: InodeId) -> Option<Attributes> {
        self.attributes.lock().get(&inode).copied()
    }

    /// Changes its attributes, for those who still have it.
    pub(crate) fn change(&self, inode: InodeId, changes: &AttributeChanges) -> Option<Attributes> {
        let mut all = self.attributes.lock();
        let attributes = all.get_mut(&inode)?;
        let now = SystemClock.wall();
        let at = |change: TimeChange| change.at(now);
        attributes.mode = changes.mode.unwrap_or(attributes.mode);
        attributes.uid = changes.uid.unwrap_or(attributes.uid);
        attributes.gid = changes.gid.unwrap_or(attributes.gid);
        attributes.atime = changes.atime.map_or(attributes.atime, at);
        attributes.mtime = changes.mtime.map_or(attributes.mtime, at);
        attributes.ctime = now;
        Some(*attributes)
    }

    /// The kernel has forgotten it.
    pub(crate) fn forget(&self, inode: InodeId) {
        self.attributes.lock().remove(&inode);
        self.recalled.lock().remove(&inode);
    }
}
