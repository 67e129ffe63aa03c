//! Tests of the transitions of a file's lease: one rule each, and seeded runs in which requests and releases overlap.

use std::time::Duration;

use cairn_proto::ids::{InodeId, LeaseGeneration};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::LeaseEvent::{Announced, Begin, Created, End, Granted, StopBuffering};
use super::ReleasePhase::{Sending, TurnOver, WritesWait};
use super::{CacheLimits, FileLease, InFlightRequest, LeaseCache, LeaseEvent};
use crate::cluster::LeaseTime;

const FILE: InodeId = InodeId(2);
const NOW: Duration = Duration::from_secs(1);
const LATER: Duration = Duration::from_secs(2);
const TIME: LeaseTime =
    LeaseTime { generation: LeaseGeneration(1), shared_expiry: LATER, exclusive_expiry: LATER, now: NOW };
const SEEDS: u64 = 500;

fn after(events: &[LeaseEvent]) -> FileLease {
    let mut lease = FileLease::default();
    events.iter().for_each(|event| lease.apply(*event));
    lease
}

/// Returns the rights, from the strongest to the weakest.
fn rights(lease: &FileLease, time: &LeaseTime) -> [bool; 4] {
    [lease.covers_pages(time), lease.may_buffer(time), lease.may_answer(time), lease.owns_memory()]
}

#[test]
fn each_step_of_a_release_takes_away_more_rights() {
    let steps = [Granted, Announced, StopBuffering, Begin(Sending)];
    let expected = [[true; 4], [false, true, true, true], [false, false, true, true], [false; 4]];
    for (done, expected) in expected.into_iter().enumerate() {
        assert_eq!(rights(&after(&steps[..=done]), &TIME), expected, "after {:?}", steps[done]);
    }
}

#[test]
fn a_lease_that_has_run_out_only_owns_the_memory() {
    let (lease, expired) = (after(&[Granted, Created]), LeaseTime { now: LATER, ..TIME });
    assert_eq!(rights(&lease, &expired), [false, false, false, true]);
    assert!(lease.is_unseen(&TIME) && !lease.is_unseen(&expired));
}

#[test]
fn a_new_lease_inherits_nothing() {
    assert_eq!(after(&[Created, Announced, StopBuffering, Granted]), after(&[Granted]));
    assert_eq!(after(&[Granted, Created, Announced, Begin(Sending), End(Sending), Granted]), after(&[Granted]));
}

#[test]
fn overlapping_releases_end_with_the_last_response() {
    let mut lease = after(&[Granted, Begin(Sending), Begin(Sending), End(Sending)]);
    assert!(lease.stops_writes() && !lease.may_ask(NOW));
    lease.apply(End(Sending));
    assert!(!lease.stops_writes() && lease.may_ask(NOW));
}

#[test]
fn the_end_of_a_turn_stops_lock_owners_first_and_writes_until_the_acknowledgment() {
    let mut lease = after(&[Granted, Begin(TurnOver), Announced]);
    assert!(lease.stops_lock_owners() && !lease.stops_writes(), "the kernel still has to store its pages");
    [Begin(WritesWait), StopBuffering, Begin(Sending), End(Sending)].into_iter().for_each(|event| lease.apply(event));
    assert!(lease.stops_lock_owners() && lease.stops_writes() && !lease.is_ending());
}

#[test]
fn overlapping_recalls_end_one_turn() {
    let mut lease = after(&[Granted, Begin(TurnOver), Begin(TurnOver)]);
    lease.turn().count_sync();
    lease.apply(End(TurnOver));
    lease.apply(End(TurnOver));
    assert!(lease.turn().count_sync(), "the previous turn had one fsync");
}

#[test]
#[cfg(debug_assertions)]
fn a_transition_out_of_order_is_detected() {
    let wrong: [&[LeaseEvent]; 8] = [
        &[Granted, End(Sending)],
        &[Begin(Sending), End(Sending), End(Sending)],
        &[Begin(Sending), Granted],
        &[Granted, StopBuffering, Granted],
        &[Begin(WritesWait)],
        &[Begin(TurnOver), End(WritesWait)],
        &[Begin(TurnOver), Begin(WritesWait), End(TurnOver)],
        &[Begin(TurnOver), End(TurnOver), End(TurnOver)],
    ];
    for events in wrong {
        let mut lease = after(&events[..events.len() - 1]);
        let panic = std::panic::catch_unwind(move || lease.apply(events[events.len() - 1])).unwrap_err();
        assert!(panic.downcast_ref::<String>().is_some_and(|text| text.contains("is not allowed")), "{events:?}");
    }
}

/// A step of a release.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Apply(LeaseEvent),
    BeginInCache,
    /// The cluster applies the message.
    Arrive,
    EndInCache,
}

use Step::{Apply, Arrive, BeginInCache, EndInCache};

const RECALL: &[Step] = &[
    BeginInCache,
    Apply(Announced),
    Apply(StopBuffering),
    Apply(Begin(Sending)),
    Arrive,
    EndInCache,
    Apply(End(Sending)),
];
/// The steps that follow `Begin(Sending)` for a lease that was recalled before it arrived.
const UNUSED: &[Step] = &[BeginInCache, Arrive, EndInCache, Apply(End(Sending))];

/// A client, and the cluster's record of its lease.
struct World {
    lease: FileLease,
    cache: LeaseCache,
    is_holder: bool,
    /// The request for the lease that is in flight, with its result once the cluster has applied it.
    request: Option<(InFlightRequest, Option<bool>)>,
    /// The remaining steps of each release.
    releases: Vec<Vec<Step>>,
    grants: u32,
}

impl World {
    fn new() -> Self {
        let cache = LeaseCache::new(CacheLimits { inodes: 4, names: 4 });
        Self { lease: FileLease::default(), cache, is_holder: false, request: None, releases: Vec::new(), grants: 0 }
    }

    /// An open requests the lease in any state.
    fn advance_request(&mut self, is_granted: bool) {
        match self.request.take() {
            None => self.request = Some((self.cache.begin_exclusive_request(), None)),
            Some((request, None)) => {
                self.is_holder |= is_granted;
                self.request = Some((request, Some(self.is_holder)));
            }
            Some((request, Some(exclusive))) => {
                let (recalled, was_held) = (self.cache.exclusive_answered(request, Some(FILE)), self.lease.is_held());
                if self.lease.answered(exclusive, recalled, NOW) {
                    self.lease.apply(Begin(Sending));
                    self.releases.push(UNUSED.to_vec());
                }
                self.grants += u32::from(self.lease.is_held() && !was_held);
            }
        }
    }

    fn begin_recall(&mut self, steps: &[Step], after_turn: bool) {
        let mut steps = steps.to_vec();
        if after_turn {
            steps.insert(2, Apply(Begin(WritesWait)));
            steps.insert(0, Apply(Begin(TurnOver)));
            steps.extend([Apply(End(WritesWait)), Apply(End(TurnOver))]);
        }
        self.releases.push(steps);
    }

    fn advance_release(&mut self, which: usize) {
        match self.releases[which].remove(0) {
            Apply(event) => self.lease.apply(event),
            BeginInCache => self.cache.begin_lease_release(FILE),
            Arrive => self.is_holder = false,
            EndInCache => self.cache.end_lease_release(FILE),
        }
        self.releases.retain(|steps| !steps.is_empty());
    }

    /// Returns whether a release has applied `begin` but not `end`.
    fn is_between(&self, begin: LeaseEvent, end: LeaseEvent) -> bool {
        self.releases.iter().any(|steps| !steps.contains(&Apply(begin)) && steps.contains(&Apply(end)))
    }

    fn broken_rule(&self) -> Option<&'static str> {
        let lease = &self.lease;
        let is_sending = self.is_between(Begin(Sending), End(Sending));
        let must_stop_writes = is_sending || self.is_between(Begin(WritesWait), End(WritesWait));
        let rules = [
            ("only the holder has rights", self.is_holder || !lease.owns_memory()),
            ("a right includes the weaker ones", rights(lease, &TIME).is_sorted()),
            ("no request overtakes a release", !is_sending || !lease.may_ask(LATER)),
            ("no write follows the flush", !self.is_between(StopBuffering, End(Sending)) || !lease.may_buffer(&TIME)),
            (
                "no page follows the invalidation",
                !self.is_between(Announced, End(Sending)) || !lease.covers_pages(&TIME),
            ),
            ("writes wait for a release", !must_stop_writes || lease.stops_writes()),
            ("writes wait for nothing else", !self.releases.is_empty() || !lease.stops_writes()),
            ("locks wait for a turn", lease.stops_lock_owners() == self.is_between(Begin(TurnOver), End(TurnOver))),
        ];
        rules.into_iter().find(|(_, holds)| !holds).map(|(rule, _)| rule)
    }
}

/// Takes random steps, in which recalls follow `recall`. Returns the number of accepted leases, or the broken rule.
fn run(seed: u64, recall: &[Step]) -> Result<u32, &'static str> {
    let (mut world, mut random) = (World::new(), StdRng::seed_from_u64(seed));
    for step in 0.. {
        let (running, is_draining) = (world.releases.len(), step >= 400);
        match random.random_range(0..20) {
            0 if running < 3 && !is_draining => world.begin_recall(recall, random.random()),
            1..8 if !is_draining => world.advance_request(random.random_bool(0.8)),
            _ if running > 0 => world.advance_release(random.random_range(0..running)),
            _ if is_draining => break,
            _ => {}
        }
        world.broken_rule().map_or(Ok(()), Err)?;
    }
    (world.lease.is_held() || world.lease.may_ask(LATER)).then_some(world.grants).ok_or("the lease can return")
}

#[test]
fn the_rules_hold_in_random_orders_of_requests_and_releases() {
    let grants = (0..SEEDS).map(|seed| run(seed, RECALL).unwrap_or_else(|rule| panic!("seed {seed} breaks: {rule}")));
    assert!(u64::from(grants.sum::<u32>()) > SEEDS, "too few runs hold the lease");
}

#[test]
fn each_record_of_a_release_is_needed() {
    for omitted in [[BeginInCache, EndInCache], [Apply(Begin(Sending)), Apply(End(Sending))]] {
        let recall = Vec::from_iter(RECALL.iter().copied().filter(|step| !omitted.contains(step)));
        assert!((0..SEEDS).any(|seed| run(seed, &recall).is_err()), "{omitted:?}");
    }
}
