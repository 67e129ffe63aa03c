//! The bound on waiting leaves out the time in which the simulator held back commits during a call, and no other time.

use std::time::Duration;

use crate::bounded_waiting::{Waits, violation};

const SECOND: Duration = Duration::from_secs(1);

fn delay_for(waits: &Waits, seconds: u32) {
    let _delay = waits.begin_delay();
    waits.pass(seconds * SECOND);
}

#[test]
fn the_bound_is_ten_seconds_beside_any_number_of_late_commits() {
    for commits in 0..3 {
        for (rest, is_violation) in [(10 * SECOND, false), (Duration::from_millis(10_001), true)] {
            let waits = Waits::default();
            let begun = waits.now();
            (0..commits).for_each(|_| delay_for(&waits, 2));
            waits.pass(rest);
            waits.ended(0, begun, false);
            assert_eq!(violation(waits.longest(&[0])).is_some(), is_violation, "{commits} late commits and {rest:?}");
        }
    }
}

#[test]
fn delays_count_only_once_and_only_during_the_call() {
    let waits = Waits::default();
    let earlier = waits.begin_delay();
    waits.pass(3 * SECOND);
    let begun = waits.now();
    delay_for(&waits, 1);
    waits.pass(SECOND);
    drop(earlier);
    waits.pass(7 * SECOND);
    let _later = waits.begin_delay();
    waits.pass(SECOND);
    waits.ended(0, begun, false);
    waits.pass(4 * SECOND);
    assert_eq!(waits.longest(&[0]), 7 * SECOND);
}

#[test]
fn a_late_commit_does_not_hide_a_call_that_hangs() {
    let waits = Waits::default();
    let begun = waits.now();
    delay_for(&waits, 6);
    waits.pass(9 * SECOND);
    waits.ended(0, begun, false);
    waits.ended(1, begun, true);
    waits.ended(1, waits.now(), false);
    assert_eq!(waits.longest(&[0]), 9 * SECOND);
    assert_eq!(waits.longest(&[0, 1]), 15 * SECOND);
}
