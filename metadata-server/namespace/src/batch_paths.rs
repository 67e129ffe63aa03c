//! Computes the path that an inode has after some of a batch's operations have been applied. The module combines the
//! stored directory entries with the changes that those operations have made.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Mutation, RenameMode};

use super::{ancestry, read};
use crate::storage::ReadView;

/// The maximum length of a path, in bytes. The limit also ends the search if a client's operations form a cycle.
const MAX_PATH_BYTES: usize = 4096;

/// A directory and a name in it.
type Place = (InodeId, Bytes);

/// Resolves paths during a batch. An entry that cannot be read counts as unknown, because paths are only informational.
pub struct BatchPaths<'v> {
    view: &'v dyn ReadView,
    operations: usize,
    /// The entries that operations have changed. None means that the name was removed.
    changed: BTreeMap<Place, Option<InodeId>>,
    /// The names that an inode has or had.
    places: BTreeMap<InodeId, Vec<Place>>,
}

impl<'v> BatchPaths<'v> {
    /// Starts with the state before a batch. `operations` is the number of operations in the batch.
    pub fn new(view: &'v dyn ReadView, operations: usize) -> Self {
        Self { view, operations, changed: BTreeMap::new(), places: BTreeMap::new() }
    }

    /// Applies a successful operation. `number` is the number of the inode that the operation creates.
    pub fn apply(&mut self, mutation: &Mutation, number: Option<InodeId>) {
        match mutation {
            Mutation::Create { parent, name, .. } if self.entry(&place(*parent, name)).is_none() => {
                self.set(place(*parent, name), number);
            }
            Mutation::Link { inode, parent, name } => self.set(place(*parent, name), Some(*inode)),
            Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => {
                self.set(place(*parent, name), None);
            }
            Mutation::Rename { parent, name, new_parent, new_name, mode } => {
                let (from, to) = (place(*parent, name), place(*new_parent, new_name));
                let (source, target) = (self.entry(&from), self.entry(&to));
                // A rename between two names of one file changes nothing.
                if source != target {
                    self.set(from, target.filter(|_| *mode == RenameMode::Exchange));
                    self.set(to, source);
                }
            }
            _ => {}
        }
    }

    /// Returns the path of a name in a directory.
    pub fn of_name(&mut self, parent: InodeId, name: &Name) -> Vec<u8> {
        self.path(parent, &[b"/", name.as_bytes()].concat())
    }

    /// Returns a path of an inode. It is empty for the root.
    pub fn of_inode(&mut self, inode: InodeId) -> Vec<u8> {
        self.path(inode, b"")
    }

    /// Returns the path of an inode followed by `suffix`. If the path gets too long or an inode has no known name, the
    /// path starts with `inode N`.
    fn path(&mut self, inode: InodeId, suffix: &[u8]) -> Vec<u8> {
        let mut length = suffix.len();
        let Ok((top, path)) = ancestry::path::<!>(inode, usize::MAX, |at| {
            Ok(self.place_of(at).filter(|(_, name)| {
                length += 1 + name.len();
                length <= MAX_PATH_BYTES
            }))
        });
        let start = if top == InodeId::ROOT { String::new() } else { format!("inode {top}") };
        [start.as_bytes(), &path, suffix].concat()
    }

    fn entry(&self, place: &Place) -> Option<InodeId> {
        match self.changed.get(place) {
            Some(inode) => *inode,
            None => Some(read::entry(self.view, place.0, &place.1).ok()??.inode),
        }
    }

    fn set(&mut self, place: Place, inode: Option<InodeId>) {
        if let Some(inode) = inode {
            self.load(inode).push(place.clone());
        }
        self.changed.insert(place, inode);
    }

    fn place_of(&mut self, inode: InodeId) -> Option<Place> {
        self.load(inode);
        let is_current = |place: &&Place| self.changed.get(*place).is_none_or(|now| *now == Some(inode));
        self.places[&inode].iter().find(is_current).cloned()
    }

    fn load(&mut self, inode: InodeId) -> &mut Vec<Place> {
        let stored = |(parent, cookie)| Some((parent, ancestry::name_at(self.view, parent, cookie).ok()?));
        // An inode may have very many names, so the code reads at most `self.operations` of them. That number is
        // enough, because each preceding operation of the batch has removed at most one name. If the inode has any name
        // left, at least one of the names that are read is still valid.
        let names = || ancestry::entries_of(self.view, inode, self.operations).unwrap_or_default();
        self.places.entry(inode).or_insert_with(|| names().into_iter().filter_map(stored).collect())
    }
}

fn place(parent: InodeId, name: &Name) -> Place {
    (parent, Bytes::copy_from_slice(name.as_bytes()))
}
