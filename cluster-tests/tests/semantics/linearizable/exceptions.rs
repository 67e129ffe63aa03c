//! Applies the exceptions that Linux's own caches make necessary, and limits how often each may apply. Without limits,
//! a fault that looked like one of the exceptions could hide any number of wrong observations.
//!
//! Each limit is a share of the observations to which the exception can apply, and is several times the share on a
//! busy machine. Only the limit for stats is closer, because more than half of them overlap with a change of a name.

use cairn_cluster_tests::checker::{Call, Operation};

use super::entry_race;
use super::recorder::Seen;

/// Each limit is higher by this number, so that chance cannot fail a short run.
const MARGIN: usize = 20;

/// Removes or relaxes the observations to which an exception applies. An exceeded limit is recorded as a fault.
pub(super) fn apply(seen: &mut Seen) {
    entry_race::take_opens(&mut seen.path_lookups, &mut seen.operations);
    let facts = |is: fn(&Call) -> bool| seen.operations.iter().filter(|Operation { call, .. }| is(call)).count();
    let calls = |kind: &str| seen.kinds.get(kind).map_or(0, |kind| kind.done as usize);
    let (sizes, stats) =
        (facts(|call| matches!(call, Call::Size { .. })), facts(|call| matches!(call, Call::Stat { .. })));
    let (pages, lookups) = (seen.through_pages.len(), seen.path_lookups.len());
    let (reads, listings, all) = (calls("read"), calls("readdir"), seen.calls() as usize);

    let beside_growth = seen.leave_out_sizes_beside_growth();
    let beside_writes = seen.take_in_reads_from_pages();
    let widened = entry_race::widen_lookups(&mut seen.path_lookups, &seen.operations);
    seen.operations.append(&mut seen.path_lookups);
    let beside_changes = seen.leave_out_stats_beside_changes();
    let listed_twice = seen.judge_names_listed_twice();

    for (what, count, of, max_percent) in [
        ("sizes and ends of reads during an extending truncate on the same mount", beside_growth, sizes + pages, 10),
        ("pages that were read during a write to them on the same mount", beside_writes, pages, 10),
        ("path lookups during a change of the same entry on the same mount", widened, lookups, 25),
        ("stats during a change of a name on the same mount", beside_changes, stats, 95),
        ("names that a listing showed for two files during a rename", listed_twice, listings, 5),
        ("reads that the kernel ended at an older size", seen.cut as usize, reads, 25),
        ("calls that met a directory which Linux was moving to its new name", seen.stale as usize, all, 2),
    ] {
        let limit = of * max_percent / 100 + MARGIN;
        let text = format!("{what}: {count} of {of}, and the limit is {limit}");
        eprintln!("{text}");
        seen.broken.extend((count > limit).then_some(text));
    }
}

#[test]
fn an_exception_may_apply_up_to_its_limit() {
    let faults = |stale| {
        let mut seen = Seen { stale, unknown: 1000, ..Seen::default() };
        apply(&mut seen);
        seen.broken.len()
    };
    assert_eq!([40, 41].map(faults), [0, 1]);
}
