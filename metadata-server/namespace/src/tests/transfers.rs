//! The record of the snapshots that a directory has received, and when the next transfer is overdue.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::snapshot_health::ReceivingDirectory;
use cairn_proto::protocol::snapshots::Schedule;

use super::tree::Files;
use crate::command::{Action, Outcome};
use crate::migrate::rules::Rule;
use crate::snapshots::{catalog, received};
use crate::test_kit::builders::{ROOT, remove_directory};

const HOUR: i64 = 3600;

fn start() -> (Files, InodeId) {
    let mut files = Files::at_level(Rule::BackupRecords.level());
    let directory = files.directory(ROOT, "copy");
    (files, directory)
}

/// Ends a transfer as a receiver does.
fn publish(files: &mut Files, snapshot: SnapshotId, name: &str) {
    let rename = Action::RenameSnapshot { snapshot, name: name.to_owned(), uuid: SnapshotUuid(9) };
    assert_eq!(files.machine.act(rename), Outcome::Snapshot(Ok(snapshot)));
}

fn receive(files: &mut Files, directory: InodeId, name: &str) -> SnapshotId {
    let snapshot = files.snapshot(directory);
    publish(files, snapshot, name);
    snapshot
}

fn expect(files: &mut Files, directory: InodeId, within_s: Option<u64>) -> Outcome {
    files.machine.act(Action::ExpectTransfers { directory, within_s })
}

/// Returns the state of a directory so many seconds after the last command.
fn after(files: &Files, directory: InodeId, seconds: i64) -> Option<ReceivingDirectory> {
    received::of(&files.machine.base, directory, Timestamp { seconds: files.machine.clock + seconds, nanos: 0 })
        .unwrap()
}

fn is_overdue(files: &Files, directory: InodeId, seconds: i64) -> bool {
    after(files, directory, seconds).unwrap().is_overdue()
}

#[test]
fn regular_transfers_are_expected_to_continue_unless_the_directory_has_a_schedule() {
    for (apart, is_regular) in [(6 * HOUR - 1, false), (6 * HOUR, true)] {
        let (mut files, copy) = start();
        let snapshot = receive(&mut files, copy, "monday");
        assert!(!is_overdue(&files, copy, 1000 * HOUR), "a single copy");
        files.machine.clock += apart - 1;
        publish(&mut files, snapshot, "monday");
        assert_eq!([36 * HOUR - 1, 36 * HOUR].map(|later| is_overdue(&files, copy, later)), [false, is_regular]);
        assert_eq!(is_overdue(&files, copy, -1000 * HOUR), is_regular, "the clock was wrong");
        let schedule = Some(Schedule { every_s: 1, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
        files.machine.act(Action::SetSnapshotSchedule { directory: copy, schedule });
        assert!(!is_overdue(&files, copy, 1000 * HOUR), "a restored directory");
        expect(&mut files, copy, Some(10));
        assert!(is_overdue(&files, copy, 10));
    }
}

#[test]
fn a_confirmation_is_a_transfer_but_makes_no_snapshot_younger() {
    let (mut files, copy) = start();
    let [older, newer] = ["monday", "tuesday"].map(|name| receive(&mut files, copy, name));
    files.machine.clock += 98;
    publish(&mut files, older, "monday");
    let found = after(&files, copy, 5).unwrap();
    assert_eq!((found.newest, found.transfer_age_s, found.transfers), (Some(("tuesday".into(), 105)), Some(5), 3));
    files.machine.act(Action::DeleteSnapshot { snapshot: newer });
    assert_eq!(after(&files, copy, 0).unwrap().newest, None);
    publish(&mut files, older, "monday");
    assert_eq!(after(&files, copy, 0).unwrap().newest.unwrap().0, "monday");
    let other = files.snapshot(copy);
    let refused = Action::RenameSnapshot { snapshot: other, name: "monday".into(), uuid: SnapshotUuid(8) };
    assert!(matches!(files.machine.act(refused), Outcome::Snapshot(Err(_))));
    assert_eq!(after(&files, copy, 0).unwrap().transfers, 4);
}

#[test]
fn an_expectation_starts_before_the_first_transfer_and_is_not_postponed_by_repeating_it() {
    let (mut files, copy) = start();
    let listed = |files: &Files| catalog::page(&files.machine.base, InodeId(0), 9, 999).unwrap().len();
    assert_eq!((expect(&mut files, copy, Some(10)), listed(&files)), (Outcome::Done, 1));
    expect(&mut files, copy, Some(10));
    assert_eq!([8, 9].map(|later| is_overdue(&files, copy, later)), [false, true]);
    expect(&mut files, copy, None);
    assert_eq!((after(&files, copy, 0), listed(&files)), (None, 0));
    for name in ["monday", "tuesday"] {
        files.machine.clock += 24 * HOUR;
        receive(&mut files, copy, name);
    }
    assert!(!is_overdue(&files, copy, 1000 * HOUR), "the expectation stays off");
    files.machine.clock += HOUR;
    expect(&mut files, copy, Some(10));
    assert_eq!([9, 10].map(|later| is_overdue(&files, copy, later)), [false, true]);
}

#[test]
fn the_most_urgent_directory_comes_first() {
    let (mut files, unexpected) = start();
    let [relaxed, urgent] = ["relaxed", "urgent"].map(|name| files.directory(ROOT, name));
    receive(&mut files, unexpected, "once");
    expect(&mut files, relaxed, Some(u64::MAX));
    expect(&mut files, urgent, Some(1));
    let all = received::all(&files.machine.base, files.machine.now()).unwrap();
    assert_eq!(Vec::from_iter(all.iter().map(|one| one.directory)), [urgent, relaxed, unexpected]);
}

#[test]
fn nothing_is_recorded_for_a_removed_directory_or_below_the_feature_level() {
    let mut files = Files::at_level(Rule::BackupRecords.level() - 1);
    let copy = files.directory(ROOT, "copy");
    let snapshot = receive(&mut files, copy, "monday");
    assert_eq!((expect(&mut files, copy, Some(1)), after(&files, copy, 0)), (Outcome::NotApplicable, None));
    files.machine.raise_to(Rule::BackupRecords.level());
    publish(&mut files, snapshot, "monday");
    assert_eq!(after(&files, copy, 0).unwrap().transfers, 1);
    files.mutate(remove_directory(ROOT, "copy"));
    publish(&mut files, snapshot, "monday");
    assert_eq!((expect(&mut files, copy, Some(1)), after(&files, copy, 0)), (Outcome::NotApplicable, None));
    files.machine.check();
}
