//! Keeps the attributes of unlinked inodes that the local kernel still references. These are open directories and
//! special files, working directories, and files whose data was never committed. The cluster has either deleted such an
//! inode, or stores attributes that differ from the attributes that applications saw. The client therefore serves the
//! attributes until the kernel forgets the inode. This state does not outlive the mount.

use std::collections::HashMap;

use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, NodeKind, TimeChange};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use super::MetadataCache;
use crate::cluster::ClientError;

/// The attributes of unlinked inodes.
#[derive(Debug, Default)]
pub(crate) struct UnlinkedInodes {
    attributes: Mutex<HashMap<InodeId, Attributes>>,
}

impl MetadataCache {
    /// Returns the attributes of an inode that the cluster has deleted, if they are known.
    pub(crate) fn gone(&self, inode: InodeId) -> Option<Attributes> {
        self.unlinked.attributes(inode).or_else(|| {
            let last = self.shared.leases.lock().before_deletion(inode)?;
            Some(self.unlinked.keep(last))
        })
    }

    /// Turns the error `Stale` into `NotFound` if the inode was a directory. Linux does not repeat a call that uses a
    /// descriptor, and a repetition would find the same working directory again.
    pub(crate) fn unless_removed_directory(&self, inode: InodeId, error: ClientError) -> ClientError {
        let is_stale = matches!(error, ClientError::Fs(FsError::Stale));
        let is_removed = is_stale && self.gone(inode).is_some_and(|last| last.kind == NodeKind::Directory);
        if is_removed { FsError::NotFound.into() } else { error }
    }

    /// Starts a background task that drops the last known attributes of inodes that are not in the kernel's cache.
    pub(crate) fn drop_unused_attributes(&self) {
        let inodes = self.shared.leases.lock().last_attributes().take_unchecked(tunables().recalled_inodes);
        if inodes.is_empty() {
            return;
        }
        let (leases, kernel) = (self.shared.leases.clone(), self.shared.kernel());
        cairn_runtime::task::spawn(async move {
            for inode in inodes {
                if !kernel.knows(inode).await {
                    leases.lock().last_attributes().remove_unused(inode);
                }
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

    /// Returns the attributes of all unlinked inodes.
    pub(crate) fn all(&self) -> Vec<Attributes> {
        self.attributes.lock().values().copied().collect()
    }

    /// Takes over the unlinked inodes of a predecessor.
    pub(crate) fn restore(&self, all: Vec<Attributes>) {
        self.attributes.lock().extend(all.into_iter().map(|attributes| (attributes.inode, attributes)));
    }

    /// Removes an inode that the kernel has forgotten.
    pub(crate) fn forget(&self, inode: InodeId) {
        self.attributes.lock().remove(&inode);
    }
}
