//! A fair semaphore whose number of permits can change while they are in use.

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The semaphore.
#[derive(Debug)]
pub(crate) struct Permits {
    free: Semaphore,
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    limit: usize,
    /// The permits that are free or in use. After the limit was lowered, there are more until their holders finish.
    existing: usize,
}

/// Permits that are in use until this value is dropped.
#[derive(Debug)]
pub(crate) struct Taken<'p>(&'p Permits, usize);

impl Permits {
    pub(crate) fn new(limit: usize) -> Self {
        Self { free: Semaphore::new(limit), counts: Mutex::new(Counts { limit, existing: limit }) }
    }

    /// Waits for permits. `count` must not exceed the lowest limit that is ever set.
    pub(crate) async fn take(&self, count: usize) -> Taken<'_> {
        self.free.acquire_many(count as u32).await.expect("the semaphore is never closed").forget();
        Taken(self, count)
    }

    /// Returns the number of permits that are not free.
    pub(crate) fn in_use(&self) -> usize {
        let counts = self.counts.lock();
        counts.existing - self.free.available_permits()
    }

    /// Replaces the limit by a function of it.
    pub(crate) fn change_limit(&self, change: impl FnOnce(usize) -> usize) {
        let mut counts = self.counts.lock();
        let (limit, existing) = (change(counts.limit), counts.existing);
        self.free.add_permits(limit.saturating_sub(existing));
        let removed = self.free.forget_permits(existing.saturating_sub(limit));
        *counts = Counts { limit, existing: existing.max(limit) - removed };
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        let mut counts = self.0.counts.lock();
        let removed = self.1.min(counts.existing - counts.limit);
        counts.existing -= removed;
        self.0.free.add_permits(self.1 - removed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_lower_limit_takes_effect_as_the_holders_finish() {
        let permits = Permits::new(2);
        let take_all = || std::iter::from_fn(|| permits.take(1).now_or_never()).collect::<Vec<_>>();
        permits.change_limit(|limit| limit + 3);
        let mut held = take_all();
        assert_eq!(held.len(), 5);
        held.truncate(4);
        permits.change_limit(|_| 2);
        for (holders, free) in [(4, 0), (2, 0), (1, 1), (0, 2)] {
            held.truncate(holders);
            assert_eq!(permits.in_use(), holders);
            assert_eq!(take_all().len(), free);
        }
    }
}
