//! What this mount holds exclusively to change names by itself, and to tell the cluster later: directories, and what was in
//! them before; and what only it can know of there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_common::ids::InodeId;
use cairn_common::tunables::tunables;

/// The directories, and what is in them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delegations {
    directories: BTreeSet<InodeId>,
    /// Everything else that was there before, and is held exclusively.
    leased: BTreeSet<InodeId>,
    /// Both, the oldest first.
    in_order: VecDeque<InodeId>,
    /// Everything but directories that was made in one of them since it is held, or is leased, with that directory, in which
    /// all its names are: no other mount can have it open, or hold a lease on it.
    unseen: BTreeMap<InodeId, InodeId>,
    oldest_unseen: VecDeque<InodeId>,
}

impl Delegations {
    /// Whether a directory is held.
    pub fn holds(&self, directory: InodeId) -> bool {
        self.directories.contains(&directory)
    }

    /// Whether this is a directory that is held, or leased: a recall of it concerns all.
    pub fn includes(&self, inode: InodeId) -> bool {
        self.holds(inode) || self.leased.contains(&inode)
    }

    /// A directory is held from now on.
    pub fn take(&mut self, directory: InodeId) {
        if self.directories.insert(directory) {
            self.in_order.push_back(directory);
        }
    }

    /// The exclusive lease on something that was there before has come; all its names are in this directory.
    pub fn take_leased(&mut self, inode: InodeId, directory: InodeId) {
        if self.leased.insert(inode) {
            self.in_order.push_back(inode);
        }
        self.put_unseen(inode, directory);
    }

    /// A program opens a leased file: the lease ends when that is over.
    pub fn open_leased(&mut self, inode: InodeId) {
        if self.leased.remove(&inode) {
            self.unseen.remove(&inode);
        }
    }

    /// Whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.directories.is_empty() && self.leased.is_empty()
    }

    /// Gives all of it up.
    pub fn give_up_all(&mut self) -> Vec<InodeId> {
        let Self { directories, leased, .. } = std::mem::take(self);
        directories.into_iter().chain(leased).collect()
    }

    /// Gives a directory up. Answers whether it was held.
    pub fn give_up(&mut self, directory: InodeId) -> bool {
        let was_held = self.directories.remove(&directory);
        if was_held {
            self.unseen.retain(|_, place| *place != directory);
        }
        was_held
    }

    /// Gives the oldest up that are too many, and some more.
    pub fn give_up_surplus(&mut self) -> Vec<InodeId> {
        if self.directories.len() + self.leased.len() < tunables().held_inodes {
            return Vec::new();
        }
        let mut given_up = BTreeSet::new();
        while self.directories.len() + self.leased.len() > tunables().held_inodes / 2 {
            let Some(oldest) = self.in_order.pop_front() else { break };
            if self.directories.remove(&oldest) || self.leased.remove(&oldest) {
                given_up.insert(oldest);
            }
        }
        self.unseen.retain(|inode, directory| !given_up.contains(directory) && !given_up.contains(inode));
        given_up.into_iter().collect()
    }

    /// Whether no other mount can know of an inode, all of whose names are in this directory.
    pub fn is_unseen(&self, inode: InodeId, directory: InodeId) -> bool {
        self.unseen.get(&inode) == Some(&directory)
    }

    /// The directory that has all names of an unseen inode.
    pub fn place_of(&self, inode: InodeId) -> Option<InodeId> {
        self.unseen.get(&inode).copied()
    }

    /// An inode was made in a held directory, or has moved to it.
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

    /// Other mounts may know of an inode from here on.
    pub fn seen(&mut self, inode: InodeId) {
        self.unseen.remove(&inode);
    }

    /// An inode is gone.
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
