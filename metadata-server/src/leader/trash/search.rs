//! Remembers how far the leader has searched the trash for entries to evict, and decides when it starts again.

use std::time::Duration;

use crate::namespace::trash::victims::{Position, Victims};

/// The pause for each skipped entry or extent before it is examined again. Examining one takes about a twentieth of it.
const PAUSE_PER_SKIP: Duration = Duration::from_micros(200);
/// The pause if no skipped entry can become useful. A clock that steps back can still put entries among them.
const LONG_PAUSE: Duration = Duration::from_secs(3600);

/// One pass through the trash, from the oldest entry to the latest.
#[derive(Clone, Copy, Default)]
pub(super) struct Search {
    pub(super) position: Position,
    skipped: u64,
    may_change: bool,
    /// When the pass first found enough, or reached the latest entry.
    rested: Option<Duration>,
}

impl Search {
    /// Returns the pass that takes the next step.
    pub(super) fn at(self, now: Duration) -> Self {
        let skipped = u32::try_from(self.skipped).unwrap_or(u32::MAX);
        let pause = if self.may_change { PAUSE_PER_SKIP * skipped } else { LONG_PAUSE };
        if self.rested.is_some_and(|rested| now >= rested + pause) { Self::default() } else { self }
    }

    /// Returns the pass after a step.
    pub(super) fn after(self, step: &Victims, has_enough: bool, now: Duration) -> Self {
        Self {
            position: step.next,
            skipped: self.skipped + step.skipped,
            may_change: self.may_change || step.may_change,
            rested: self.rested.or((has_enough || step.is_at_end).then_some(now)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_entries_are_examined_again_after_a_pause_that_follows_their_number() {
        let restart_s = |skipped, may_change, is_at_end, has_enough| {
            let step = Victims { skipped, may_change, is_at_end, ..Victims::default() };
            let search = Search::default().after(&step, has_enough, Duration::ZERO);
            (0..5000).find(|second| search.at(Duration::from_secs(*second)).skipped == 0)
        };
        assert_eq!([5000, 5001, 1_000_000].map(|skipped| restart_s(skipped, true, true, false)), [1, 2, 200].map(Some));
        assert_eq!(restart_s(5000, true, false, true), Some(1));
        assert_eq!(restart_s(5000, false, true, false), Some(3600), "entries without blocks never gain any");
        assert_eq!(restart_s(5000, true, false, false), None, "a pass that is under way continues");
    }
}
