//! Tracks the items (inodes or directory entries) that this client's in-flight mutations affect. Those items are
//! neither served from memory nor cached until the mutation ends. If two mutations overlap, the client cannot know
//! which was applied last. The client therefore drops the items that both mutations affect.

use std::collections::BTreeMap;

/// The items of one kind that in-flight mutations affect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct InFlightMutations<K: Ord> {
    things: BTreeMap<K, Mark>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Mark {
    changes: u32,
    contested: bool,
}

impl<K: Ord> Default for InFlightMutations<K> {
    fn default() -> Self {
        Self { things: BTreeMap::new() }
    }
}

impl<K: Ord + Clone> InFlightMutations<K> {
    pub(super) fn contains(&self, thing: &K) -> bool {
        self.things.contains_key(thing)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.things.is_empty()
    }

    pub(super) fn begin(&mut self, thing: &K) {
        let mark = self.things.entry(thing.clone()).or_default();
        mark.changes += 1;
        mark.contested |= mark.changes > 1;
    }

    /// Records the end of one mutation of an item. Returns whether another mutation of the same item was in flight at
    /// the same time.
    pub(super) fn end(&mut self, thing: &K) -> bool {
        let Some(mark) = self.things.get_mut(thing) else { return true };
        mark.changes -= 1;
        let contested = mark.contested;
        if mark.changes == 0 {
            self.things.remove(thing);
        }
        contested
    }
}
