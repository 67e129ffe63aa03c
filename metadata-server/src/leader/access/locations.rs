//! Determines whether inodes are inside granted directories, and caches the results.

use std::collections::{BTreeMap, HashMap};

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

use crate::namespace::ancestry;
use crate::namespace::snapshots::SubtreeCache;
use crate::storage::{ReadView, StorageError};

/// The number of parts of the cache. Each has its own lock, and grows and is cleared independently.
const PARTS: usize = 32;
/// The maximum number of answers in a part. A full part is cleared.
const ANSWERS_PER_PART: usize = 500_000 / PARTS;

/// A granted directory and an inode.
type Key = (InodeId, InodeId);

/// The results are valid only for the state from which they were read. A dry run works on a temporary copy of the
/// state, and must therefore use a separate `Locations`.
#[derive(Default)]
pub(crate) struct Locations {
    parts: [Mutex<Part>; PARTS],
    /// The locations of inodes in snapshots.
    pub(crate) in_snapshots: SubtreeCache,
}

/// Whether inodes are inside granted directories. The answers are valid until any inode is moved. A file that is outside
/// has no answer, because a new hard link could bring it inside.
#[derive(Default)]
struct Part {
    moves: u64,
    known: HashMap<Key, bool>,
}

impl Part {
    fn get(&self, moves: u64, key: Key) -> Option<bool> {
        self.known.get(&key).copied().filter(|_| self.moves == moves)
    }

    /// Adds an answer, unless it comes from an older view than the other answers.
    fn insert(&mut self, moves: u64, key: Key, is_inside: bool) {
        if moves < self.moves {
            return;
        }
        if moves > self.moves || self.known.len() >= ANSWERS_PER_PART {
            *self = Self { moves, known: HashMap::new() };
        }
        self.known.insert(key, is_inside);
    }
}

impl Locations {
    /// Returns whether an inode is inside the subtree of a directory.
    pub(crate) fn lies_within(
        &self,
        view: &dyn ReadView,
        inode: InodeId,
        ancestor: InodeId,
    ) -> Result<bool, StorageError> {
        if ancestor == InodeId::ROOT || inode == ancestor {
            return Ok(true);
        }
        let moves = ancestry::moves(view)?;
        let cached = |at: InodeId| self.part_of(at).lock().get(moves, (ancestor, at));
        if let Some(is_inside) = cached(inode) {
            return Ok(is_inside);
        }
        let mut visited = BTreeMap::from([(ancestor, true)]);
        let is_inside = ancestry::is_in_cached_subtree(view, inode, &mut visited, &cached)?;
        visited.remove(&ancestor);
        visited.extend(is_inside.then_some((inode, true)));
        for (at, is_inside) in visited {
            self.part_of(at).lock().insert(moves, (ancestor, at), is_inside);
        }
        Ok(is_inside)
    }

    fn part_of(&self, inode: InodeId) -> &Mutex<Part> {
        &self.parts[inode.0 as usize % PARTS]
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use cairn_proto::protocol::metadata::NewNode;

    use super::*;
    use crate::namespace::test_kit::builders::{ROOT, move_to};
    use crate::namespace::test_kit::machine::Machine;
    use crate::namespace::test_kit::scans::Counting;

    #[test]
    fn an_older_view_neither_uses_nor_changes_the_newer_answers() {
        let mut machine = Machine::new();
        let session = machine.open_session();
        let mut make = |parent, name, node| machine.create(session, parent, name, node, None).inode;
        let [from, to] = ["from", "to"].map(|name| make(ROOT, name, NewNode::Directory));
        let moved = make(from, "moved", NewNode::Directory);
        let file = make(moved, "file", NewNode::File);
        let before = machine.base.clone();
        machine.mutate(session, move_to(from, "moved", to)).unwrap();

        let locations = Locations::default();
        // Returns the answer, and how many of the file's names were read for it.
        let locate = |view: &dyn ReadView, granted| {
            let counting = Counting(view, Cell::new(0));
            (locations.lies_within(&counting, file, granted).unwrap(), counting.1.get())
        };
        assert_eq!([from, from, to].map(|granted| locate(&before, granted)), [(true, 1), (true, 0), (false, 1)]);
        assert_eq!([from, to].map(|granted| locate(&machine.base, granted)), [(false, 1), (true, 1)]);
        assert_eq!([from, to].map(|granted| locate(&before, granted)), [(true, 1), (false, 1)]);
        assert_eq!([from, to].map(|granted| locate(&machine.base, granted)), [(false, 1), (true, 0)]);
    }

    #[test]
    fn only_a_full_part_is_cleared() {
        let mut part = Part::default();
        (0..ANSWERS_PER_PART as u64).for_each(|number| part.insert(0, (ROOT, InodeId(number)), true));
        assert_eq!(part.known.len(), ANSWERS_PER_PART);
        part.insert(0, (ROOT, InodeId(u64::MAX)), true);
        assert_eq!(part.known.len(), 1);
    }
}
