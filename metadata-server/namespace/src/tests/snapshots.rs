//! Snapshots while files and directories move, and the limits of snapshots. The random commands add snapshots to all
//! other kinds of change.

use std::cell::Cell;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode, NodeKind, Query, QueryResult};
use cairn_proto::protocol::snapshots::{HistorySize, Schedule};
use cairn_proto::tunables::{Tunables, tunables};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::activity::has_changed;
use super::model_snapshots::{assert_no_history, create};
use super::tree::Files;
use crate::command::{Action, NewSnapshot, Outcome};
use crate::migrate::FORMAT;
use crate::migrate::rules::Rule;
use crate::snapshots::{SnapshotView, catalog, reads};
use crate::test_kit::builders::{ROOT, link, move_to, named, remove_directory, truncate, unlink};
use crate::test_kit::scans::Counting;
use crate::{backups, cluster, condemned, read};

#[test]
fn snapshots_never_change_while_files_and_directories_move() {
    let cases = cairn_testing::size(32, 1500, 15_000) as u64;
    let (mut abandoned, mut exact) = (0, 0);
    for seed in 0..cases {
        let Tunables {
            coverage_records, coverage_directories, coverage_records_per_command, history_page_keys, ..
        } = Tunables::small(seed);
        let limits =
            Tunables { coverage_records, coverage_directories, coverage_records_per_command, ..Tunables::PRODUCTION };
        Tunables { history_page_keys, ..if seed % 2 == 0 { limits } else { Tunables::PRODUCTION } }.install();
        let level = if seed % 8 < 2 { Rule::Snapshots.level() } else { FORMAT };
        let (mut files, rng) = (Files::at_level(level), &mut StdRng::seed_from_u64(seed));
        eprintln!("seed {seed}");
        files.machine.max_removals = rng.random_range(0..6);
        for step in 0..300 {
            match rng.random_range(0..40) {
                0..3 => drop(files.snapshot(*files.inodes(NodeKind::Directory).choose(rng).unwrap())),
                3 | 4 => files.copies.delete(rng.random_range(0..100)).into_iter().for_each(|delete| {
                    files.machine.act(delete);
                }),
                5..8 => drop(files.machine.act(Action::ReleaseHistory { limit: rng.random_range(1..9) })),
                8 => drop(files.machine.act(Action::CollectGarbage { limit: rng.random_range(1..4) })),
                9 => {
                    let inode = files.inodes(NodeKind::File).choose(rng).copied().unwrap_or(ROOT);
                    let _ = files.attempt(truncate(inode, rng.random_range(0..30)));
                }
                _ => {
                    let changes = (0..*[1, 1, 4, 16].choose(rng).unwrap()).map(|_| files.random_change(rng)).collect();
                    files.batch(changes);
                }
            }
            if step % 60 == 59 {
                files.check();
            }
        }
        while files.delete(rng.random_range(0..100)) {
            files.check();
        }
        files.machine.act(Action::ReleaseHistory { limit: u32::MAX });
        assert_no_history(&files.machine.base);
        *(if files.abandoned() > 0 { &mut abandoned } else { &mut exact }) += 1;
    }
    assert!(abandoned > 0 && exact > 0, "{abandoned} runs reached a limit of the search, and {exact} did not");
}

#[test]
fn a_file_that_passes_through_a_moving_directory_in_one_batch_stays_in_the_snapshot() {
    let mut files = Files::new();
    let [kept, outside] = ["kept", "outside"].map(|name| files.directory(ROOT, name));
    let carrier = files.directory(outside, "carrier");
    let inner = files.directory(carrier, "inner");
    let ((file, _), (other, _)) = (files.file(kept, "file"), files.file(carrier, "other"));
    files.snapshot(kept);
    // The first write makes the command remember that no snapshot covers `carrier`.
    let write = files.commit(other, 0).1;
    let moves = [move_to(outside, "carrier", kept), move_to(kept, "file", inner), move_to(carrier, "inner", outside)];
    files.batch([write].into_iter().chain(moves).collect());
    files.write(file, 0);
    files.check();
}

#[test]
fn a_snapshot_retains_only_its_own_data_and_only_until_it_is_deleted() {
    let mut files = Files::new();
    let [kept, scratch] = ["kept", "scratch"].map(|name| files.directory(ROOT, name));
    let ((file, block), (_, temporary)) = (files.file(kept, "file"), files.file(scratch, "file"));
    let snapshot = files.snapshot(kept);
    files.mutate(unlink(scratch, "file"));
    files.mutate(Mutation::AccessedStrictly { accesses: vec![(file, files.machine.now())] });
    let accessed = files.machine.attributes(file).unwrap();
    assert_ne!(accessed.atime, accessed.btime);
    assert_eq!(files.history(), HistorySize::default());
    assert!(!files.is_retained(&temporary));
    assert!(!has_changed(&files, snapshot));
    let between = files.write(file, 0);
    assert!(has_changed(&files, snapshot));
    files.write(file, 0);
    assert_eq!(files.history(), HistorySize { records: 2, data_bytes: 8 }, "the old inode and its extent");
    assert!(files.is_retained(&block) && !files.is_retained(&between));
    files.check();
    files.delete(0);
    assert!(!files.is_retained(&block));
    assert!(condemned::unreferenced(&files.machine.base, None, 9).unwrap().contains(&block));
    assert_no_history(&files.machine.base);
}

#[test]
fn a_search_is_exact_up_to_each_limit_and_safe_beyond_it() {
    Tunables { coverage_records: 128, ..Tunables::PRODUCTION }.install();
    let Tunables { coverage_records, coverage_directories, coverage_records_per_command, .. } = *tunables();
    // Each case builds a tree of the given size, and returns a directory with a file in it.
    let deep =
        |files: &mut Files, size: usize| (3..size).fold(files.directory(ROOT, "top"), |at, _| files.directory(at, "d"));
    let linked = |files: &mut Files, size: usize| {
        let (top, (inode, _)) = (files.directory(ROOT, "top"), files.file(ROOT, "file"));
        (4..size).for_each(|name| files.mutate(link(inode, ROOT, &name.to_string())));
        files.mutate(link(inode, top, "file"));
        top
    };
    let nested = |files: &mut Files, size: usize| {
        (0..size).fold(ROOT, |at, _| {
            let directory = files.directory(at, "d");
            files.snapshot(directory);
            directory
        })
    };
    type Case<'c> = (&'c dyn Fn(&mut Files, usize) -> InodeId, usize);
    let cases: [Case<'_>; 3] =
        [(&deep, coverage_records), (&linked, coverage_records), (&nested, coverage_directories)];
    for (build, limit) in cases {
        for size in [limit, limit + 1] {
            let mut files = Files::new();
            let directory = build(&mut files, size);
            let existing = read::entry(&files.machine.base, directory, b"file").unwrap();
            let file = existing.map_or_else(|| files.file(directory, "file").0, |entry| entry.inode);
            files.snapshot(directory);
            let before = files.abandoned();
            files.write(file, 4);
            assert_eq!(files.abandoned() - before, u64::from(size > limit), "size {size}");
            files.check();
        }
    }
    // One command removes files from separate trees, and each search reads a quarter of what a search may read.
    Tunables { coverage_records, coverage_records_per_command: coverage_records, ..Tunables::PRODUCTION }.install();
    assert!(coverage_records_per_command > coverage_records);
    for trees in [3, 5] {
        let mut files = Files::new();
        let mut removals = Vec::new();
        for tree in 0..trees {
            let top = files.directory(ROOT, &tree.to_string());
            let directory = (0..coverage_records / 4).fold(top, |at, _| files.directory(at, "d"));
            files.file(directory, "file");
            files.snapshot(directory);
            removals.push(unlink(directory, "file"));
        }
        files.batch(removals);
        assert_eq!(files.abandoned() > 0, trees > 4);
        files.check();
    }
}

#[test]
fn old_versions_count_against_the_removals_of_one_command() {
    for (extents, has_garbage) in [(5, false), (6, true)] {
        let mut files = Files::new();
        files.machine.max_removals = 10;
        let file = files.make(ROOT, "file", NewNode::File);
        (0..extents).for_each(|number| _ = files.write(file, number * 8));
        files.snapshot(ROOT);
        files.mutate(unlink(ROOT, "file"));
        assert_eq!(cluster::has_garbage(&files.machine.base).unwrap(), has_garbage);
        files.machine.act(Action::CollectGarbage { limit: 9 });
        files.check();
    }
}

#[test]
fn a_listing_in_a_snapshot_does_not_read_the_entries_that_were_created_later() {
    let mut files = Files::new();
    files.file(ROOT, "old");
    let snapshot = files.snapshot(ROOT);
    let visited = [1, 1000].map(|later| {
        (0..later).for_each(|number| _ = files.make(ROOT, &format!("{later}-{number}"), NewNode::File));
        let counting = Counting(&files.machine.base, Cell::new(0));
        let view = SnapshotView::open(&counting, snapshot).unwrap().unwrap();
        let query = Query::ReadDirectory { inode: ROOT, after: 0, up_to: u64::MAX, limit: 10, attributes: true };
        let listing = reads::answer(&view, ROOT, &query).unwrap();
        assert!(matches!(listing, Ok(QueryResult::Entries { entries, end: true, .. }) if entries.len() == 1));
        counting.1.get()
    });
    assert_eq!(visited[0], visited[1]);
}

#[test]
fn a_backup_retains_the_blocks_of_a_snapshot_that_is_deleted_later() {
    let mut files = Files::new();
    let (_, block) = files.file(ROOT, "file");
    files.snapshot(ROOT);
    files.mutate(unlink(ROOT, "file"));
    let begun = files.machine.act(Action::BeginBackup { until: Timestamp { seconds: 1 << 40, nanos: 0 } });
    let Outcome::Backup(backup) = begun else { panic!("{begun:?}") };
    files.machine.act(Action::EndBackup { backup });
    files.delete(0);
    let released = |files: &Files| backups::released(&files.machine.base, None, 9).unwrap().0;
    assert!(files.is_retained(&block) && released(&files).is_empty());
    files.check();
    files.machine.act(Action::ForgetBackup { backup });
    assert_eq!(released(&files), [block]);
}

#[test]
fn a_snapshot_needs_a_free_name_room_and_an_upgraded_cluster() {
    let mut files = Files::at_level(Rule::BlockGc.level());
    let (directory, (file, _)) = (files.directory(ROOT, "directory"), files.file(ROOT, "file"));
    assert_eq!(files.try_snapshot(ROOT, "first"), Err(FsError::NotSupported));
    files.machine.raise_to(Rule::Snapshots.level());
    assert_eq!(files.try_snapshot(ROOT, "first"), Err(FsError::NotSupported), "the names are not indexed");
    files.machine.act(Action::IndexNames { limit: 9 });
    let first = files.try_snapshot(ROOT, "first").unwrap();
    assert_eq!(files.machine.act(create(ROOT, "first")), Outcome::Snapshot(Ok(first)), "a retry");
    let (name, uuid) = ("first".into(), SnapshotUuid(2));
    let other = NewSnapshot { directory: ROOT, name, uuid, is_scheduled: false, manager: None };
    assert_eq!(files.machine.act(Action::CreateSnapshot(other)), Outcome::Snapshot(Err(FsError::Exists)));
    assert_eq!(files.try_snapshot(file, "first"), Err(FsError::NotDirectory));
    files.mutate(move_to(ROOT, "file", directory));
    files.check();
    let empty = files.directory(ROOT, "empty");
    (0..tunables().snapshots_per_directory).for_each(|_| _ = files.snapshot(empty));
    assert_eq!(files.try_snapshot(empty, "more"), Err(FsError::NoSpace));
    files.delete(1);
    files.snapshot(empty);
}

#[test]
fn a_removed_directory_loses_its_schedule_but_keeps_its_snapshots() {
    let mut files = Files::new();
    let [removed, scheduled, both] = ["removed", "scheduled", "both"].map(|name| files.directory(ROOT, name));
    let schedule = Some(Schedule { every_s: 1, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
    for directory in [removed, scheduled, both] {
        files.machine.act(Action::SetSnapshotSchedule { directory, schedule });
    }
    files.file(removed, "file");
    [removed, both].into_iter().for_each(|directory| _ = files.snapshot(directory));
    files.batch(vec![unlink(removed, "file"), remove_directory(ROOT, "removed")]);
    files.check();
    let page = |after, limit, path_bytes| {
        let page = catalog::page(&files.machine.base, after, limit, path_bytes).unwrap().into_iter();
        Vec::from_iter(page.map(|listed| (listed.path, listed.snapshots, listed.schedule)))
    };
    let all = [(None, 1, None), (Some(b"/scheduled".to_vec()), 0, schedule), (Some(b"/both".to_vec()), 1, schedule)];
    assert_eq!(page(InodeId(0), 3, 11), all);
    assert_eq!(page(InodeId(0), 2, 11), all[..2]);
    assert_eq!(page(InodeId(0), 3, 10), all[..2]);
    assert_eq!(page(scheduled, 3, 10), all[2..]);
}

#[test]
fn a_root_shows_the_snapshots_of_its_nearest_ancestors_that_contain_it() {
    let (mut files, limit) = (Files::new(), tunables().coverage_directories);
    let mut path = vec![ROOT];
    files.try_snapshot(ROOT, "before the root existed").unwrap();
    (0..limit).for_each(|depth| path.push(files.directory(path[depth], "d")));
    let visible = |files: &Files, of_ancestors, only: Option<&str>| {
        let (root, only) = (path[limit], only.map(named));
        let visible =
            reads::visible_in((&files.machine.base, &Default::default()), root, root, of_ancestors, only.as_ref())
                .unwrap();
        Vec::from_iter(visible.into_iter().map(|snapshot| snapshot.id))
    };
    let mut ids = Vec::from_iter((0..limit).map(|depth| files.try_snapshot(path[depth], &depth.to_string()).unwrap()));
    assert_eq!((visible(&files, true, None), visible(&files, false, None)), (ids.clone(), Vec::new()));
    // The root's own snapshot hides an ancestor's with the same name, and pushes the farthest ancestor out.
    let own = files.try_snapshot(path[limit], "1").unwrap();
    ids.push(own);
    assert_eq!(visible(&files, true, None), ids[2..]);
    assert_eq!((visible(&files, true, Some("1")), visible(&files, false, None)), (vec![own], vec![own]));
}
