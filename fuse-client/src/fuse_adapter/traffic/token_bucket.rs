//! Spreads requests over time so that they keep to one rate. A request pays in installments, and starts with its last
//! one. It thus waits for its own bytes, and leaves little for the next request to wait for.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The most unused time that later requests can make up for. Without it, every late timer would lower the rate.
const BURST: Duration = Duration::from_millis(100);
/// The most time by which requests that could not wait delay the others.
const MAX_DEBT: Duration = Duration::from_secs(1);
/// A request up to this amount does not wait until the larger ones ahead of it have started.
const SMALL: u32 = 64 << 10;

/// One rate limit.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    per_second: u64,
    /// The time at which the next request may start.
    next: Mutex<Instant>,
    /// The installments get this lock in their order of arrival.
    queue: tokio::sync::Mutex<()>,
    /// Large requests pay one after another. Otherwise none would start until all were almost paid for.
    large: tokio::sync::Mutex<()>,
}

impl TokenBucket {
    /// Returns `None` for a rate of 0, which means that there is no limit.
    pub(crate) fn new(per_second: u64) -> Option<Self> {
        let (queue, large) = Default::default();
        (per_second > 0).then(|| Self { per_second, next: Mutex::new(Instant::now()), queue, large })
    }

    /// Charges a request if it need not wait.
    pub(crate) fn try_take(&self, amount: u32) -> bool {
        let mut next = self.next.lock();
        let is_due = amount <= self.installment() && *next <= Instant::now() && self.queue.try_lock().is_ok();
        if is_due {
            *next = self.after(*next, amount);
        }
        is_due
    }

    /// Waits until a request may start, and charges it.
    pub(crate) async fn take(&self, mut amount: u32) {
        let _turn = if amount > SMALL { Some(self.large.lock().await) } else { None };
        while amount > self.installment() {
            self.pay(self.installment()).await;
            amount -= self.installment();
        }
        self.pay(amount).await;
    }

    /// Returns the amount for a tenth of a second.
    fn installment(&self) -> u32 {
        u32::try_from(self.per_second.div_ceil(10)).unwrap_or(u32::MAX)
    }

    async fn pay(&self, amount: u32) {
        let _first = self.queue.lock().await;
        let mut due = *self.next.lock();
        while Instant::now() < due {
            tokio::time::sleep_until(due.min(Instant::now() + BURST / 4)).await;
            // A refund shortens the wait. New debts must not extend it, or it might never end.
            due = due.min(*self.next.lock());
        }
        let mut next = self.next.lock();
        *next = self.after(*next, amount);
    }

    /// Charges a request that cannot wait.
    pub(crate) fn overdraw(&self, amount: u32) {
        let mut next = self.next.lock();
        *next = self.after(*next, amount).min(Instant::now() + MAX_DEBT).max(*next);
    }

    /// Returns the part of a charge that the request has not used.
    pub(crate) fn refund(&self, amount: u32) {
        let mut next = self.next.lock();
        *next = next.checked_sub(self.time_for(amount)).unwrap_or(*next);
    }

    fn after(&self, next: Instant, amount: u32) -> Instant {
        next + next.elapsed().saturating_sub(BURST) + self.time_for(amount)
    }

    fn time_for(&self, amount: u32) -> Duration {
        Duration::from_nanos(u64::from(amount) * 1_000_000_000 / self.per_second)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::{join, join_all};

    use super::*;

    async fn tenths_of_seconds(work: impl Future) -> u128 {
        let begun = Instant::now();
        work.await;
        (begun.elapsed().as_millis() + 50) / 100
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_holds_for_small_and_large_requests() {
        for amount in [1, 100, 20_000] {
            let bucket = TokenBucket::new(4000).unwrap();
            let requests = (0..20_000 / amount).map(|_| bucket.take(amount));
            assert_eq!(tenths_of_seconds(join_all(requests).then(|_| bucket.take(0))).await, 50, "{amount}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_waits_for_its_own_bytes_and_only_small_ones_overtake_it() {
        for (amount, expected) in [(1, (99, 2)), (SMALL, (100, 2)), (SMALL + 1, (99, 101))] {
            let bucket = TokenBucket::new(u64::from(10 * SMALL)).unwrap();
            assert!(!bucket.try_take(SMALL + 1) && bucket.try_take(SMALL));
            bucket.refund(SMALL);
            let [large, other] = [100 * SMALL, amount].map(|amount| tenths_of_seconds(bucket.take(amount)));
            assert_eq!(join(large, other).await, expected, "{amount}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_bucket_saves_only_a_short_burst() {
        for (idle_ms, expected) in [(55, 6), (60_000, 11)] {
            let bucket = TokenBucket::new(100).unwrap();
            tokio::time::sleep(Duration::from_millis(idle_ms)).await;
            assert_eq!((0..100).filter(|_| bucket.try_take(1)).count(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn debts_are_bounded_and_refunds_shorten_a_wait() {
        let bucket = TokenBucket::new(10).unwrap();
        for (debt, expected) in [(9, 9), (500, 10)] {
            bucket.overdraw(debt);
            assert_eq!(tenths_of_seconds(bucket.take(0)).await, expected);
        }
        bucket.overdraw(10);
        let refunded = join(bucket.take(1), async { bucket.refund(7) });
        assert_eq!(tenths_of_seconds(refunded).await, 3);
    }
}
