//! Remembers which inodes lie in a subtree, so that the requests about a snapshot do not climb to its directory again
//! and again. Each answer is stored with the state that it describes, and therefore never becomes wrong. The cache
//! contains no permissions, and `apply` does not use it.

use std::num::NonZeroUsize;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::tunables::tunables;
use lru::LruCache;
use parking_lot::Mutex;

/// A state of the directory tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Moment {
    Snapshot(SnapshotId),
    /// The live tree after this many moves.
    Live {
        moves: u64,
    },
}

/// A directory and everything below it, in one state.
type Subtree = (Moment, InodeId);

/// The `subtree_answers` most recently used answers.
pub struct SubtreeCache(Mutex<LruCache<(Subtree, InodeId), bool>>);

impl Default for SubtreeCache {
    fn default() -> Self {
        let capacity = NonZeroUsize::new(tunables().subtree_answers).unwrap_or(NonZeroUsize::MIN);
        Self(Mutex::new(LruCache::sparse(capacity)))
    }
}

impl SubtreeCache {
    pub(super) fn get(&self, subtree: Subtree, inode: InodeId) -> Option<bool> {
        self.0.lock().get(&(subtree, inode)).copied()
    }

    /// Adds answers. The lock is held for only one at a time, because a deep search has very many.
    pub(super) fn extend(&self, subtree: Subtree, answers: impl IntoIterator<Item = (InodeId, bool)>) {
        for (inode, is_inside) in answers {
            self.0.lock().put((subtree, inode), is_inside);
        }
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
            assert_eq!(cache.0.lock().len(), 4);
        }
        assert_eq!(cache.get(subtree, InodeId(4)), None);
        assert_eq!(cache.get((Moment::Live { moves: 1 }, InodeId::ROOT), InodeId(2)), None);
    }
}
