//! Decides which scheduled snapshots have expired. Every rule counts snapshots and none measures their age, so neither a
//! wrong clock nor a long pause can make all snapshots expire.

use std::collections::BTreeSet;

use cairn_proto::ids::SnapshotId;
use cairn_proto::protocol::snapshots::{Schedule, SnapshotStatus, month_of};

const HOUR_S: i64 = 3600;
const DAY_S: i64 = 24 * HOUR_S;
/// The first day of 1970 was a Thursday, which is three days after the start of its week.
const EPOCH_WEEKDAY: i64 = 3;

/// Returns the period of a rule in which a snapshot was created.
type Period = fn(&SnapshotStatus) -> i64;

/// Returns the scheduled snapshots that no rule keeps. `snapshots` must be ordered from oldest to newest.
pub fn expired(schedule: &Schedule, snapshots: &[SnapshotStatus]) -> Vec<SnapshotId> {
    let rules: [(u32, Period); 5] = [
        (schedule.keep_last, |snapshot| snapshot.id.0 as i64),
        (schedule.hourly, |snapshot| snapshot.created.seconds.div_euclid(HOUR_S)),
        (schedule.daily, |snapshot| snapshot.created.seconds.div_euclid(DAY_S)),
        (schedule.weekly, |snapshot| (snapshot.created.seconds.div_euclid(DAY_S) + EPOCH_WEEKDAY).div_euclid(7)),
        (schedule.monthly, |snapshot| month_of(snapshot.created)),
    ];
    let scheduled = || snapshots.iter().filter(|snapshot| snapshot.is_scheduled);
    let mut kept = BTreeSet::new();
    for (count, period) in rules {
        let mut seen = BTreeSet::new();
        let newest_of_each = scheduled().rev().filter(|snapshot| seen.insert(period(snapshot)));
        kept.extend(newest_of_each.take(count as usize).map(|snapshot| snapshot.id));
    }
    scheduled().map(|snapshot| snapshot.id).filter(|id| !kept.contains(id)).collect()
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::Timestamp;
    use cairn_proto::ids::SnapshotUuid;
    use cairn_proto::protocol::snapshots::name_for_time;

    use super::*;

    const NOTHING: Schedule = Schedule { every_s: 1, keep_last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0 };
    /// 2027-01-01 00:00:00 UTC, a Friday.
    const NEW_YEAR: i64 = 1_798_761_600;

    /// Runs a schedule that creates a snapshot at each of these times, and returns the names that remain.
    fn remaining(schedule: Schedule, times: impl IntoIterator<Item = i64>) -> Vec<String> {
        let mut snapshots = Vec::new();
        for (id, seconds) in (1..).map(SnapshotId).zip(times) {
            let created = Timestamp { seconds, nanos: 0 };
            let name = name_for_time(created);
            snapshots.push(SnapshotStatus { id, uuid: SnapshotUuid(0), name, created, is_scheduled: true });
            let expired = expired(&schedule, &snapshots);
            snapshots.retain(|snapshot| !expired.contains(&snapshot.id));
        }
        snapshots.into_iter().map(|snapshot| snapshot.name).collect()
    }

    #[test]
    fn each_rule_keeps_the_newest_snapshot_of_its_last_periods() {
        let schedule = Schedule { keep_last: 2, hourly: 3, daily: 2, weekly: 2, monthly: 3, ..NOTHING };
        let until_march_third = (0..=61 * 48 + 25).map(|half_hours| NEW_YEAR + half_hours * 1800);
        assert_eq!(
            remaining(schedule, until_march_third),
            [
                "2027-01-31_233000",
                "2027-02-28_233000",
                "2027-03-02_233000",
                "2027-03-03_103000",
                "2027-03-03_113000",
                "2027-03-03_120000",
                "2027-03-03_123000"
            ]
        );
        let days = (0..5).map(|day| NEW_YEAR + day * DAY_S);
        assert_eq!(remaining(Schedule { weekly: 9, ..NOTHING }, days), ["2027-01-03_000000", "2027-01-05_000000"]);
    }

    #[test]
    fn a_jump_of_the_clock_costs_only_one_snapshot() {
        let days = [0, 1, 2, 3650, 3].map(|day| NEW_YEAR + day * DAY_S);
        assert_eq!(
            remaining(Schedule { daily: 4, ..NOTHING }, days),
            ["2027-01-02_000000", "2027-01-03_000000", "2036-12-29_000000", "2027-01-04_000000"]
        );
    }

    #[test]
    fn manual_snapshots_neither_expire_nor_count() {
        let snapshot = |id, is_scheduled| SnapshotStatus {
            id: SnapshotId(id),
            uuid: SnapshotUuid(0),
            name: id.to_string(),
            created: Timestamp::default(),
            is_scheduled,
        };
        let snapshots = [snapshot(1, false), snapshot(2, true), snapshot(3, true), snapshot(4, false)];
        assert_eq!(expired(&Schedule { keep_last: 1, ..NOTHING }, &snapshots), [SnapshotId(2)]);
    }
}
