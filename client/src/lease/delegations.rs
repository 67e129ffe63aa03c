//! Tracks the exclusive leases under which this client performs namespace operations locally and sends those operations
//! to the cluster later. The leases cover delegated directories and files that already existed in those directories.
//! This module also tracks the unseen inodes, which are the inodes in those directories that no other client can know
//! about.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

/// The delegated directories and the inodes in them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelegatedInodes {
    directories: BTreeSet<InodeId>,
    /// The existing non-directory inodes that this client has leased exclusively.
    leased: BTreeSet<InodeId>,
    /// The delegated directories and the leased files together, oldest first.
    in_order: VecDeque<InodeId>,
    /// The unseen inodes, each with the directory that contains all of its names. An unseen inode is a non-directory
    /// that was created under a delegation or is in `leased`. No other client can have it open or hold a lease on it.
    unseen: BTreeMap<InodeId, InodeId>,
    oldest_unseen: VecDeque<InodeId>,
}

impl DelegatedInodes {
    /// Returns whether a directory is delegated to this client.
    pub fn holds(&self, directory: InodeId) -> bool {
        self.directories.contains(&directory)
    }

    /// Returns whether the inode is a delegated directory or a leased file. If any such inode is recalled, the client
    /// releases all of its delegations and the leases on all of those files.
    pub fn includes(&self, inode: InodeId) -> bool {
        self.holds(inode) || self.leased.contains(&inode)
    }

    /// Records a new directory delegation.
    pub fn take(&mut self, directory: InodeId) {
        if self.directories.insert(directory) {
            self.in_order.push_back(directory);
        }
    }

    /// Records an exclusive lease on an existing file, all of whose names are in `directory`.
    pub fn take_leased(&mut self, inode: InodeId, directory: InodeId) {
        if self.leased.insert(inode) {
            self.in_order.push_back(inode);
        }
        self.put_unseen(inode, directory);
    }

    /// Stops tracking a leased file because an application is opening it. The lease is then released in the same way as
    /// the lease of any other open file.
    pub fn open_leased(&mut self, inode: InodeId) {
        if self.leased.remove(&inode) {
            self.unseen.remove(&inode);
        }
    }

    /// Returns whether the client holds no delegations and no leased files.
    pub fn is_empty(&self) -> bool {
        self.directories.is_empty() && self.leased.is_empty()
    }

    /// Removes all delegations and leased files, and returns their inodes.
    pub fn release_all(&mut self) -> Vec<InodeId> {
        let Self { directories, leased, .. } = std::mem::take(self);
        directories.into_iter().chain(leased).collect()
    }

    /// Removes a directory's delegation. Returns whether the directory was delegated.
    pub fn release(&mut self, directory: InodeId) -> bool {
        let was_held = self.directories.remove(&directory);
        if was_held {
            self.unseen.retain(|_, place| *place != directory);
        }
        was_held
    }

    /// If the number of tracked inodes has reached its limit, removes the oldest inodes until only half of the limit is
    /// used. Returns the removed inodes.
    pub fn release_surplus(&mut self) -> Vec<InodeId> {
        if self.directories.len() + self.leased.len() < tunables().held_inodes {
            return Vec::new();
        }
        let mut released = BTreeSet::new();
        while self.directories.len() + self.leased.len() > tunables().held_inodes / 2 {
            let Some(oldest) = self.in_order.pop_front() else { break };
            if self.directories.remove(&oldest) || self.leased.remove(&oldest) {
                released.insert(oldest);
            }
        }
        self.unseen.retain(|inode, directory| !released.contains(directory) && !released.contains(inode));
        released.into_iter().collect()
    }

    /// Returns whether no other client can know about the inode, and all of its names are in `directory`.
    pub fn is_unseen(&self, inode: InodeId, directory: InodeId) -> bool {
        self.unseen.get(&inode) == Some(&directory)
    }

    /// Returns the directory that contains all names of an inode, if no other client can know about the inode.
    pub fn place_of(&self, inode: InodeId) -> Option<InodeId> {
        self.unseen.get(&inode).copied()
    }

    /// Records that an inode was created in a delegated directory or was moved into it.
    pub fn put_unseen(&mut self, inode: InodeId, directory: InodeId) {
        if self.unseen.insert(inode, directory).is_none() {
            self.oldest_unseen.push_back(inode);
        }
        while self.oldest_unseen.len() > tunables().unseen_inodes {
            if let Some(oldest) = self.oldest_unseen.pop_front() {
                self.unseen.remove(&oldest);
            }
        }
    }

    /// Records that other clients may know about an inode from now on.
    pub fn seen(&mut self, inode: InodeId) {
        self.unseen.remove(&inode);
    }

    /// Removes an inode that has been deleted.
    pub fn forget(&mut self, inode: InodeId) {
        self.unseen.remove(&inode);
        self.directories.remove(&inode);
        self.leased.remove(&inode);
        if self.in_order.len() > 2 * tunables().held_inodes {
            let Self { directories, leased, in_order, .. } = self;
            in_order.retain(|inode| directories.contains(inode) || leased.contains(inode));
        }
    }
}
