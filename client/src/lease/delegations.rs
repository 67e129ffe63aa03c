//! Tracks the exclusive leases under which this client performs namespace operations locally and sends those operations
//! to the cluster later. The leases cover delegated directories and files that already existed in those directories.
//! This module also tracks the unseen inodes, which are the inodes in those directories that no other client can know
//! about.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

/// The delegated directories and the inodes in them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelegatedInodes {
    /// The delegated directories. Each has the directory in which this client created it, if it did.
    directories: BTreeMap<InodeId, Option<InodeId>>,
    /// The existing non-directory inodes that this client has leased exclusively, each with its directory.
    leased: BTreeMap<InodeId, InodeId>,
    /// The delegated directories and the leased files together, oldest first.
    in_order: VecDeque<InodeId>,
    /// The unseen inodes, each with the directory that contains all of its names. An unseen inode is a non-directory
    /// that was created under a delegation or is in `leased`. No other client can have it open or hold a lease on it.
    unseen: BTreeMap<InodeId, InodeId>,
    oldest_unseen: VecDeque<InodeId>,
    /// The first time after the last use at which the client has asked for it.
    unused_since: Option<Duration>,
}

impl DelegatedInodes {
    /// Returns whether a directory is delegated to this client.
    pub fn holds(&self, directory: InodeId) -> bool {
        self.directories.contains_key(&directory)
    }

    /// Returns the directory that the recall of an inode concerns, if the inode is a delegated directory or a leased file.
    pub fn directory_of(&self, inode: InodeId) -> Option<InodeId> {
        if self.holds(inode) { Some(inode) } else { self.leased.get(&inode).copied() }
    }

    /// Records a new directory delegation. `created_in` is the parent of a directory that this client has created.
    pub fn take(&mut self, directory: InodeId, created_in: Option<InodeId>) {
        self.mark_used();
        if !self.holds(directory) {
            self.directories.insert(directory, created_in);
            self.in_order.push_back(directory);
        }
    }

    /// Records an exclusive lease on an existing file, all of whose names are in `directory`.
    pub fn take_leased(&mut self, inode: InodeId, directory: InodeId) {
        self.mark_used();
        if self.leased.insert(inode, directory).is_none() {
            self.in_order.push_back(inode);
        }
        self.put_unseen(inode, directory);
    }

    /// Stops tracking a leased file because an application is opening it. The lease is then released in the same way as
    /// the lease of any other open file.
    pub fn open_leased(&mut self, inode: InodeId) {
        if self.leased.remove(&inode).is_some() {
            self.unseen.remove(&inode);
        }
    }

    /// Records that the client has acquired a lease, or has made a change under one.
    pub fn mark_used(&mut self) {
        self.unused_since = None;
    }

    /// Returns how long there has been no use, counted from the first call after the last one.
    pub fn unused_for(&mut self, now: Duration) -> Duration {
        now.saturating_sub(*self.unused_since.get_or_insert(now))
    }

    /// Returns whether the client holds no delegations and no leased files.
    pub fn is_empty(&self) -> bool {
        self.directories.is_empty() && self.leased.is_empty()
    }

    /// Removes all delegations and leased files, and returns their inodes.
    pub fn release_all(&mut self) -> Vec<InodeId> {
        let Self { directories, leased, .. } = std::mem::take(self);
        directories.into_keys().chain(leased.into_keys()).collect()
    }

    /// Returns the delegated directories that this client has created in a directory, and so on below those.
    pub fn below(&self, directory: InodeId) -> BTreeSet<InodeId> {
        self.created_below(Some(directory))
    }

    /// Works like [`Self::below`] for the parent of a delegated directory. The directories that this client has not
    /// created count as siblings.
    pub fn around(&self, directory: InodeId) -> BTreeSet<InodeId> {
        self.created_below(self.directories.get(&directory).copied().flatten())
    }

    fn created_below(&self, top: Option<InodeId>) -> BTreeSet<InodeId> {
        let mut children: BTreeMap<Option<InodeId>, Vec<InodeId>> = BTreeMap::new();
        for (directory, parent) in &self.directories {
            children.entry(*parent).or_default().push(*directory);
        }
        let (mut found, mut next) = (BTreeSet::new(), children.remove(&top).unwrap_or_default());
        while let Some(directory) = next.pop() {
            found.insert(directory);
            next.extend(children.remove(&Some(directory)).unwrap_or_default());
        }
        found
    }

    /// Removes the delegations of these directories and the leased files in them, and returns their inodes. Other
    /// clients can then reach all files of these directories, but no entry of a subdirectory that stays delegated.
    pub fn release_with_files(&mut self, directories: &BTreeSet<InodeId>) -> Vec<InodeId> {
        let files = self.leased.iter().filter(|(_, place)| directories.contains(place)).map(|(file, _)| file);
        let held = directories.iter().filter(|directory| self.holds(**directory));
        let released: BTreeSet<InodeId> = held.chain(files).copied().collect();
        self.directories.retain(|directory, _| !released.contains(directory));
        self.leased.retain(|file, _| !released.contains(file));
        self.in_order.retain(|inode| !released.contains(inode));
        self.unseen.retain(|inode, place| !directories.contains(place) && !released.contains(inode));
        released.into_iter().collect()
    }

    /// Removes a directory's delegation. Returns whether the directory was delegated.
    pub fn release(&mut self, directory: InodeId) -> bool {
        let was_held = self.directories.remove(&directory).is_some();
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
            if self.directories.remove(&oldest).is_some() || self.leased.remove(&oldest).is_some() {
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
        self.leased.entry(inode).and_modify(|place| *place = directory);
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
            in_order.retain(|inode| directories.contains_key(inode) || leased.contains_key(inode));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set<const N: usize>(inodes: [u64; N]) -> BTreeSet<InodeId> {
        inodes.map(InodeId).into()
    }

    /// The existing directories 1 and 5, with 2 and 3 in 1, and 4 in 2.
    fn tree() -> DelegatedInodes {
        let mut held = DelegatedInodes::default();
        for (directory, parent) in [(1, None), (2, Some(1)), (3, Some(1)), (4, Some(2)), (5, None)] {
            held.take(InodeId(directory), parent.map(InodeId));
        }
        held
    }

    #[test]
    fn a_tree_has_the_directories_that_were_created_in_it() {
        let held = tree();
        assert_eq!([1, 2, 5].map(|top| held.below(InodeId(top))), [set([2, 3, 4]), set([4]), set([])]);
        assert_eq!([4, 3, 5].map(|one| held.around(InodeId(one))), [set([4]), set([2, 3, 4]), set([1, 2, 3, 4, 5])]);
    }

    #[test]
    fn files_are_released_with_the_directory_in_which_they_are_now() {
        let (mut held, [two, three]) = (tree(), [2, 3].map(InodeId));
        let [stays, leaves, arrives, new, other] = [10, 11, 12, 13, 14].map(InodeId);
        for (file, directory) in [(stays, two), (leaves, two), (arrives, three)] {
            held.take_leased(file, directory);
        }
        for (file, directory) in [(leaves, three), (arrives, two), (new, two), (other, three)] {
            held.put_unseen(file, directory);
        }
        assert_eq!(held.directory_of(arrives), Some(two));
        assert_eq!(held.release_with_files(&set([2])), [two, stays, arrives]);
        let places = [stays, arrives, new, leaves, other].map(|file| held.place_of(file));
        assert_eq!(places, [None, None, None, Some(three), Some(three)]);
        assert!(held.holds(InodeId(4)) && !held.in_order.contains(&two));
    }
}
