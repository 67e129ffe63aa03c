//! Decides which proposal is next. Each proposal belongs to a lane, and keeps its order within the lane. The next lane
//! is the one that will have had the least recent work after its first proposal.
//!
//! The oldest proposal takes precedence once it has been overtaken by as much work as it needs itself. A proposal
//! therefore waits at most about twice as long as it would in order of arrival, whatever its lane has been charged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The most work that counts against a lane. A stall of the disk is charged to the commands that it happens to delay.
const MAX_RECENT_WORK: Duration = Duration::from_millis(250);

/// An item with the properties that decide its turn.
pub(super) struct Queued<K, T> {
    pub(super) lane: K,
    /// If this is false, the item leaves the queue after all earlier items of all lanes.
    pub(super) may_overtake: bool,
    /// The estimated work, which is charged to the lane when the item leaves the queue.
    pub(super) work: Duration,
    pub(super) item: T,
}

#[derive(Default)]
struct Lane {
    /// The work that the lane has had. Only the part above the queue's `base` is recent.
    served: Duration,
    numbers: VecDeque<u64>,
    /// The lane's element of the queue's `candidates`.
    candidate: Option<(Duration, u64)>,
}

pub(super) struct FairQueue<K, T> {
    /// The items, numbered in order of arrival.
    waiting: BTreeMap<u64, Queued<K, T>>,
    arrivals: u64,
    lanes: BTreeMap<K, Lane>,
    /// The first items of the lanes, if they may overtake, by the work that the lane will have had afterwards.
    candidates: BTreeSet<(Duration, u64)>,
    /// The work with which a new lane starts, so that a lane saves nothing up while it is unused.
    base: Duration,
    /// The work that has overtaken the oldest items, and that they have not made up for yet.
    overtaken: Duration,
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    pub(super) fn new() -> Self {
        let (waiting, arrivals, lanes, candidates, base, overtaken) = Default::default();
        Self { waiting, arrivals, lanes, candidates, base, overtaken }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, queued: Queued<K, T>) {
        let (key, number) = (queued.lane, self.arrivals);
        self.arrivals += 1;
        self.waiting.insert(number, queued);
        self.update(key, |lane| lane.numbers.push_back(number));
    }

    /// Removes the item whose turn it is, if it `fits`.
    pub(super) fn pop_if(&mut self, fits: impl FnOnce(&T) -> bool) -> Option<Queued<K, T>> {
        let (&oldest, first) = self.waiting.first_key_value()?;
        let number = self.candidates.first().filter(|_| self.overtaken < first.work).map_or(oldest, |best| best.1);
        let Queued { item, work, .. } = self.waiting.get(&number)?;
        if !fits(item) {
            return None;
        }
        let work = *work;
        self.overtaken = if number == oldest { self.overtaken.saturating_sub(work) } else { self.overtaken + work };
        self.remove(number, work)
    }

    /// Drops the oldest items for as long as they are abandoned.
    pub(super) fn drop_oldest(&mut self, is_abandoned: impl Fn(&T) -> bool) {
        while let Some((&oldest, first)) = self.waiting.first_key_value()
            && is_abandoned(&first.item)
        {
            self.remove(oldest, Duration::ZERO);
        }
    }

    /// Replaces the work that was charged for an item with the work that it took.
    pub(super) fn correct(&mut self, key: K, charged: Duration, took: Duration) {
        self.update(key, |lane| lane.served = (lane.served + took).saturating_sub(charged));
    }

    /// Forgets the work that all competing lanes have had, and the empty lanes that have had no more. Visits every lane.
    pub(super) fn age(&mut self) {
        let competing = self.lanes.values().filter(|lane| lane.candidate.is_some());
        self.base = competing.map(|lane| lane.served).min().unwrap_or(self.base);
        self.lanes.retain(|_, lane| lane.served > self.base || !lane.numbers.is_empty());
    }

    /// Removes an item that is the first of its lane.
    fn remove(&mut self, number: u64, charge: Duration) -> Option<Queued<K, T>> {
        let queued = self.waiting.remove(&number)?;
        self.update(queued.lane, |lane| {
            lane.numbers.pop_front();
            lane.served += charge;
        });
        if self.waiting.is_empty() {
            self.overtaken = Duration::ZERO;
        }
        Some(queued)
    }

    fn update(&mut self, key: K, change: impl FnOnce(&mut Lane)) {
        let lane = self.lanes.entry(key).or_default();
        if let Some(candidate) = lane.candidate {
            self.candidates.remove(&candidate);
        }
        lane.served = lane.served.max(self.base);
        change(lane);
        lane.served = lane.served.clamp(self.base, self.base + MAX_RECENT_WORK);
        let first = lane.numbers.front().and_then(|number| self.waiting.get_key_value(number));
        let first = first.filter(|(_, queued)| queued.may_overtake);
        lane.candidate = first.map(|(number, queued)| (lane.served + queued.work, *number));
        self.candidates.extend(lane.candidate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Duration = Duration::from_micros(30);
    const LARGE: Duration = Duration::from_millis(30);

    fn push(queue: &mut FairQueue<u32, ()>, lane: u32, work: Duration) {
        queue.push(Queued { lane, may_overtake: true, work, item: () });
    }

    /// Serves one item, whose lane sends another one at once.
    fn serve(queue: &mut FairQueue<u32, ()>) -> u32 {
        queue.age();
        let Queued { lane, work, .. } = queue.pop_if(|()| true).unwrap();
        push(queue, lane, work);
        lane
    }

    #[test]
    fn a_small_item_waits_for_at_most_one_large_item_at_any_point_of_a_round() {
        let mut queue = FairQueue::new();
        (0..64).for_each(|lane| push(&mut queue, lane, LARGE));
        for _ in 0..1000 {
            serve(&mut queue);
            push(&mut queue, 64, SMALL);
            let first = queue.pop_if(|()| true).unwrap().lane;
            if first != 64 {
                push(&mut queue, first, LARGE);
                assert_eq!(queue.pop_if(|()| true).unwrap().lane, 64);
            }
        }
    }

    #[test]
    fn lanes_share_the_work_whatever_the_number_and_size_of_their_items() {
        let mut queue = FairQueue::new();
        (0..96).for_each(|_| push(&mut queue, 0, LARGE));
        push(&mut queue, 1, LARGE / 10);
        let large = (0..1100).filter(|_| serve(&mut queue) == 0).count();
        assert!((95..=105).contains(&large), "{large}");
    }

    #[test]
    fn an_item_that_may_not_overtake_waits_for_at_most_twice_the_earlier_work() {
        let mut queue = FairQueue::new();
        (0..20).for_each(|_| push(&mut queue, 0, LARGE));
        queue.push(Queued { lane: 1, may_overtake: false, work: SMALL, item: () });
        (2..66).for_each(|lane| push(&mut queue, lane, LARGE));
        let before = Vec::from_iter((0..100).map(|_| serve(&mut queue)).take_while(|lane| *lane != 1));
        assert_eq!(before.iter().filter(|lane| **lane == 0).count(), 20);
        assert!((21..=41).contains(&before.len()), "{before:?}");
    }

    #[test]
    fn measured_work_counts_up_to_a_limit() {
        for (took, next) in [(MAX_RECENT_WORK / 2, 1), (MAX_RECENT_WORK * 2, 0)] {
            let mut queue = FairQueue::new();
            (0..2).for_each(|lane| push(&mut queue, lane, SMALL));
            queue.correct(0, SMALL, took + LARGE);
            queue.correct(1, SMALL, took);
            assert_eq!(serve(&mut queue), next);
        }
    }

    #[test]
    fn unused_lanes_and_abandoned_items_are_forgotten() {
        let mut queue = FairQueue::new();
        (0..100).for_each(|lane| push(&mut queue, lane, SMALL));
        assert!((0..50).all(|_| queue.pop_if(|()| true).is_some()));
        queue.drop_oldest(|()| false);
        assert!(queue.pop_if(|()| false).is_none() && !queue.is_empty());
        queue.drop_oldest(|()| true);
        push(&mut queue, 100, LARGE);
        assert_eq!([serve(&mut queue), serve(&mut queue)], [100, 100]);
        assert_eq!((queue.lanes.len(), queue.candidates.len()), (1, 1));
    }
}
