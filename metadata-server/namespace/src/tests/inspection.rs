//! The limits of what `cairnctl top` and `cairnctl info` are told.

use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::inspection::MAX_LISTED;

use super::tree::Files;
use crate::inspection::{details, visible_path};
use crate::test_kit::builders::ROOT;

#[test]
fn a_path_is_shown_up_to_4096_bytes_and_only_within_the_grant() {
    let mut files = Files::new();
    let deep = (0..16).fold(ROOT, |parent, _| files.directory(parent, &"x".repeat(249)));
    let [fits, too_long] = [95, 96].map(|length| files.directory(deep, &"y".repeat(length)));
    let length = |(folder, inode)| {
        visible_path(&files.machine.base, &Grant { folder, ..Grant::ALL }, inode).unwrap().map(|path| path.len())
    };
    let found = [(ROOT, fits), (ROOT, too_long), (deep, too_long), (fits, deep)].map(length);
    assert_eq!(found, [Some(4096), None, Some(97), None]);
}

#[test]
fn the_newest_snapshots_are_listed_and_all_are_counted() {
    let mut files = Files::new();
    for count in 1..=MAX_LISTED + 1 {
        let newest = files.snapshot(ROOT);
        let found = details(&files.machine.base, &Grant::ALL, ROOT).unwrap().unwrap();
        assert_eq!((found.snapshots.len(), found.snapshot_count), (count.min(MAX_LISTED), count as u64));
        assert_eq!(found.snapshots[0].1.id, newest);
    }
}
