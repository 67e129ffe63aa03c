//! The limits of what `cairnctl top` and `cairnctl info` are told.

use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::inspection::MAX_LISTED;

use super::tree::Files;
use crate::inspection::{details, replaced, visible_path};
use crate::test_kit::builders::{ROOT, link, named, rename_in, unlink};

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

#[test]
fn a_visible_hard_link_is_found_among_the_first_hundred() {
    let mut files = Files::new();
    let (file, folder) = (files.file(ROOT, "0").0, files.directory(ROOT, "granted"));
    (1..MAX_LISTED).for_each(|number| files.mutate(link(file, ROOT, &number.to_string())));
    files.mutate(link(file, folder, "inside"));
    let path = |files: &Files| visible_path(&files.machine.base, &Grant { folder, ..Grant::ALL }, file).unwrap();
    assert_eq!(path(&files), None);
    files.mutate(unlink(ROOT, "0"));
    assert_eq!(path(&files), Some(b"/inside".to_vec()));
}

#[test]
fn only_snapshots_with_another_file_at_the_path_count_as_replaced() {
    let mut files = Files::new();
    let directory = files.directory(ROOT, "d");
    files.snapshot(ROOT);
    files.file(directory, "f");
    let [outer, inner] = [ROOT, directory].map(|owner| files.snapshot(owner));
    let (file, _) = files.file(directory, "new");
    files.mutate(rename_in(directory, "new", "f"));
    files.snapshot(ROOT);
    let all = [(ROOT, named("d")), (directory, named("f"))];
    for steps in [&all[..], &all[1..]] {
        let (found, _) =
            replaced(&files.machine.base, &Grant { folder: steps[0].0, ..Grant::ALL }, steps, file).unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|(_, snapshot)| snapshot.id)), [inner, outer]);
    }
}
