//! The work of a request does not depend on the number of outstanding recalls.

use super::*;
use crate::lease::recall::LOOKUPS;

/// Returns how many recalls each kind of request looks up while so many are outstanding.
fn lookups(outstanding: u64) -> [u64; 5] {
    fn counted<T>(work: impl FnOnce() -> T) -> u64 {
        let before = LOOKUPS.get();
        work();
        LOOKUPS.get() - before
    }
    let mut table = table();
    let needs: Vec<Need> = (0..outstanding).map(|n| shows(InodeId(100 + n), [A, B][n as usize % 2])).collect();
    let snapshot = begin(&mut table, C, &needs, 0);
    let first = recalls(&mut table, A, 0)[0].1;
    while !recalls(&mut table, A, 0).is_empty() {}
    table.drain();
    let counts = [
        counted(|| table.recall_done(A, first, false, ms(1)).unwrap()),
        counted(|| table.poll(snapshot, ms(1))),
        counted(|| renew(&mut table, A, 1)),
        counted(|| recalls(&mut table, A, 1)),
        counted(|| table.record_open(A, &[X], ms(1))),
    ];
    assert!(!table.drain().contains(&Output::Wake(snapshot)), "only the last acknowledgment wakes the request");
    counts
}

#[test]
fn fifteen_thousand_recalls_cost_a_request_no_more_than_ten() {
    let few = lookups(10);
    assert!(few[..2].iter().all(|count| *count > 0), "{few:?}");
    assert_eq!(lookups(15_000), few);
}
