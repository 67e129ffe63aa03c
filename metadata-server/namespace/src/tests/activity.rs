//! A schedule must notice every change of its directory, and nothing else.

use std::cell::Cell;
use std::collections::BTreeMap;

use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, PartitionId, PoolId, SnapshotId};
use cairn_proto::protocol::metadata::{Attributes, Mutation, NewNode, NodeKind, Query, QueryResult};
use cairn_proto::tunables::{Tunables, tunables};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use crate::command::{Action, ConvertedBlocks};
use crate::migrate::FORMAT;
use crate::migrate::rules::Rule;
use crate::snapshots::activity::ChangeSearch;
use crate::test_kit::builders::{ROOT, chmod, link, move_to, row, truncate};
use crate::test_kit::machine::Machine;
use crate::test_kit::scans::Counting;
use crate::{cluster, condemned};

/// Returns whether the directory of a snapshot has changed since that snapshot.
pub(super) fn has_changed(files: &Files, snapshot: SnapshotId) -> bool {
    ChangeSearch::since(snapshot).step(&files.machine.base, usize::MAX).unwrap().unwrap()
}

/// Returns the attributes of everything in a directory, without the fields that change in the background.
fn visible(files: &Files, top: InodeId) -> BTreeMap<InodeId, Attributes> {
    let (mut all, mut pending) = (BTreeMap::new(), vec![top]);
    while let Some(inode) = pending.pop() {
        let Ok(attributes) = files.machine.attributes(inode) else { continue };
        all.insert(inode, Attributes { atime: Timestamp::default(), allocated: 0, ..attributes });
        let listing = Query::ReadDirectory { inode, after: 0, up_to: u64::MAX, limit: 4096, attributes: false };
        if let Ok(QueryResult::Entries { entries, .. }) = files.machine.ask(listing) {
            pending.extend(entries.iter().map(|entry| entry.inode));
        }
    }
    all
}

#[test]
fn a_search_finds_a_change_exactly_if_users_can_see_one() {
    let cases: u64 = 8 * cairn_testing::scale() as u64;
    let mut answers = [0; 2];
    for seed in 0..cases {
        // In most runs, many searches for snapshots are abandoned, so that the shared history is used.
        let coverage_records = [1, 3, 5, Tunables::PRODUCTION.coverage_records][seed as usize % 4];
        Tunables { coverage_records, ..Tunables::PRODUCTION }.install();
        let level = if seed % 8 < 4 { Rule::Snapshots.level() } else { FORMAT };
        let (mut files, rng) = (Files::at_level(level), &mut StdRng::seed_from_u64(seed));
        files.machine.max_removals = rng.random_range(0..3);
        let mut watched = Vec::new();
        for step in 0..250 {
            let file = files.inodes(NodeKind::File).choose(rng).copied().unwrap_or(ROOT);
            match rng.random_range(0..20) {
                0..3 => {
                    let directory = *files.inodes(NodeKind::Directory).choose(rng).unwrap();
                    watched.push((
                        directory,
                        visible(&files, directory),
                        ChangeSearch::since(files.snapshot(directory)),
                    ));
                }
                3 | 4 => drop(files.machine.act(Action::CollectGarbage { limit: rng.random_range(1..4) })),
                5 | 6 => _ = files.attempt(truncate(file, rng.random_range(0..20))),
                7 => _ = files.attempt(Mutation::AccessedStrictly { accesses: vec![(file, files.machine.now())] }),
                _ => {
                    let changes = (0..*[1, 1, 4].choose(rng).unwrap()).map(|_| files.random_change(rng)).collect();
                    files.batch(changes);
                }
            }
            watched.retain_mut(|(directory, before, search)| {
                // A search is often left unfinished until after the next change.
                let Some(found) = search.step(&files.machine.base, rng.random_range(1..40)).unwrap() else {
                    return true;
                };
                assert_eq!(found, visible(&files, *directory) != *before, "seed {seed}, step {step}, {directory}");
                answers[usize::from(found)] += 1;
                !found
            });
        }
    }
    assert!(answers.iter().all(|count| *count > 9 * cases), "{answers:?}");
}

#[test]
fn a_file_with_many_links_changes_only_the_directories_that_contain_it() {
    let mut files = Files::new();
    let [idle, linked, other] = ["idle", "linked", "other"].map(|name| files.directory(ROOT, name));
    let (file, _) = files.file(other, "file");
    (0..tunables().coverage_records).for_each(|name| files.mutate(link(file, other, &name.to_string())));
    files.mutate(link(file, linked, "file"));
    let snapshots = [idle, linked].map(|directory| files.snapshot(directory));
    files.write(file, 0);
    assert_eq!(files.abandoned(), 1);
    assert_eq!(snapshots.map(|snapshot| has_changed(&files, snapshot)), [false, true]);
}

#[test]
fn a_step_is_bounded_and_no_old_version_is_examined_twice() {
    Tunables { coverage_records: 2, ..Tunables::PRODUCTION }.install();
    let mut files = Files::new();
    let [idle, other] = ["idle", "other"].map(|name| files.directory(ROOT, name));
    let elsewhere = Vec::from_iter((0..300).map(|name| files.make(other, &name.to_string(), NewNode::File)));
    let mut search = ChangeSearch::since(files.snapshot(idle));
    elsewhere.iter().for_each(|file| files.mutate(chmod(*file, 0o600)));
    assert_eq!(files.abandoned(), 300);
    let mut step = |files: &Files| {
        let counting = Counting(&files.machine.base, Cell::new(0));
        (search.step(&counting, 100).unwrap(), counting.1.get())
    };
    let unfinished = Vec::from_iter(std::iter::repeat_with(|| step(&files)).take_while(|(found, _)| found.is_none()));
    assert!(unfinished.len() >= 3 && unfinished.iter().all(|(_, records)| *records <= 110), "{unfinished:?}");
    assert_eq!(step(&files), (Some(false), 0));
    files.mutate(chmod(idle, 0o700));
    assert_eq!(step(&files).0, Some(true));
}

#[test]
fn a_file_that_has_left_and_the_removal_of_hidden_extents_are_no_changes() {
    let mut files = Files::new();
    files.machine.max_removals = 0;
    let kept = files.directory(ROOT, "kept");
    let ((cut, _), (moved, _)) = (files.file(kept, "cut"), files.file(kept, "moved"));
    files.snapshot(kept);
    files.mutate(move_to(kept, "moved", ROOT));
    files.mutate(truncate(cut, 0));
    let mut search = ChangeSearch::since(files.snapshot(kept));
    files.write(moved, 0);
    assert!(cluster::has_garbage(&files.machine.base).unwrap());
    files.machine.act(Action::CollectGarbage { limit: 9 });
    assert_eq!(search.step(&files.machine.base, 1000).unwrap(), Some(false));
    // This change makes no history, because garbage collection has already replaced the inode.
    files.write(cut, 0);
    assert_eq!(search.step(&files.machine.base, 1000).unwrap(), Some(true));
    assert!(has_changed(&files, search.snapshot()));
}

#[test]
fn a_conversion_to_fewer_replicas_is_no_change() {
    let (mut machine, pool) = (Machine::in_first_format(1, 3), PoolId::with_replicas(1));
    machine.raise_to(Rule::Snapshots.level());
    machine.register(1, "a", &[1]);
    let mut files = Files::on(machine);
    let (file, block) = files.file(ROOT, "file");
    let snapshot = files.snapshot(ROOT);
    let machine = &mut files.machine;
    machine.act(Action::SetReplicas { folder: ROOT, replicas: Some(1) });
    let rows = vec![(PartitionId(pool.partitions(1).start), row(&[1], &[]))];
    machine.act(Action::InstallRows { base: cluster::table_epoch(&machine.base).unwrap(), rows });
    machine.act(Action::WalkFolders);
    let stored = ConvertedBlocks {
        blocks: [BlockId { pool, ..block }].into(),
        table: cluster::table_epoch(&machine.base).unwrap(),
        generation: condemned::watermark(&machine.base).unwrap().generation,
    };
    machine.act(Action::ConvertFiles { files: vec![file], stored });
    assert_eq!(files.history().records, 1, "the snapshot keeps the old extent");
    assert!(!has_changed(&files, snapshot));
}
