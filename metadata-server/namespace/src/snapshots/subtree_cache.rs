//! Remembers which inodes lie in a subtree, so that the requests about a snapshot do not climb to its directory again
//! and again. Each answer is stored with the state that it describes, and therefore never becomes wrong. The cache
//! contains no permissions, and `apply` does not use it.

use std::collections::BTreeMap;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

/// A state of the directory tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Moment {
    Snapshot(SnapshotId),
    /// The live tree after this many moves.
    Live {
        moves: u64,
    },
}

/// A directory and everything below it, in one state.
type Subtree = (Moment, InodeId);
type Answers = BTreeMap<(Subtree, InodeId), bool>;

/// The recently used answers. It keeps at least `subtree_answers` of them, and at most twice as many.
#[derive(Default)]
pub struct SubtreeCache(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    newer: Answers,
    /// These answers are dropped when `newer` is full.
    older: Answers,
}

impl SubtreeCache {
    pub(super) fn get(&self, subtree: Subtree, inode: InodeId) -> Option<bool> {
        let generations = self.0.lock();
        if let Some(is_inside) = generations.newer.get(&(subtree, inode)) {
            return Some(*is_inside);
        }
        let is_inside = *generations.older.get(&(subtree, inode))?;
        drop(generations);
        self.extend(subtree, [(inode, is_inside)]);
        Some(is_inside)
    }

    /// Adds answers. The lock is held for only one at a time, because a deep search has very many.
    pub(super) fn extend(&self, subtree: Subtree, answers: impl IntoIterator<Item = (InodeId, bool)>) {
        for (inode, is_inside) in answers {
            let dropped = self.0.lock().insert((subtree, inode), is_inside);
            drop(dropped);
        }
    }
}

impl Generations {
    /// Returns the answers that have made room.
    fn insert(&mut self, question: (Subtree, InodeId), is_inside: bool) -> Option<Answers> {
        self.newer.insert(question, is_inside);
        let is_full = self.newer.len() >= tunables().subtree_answers;
        is_full.then(|| std::mem::replace(&mut self.older, std::mem::take(&mut self.newer)))
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::tunables::Tunables;

    use super::*;

    #[test]
    fn an_answer_stays_while_it_is_used_and_goes_when_it_is_not() {
        Tunables { subtree_answers: 4, ..Tunables::PRODUCTION }.install();
        let (cache, subtree) = (SubtreeCache::default(), (Moment::Snapshot(SnapshotId(1)), InodeId::ROOT));
        cache.extend(subtree, [(InodeId(2), true), (InodeId(3), false), (InodeId(4), true)]);
        for other in 10..100 {
            cache.extend(subtree, [(InodeId(other), true)]);
            assert_eq!([2, 3].map(|used| cache.get(subtree, InodeId(used))), [Some(true), Some(false)]);
            let generations = cache.0.lock();
            assert!(generations.newer.len() + generations.older.len() <= 8);
        }
        assert_eq!(cache.get(subtree, InodeId(4)), None);
        assert_eq!(cache.get((Moment::Live { moves: 1 }, InodeId::ROOT), InodeId(2)), None);
    }
}
