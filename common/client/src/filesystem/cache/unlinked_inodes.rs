//! Keeps the attributes of unlinked inodes that the local kernel still references. These are open directories and
//! special files, working directories, and files whose data was never committed. In the cluster, such an inode either
//! no longer exists or has different attributes from those that applications saw. The client therefore serves the
//! attributes until the kernel forgets the inode. This state does not outlive the mount.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, NodeKind, TimeChange};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use super::MetadataCache;

/// The attributes of unlinked inodes.
#[derive(Debug, Default)]
pub(crate) struct UnlinkedInodes {
    attributes: Mutex<HashMap<InodeId, Attributes>>,
    /// The last known attributes of inodes that another client is changing or removing.
    recalled: Mutex<HashMap<InodeId, Attributes>>,
}

impl MetadataCache {
    /// Keeps the attributes of an inode that another client is about to change or remove, until the kernel forgets the
    /// inode. Regular files are skipped, because the cluster keeps a regular file for as long as it is open.
    pub(crate) fn remember_recalled(self: &Arc<Self>, attributes: Attributes) {
        if attributes.kind == NodeKind::File {
            return;
        }
        let inode = attributes.inode;
        let mut recalled = self.unlinked.recalled.lock();
        if recalled.insert(inode, attributes).is_some() || recalled.len() <= tunables().recalled_inodes {
            return;
        }
        // The kernel sends no FORGET for an inode that is not in its cache. Without this check, the entries for such
        // inodes would accumulate.
        let cache = self.clone();
        tokio::spawn(async move {
            if !cache.shared.kernel().knows(inode).await {
                cache.unlinked.recalled.lock().remove(&inode);
            }
        });
    }
}

impl UnlinkedInodes {
    /// Records that an inode's last name has been removed. Must be called before the reply to the kernel, which may
    /// then forget the inode.
    pub(crate) fn add(&self, attributes: Attributes) {
        let is_directory = attributes.kind == NodeKind::Directory;
        if attributes.kind == NodeKind::File || (!is_directory && attributes.links > 1) {
            return;
        }
        self.keep(attributes);
    }

    /// Keeps the attributes of an unlinked inode of any type, such as a file with uncommitted data. Returns the
    /// attributes as they are after the unlink.
    pub(crate) fn keep(&self, attributes: Attributes) -> Attributes {
        let gone = Attributes { links: 0, ctime: SystemClock.wall(), ..attributes };
        self.attributes.lock().insert(gone.inode, gone);
        gone
    }

    /// Returns the attributes of an inode that the cluster has deleted, if they are known.
    pub(crate) fn gone(&self, inode: InodeId) -> Option<Attributes> {
        let by_another = || self.recalled.lock().remove(&inode);
        self.attributes(inode).or_else(|| by_another().map(|attributes| self.keep(attributes)))
    }

    /// Returns the attributes of an unlinked inode.
    pub(crate) fn attributes(&self, inode: InodeId) -> Option<Attributes> {
        self.attributes.lock().get(&inode).copied()
    }

    /// Changes the attributes of an unlinked inode, for the applications that still use it.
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

    /// Removes an inode that the kernel has forgotten.
    pub(crate) fn forget(&self, inode: InodeId) {
        self.attributes.lock().remove(&inode);
        self.recalled.lock().remove(&inode);
    }
}
