//! What snapshots cost. The tests count the records that are read at two sizes, and check the limits of commands.

use std::cell::Cell;

use bytes::Bytes;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::metadata::{
    AllocateMode, Mutation, MutationResult, NewNode, NodeKind, Query, QueryResult, XattrMode,
};
use cairn_proto::tunables::{Tunables, tunables};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::model_snapshots::{assert_no_history, create};
use super::tree::Files;
use crate::command::{Action, Command, Outcome};
use crate::migrate::rules::Rule;
use crate::snapshots::{SnapshotView, SubtreeCache, catalog, changes, reads, release_step};
use crate::storage::{ReadView, StorageError, Transaction, Visit};
use crate::test_kit::builders::{
    ROOT, inline_extent, link, move_to, remove_directory, stamp, truncate, unlink, with_fences,
};
use crate::test_kit::machine::Base;
use crate::{access, ancestry, apply, cluster};

const OLD: u32 = Rule::Snapshots.level();
const NEW: u32 = Rule::BoundedSnapshotWork.level();

/// Counts lookups, scans, and the records that the scans visit.
struct Metered<'v>(&'v Base, Cell<usize>);

impl ReadView for Metered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.1.update(|reads| reads + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.1.update(|reads| reads + 1);
        let mut records = self.0.range(from, to).inspect(|_| self.1.update(|reads| reads + 1));
        let _ = records.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.1.update(|reads| reads + 1);
        let mut records = self.0.range(from, to).rev().inspect(|_| self.1.update(|reads| reads + 1));
        let _ = records.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

fn cost(files: &Files, work: impl FnOnce(&dyn ReadView)) -> usize {
    let metered = Metered(&files.machine.base, Cell::new(0));
    work(&metered);
    metered.1.get()
}

/// Takes a snapshot without the full copy that the model makes.
fn snapshot(files: &mut Files, directory: InodeId) -> SnapshotId {
    let action = create(directory, &files.machine.clock.to_string());
    let Outcome::Snapshot(Ok(id)) = files.machine.act(action) else { panic!("no snapshot") };
    id
}

fn open<'v>(live: &'v dyn ReadView, id: SnapshotId) -> SnapshotView<'v> {
    SnapshotView::open(live, id).unwrap().unwrap()
}

/// Creates nested directories, and returns them from the top down.
fn chain(files: &mut Files, depth: usize) -> Vec<InodeId> {
    let mut chain = vec![files.directory(ROOT, "chain")];
    (1..depth).for_each(|level| chain.push(files.directory(chain[level - 1], "d")));
    chain
}

/// Returns extents of one byte at the even offsets.
fn pieces(count: usize, byte: u8) -> Vec<Extent> {
    (0..count as u64).map(|number| inline_extent(2 * number, &[byte])).collect()
}

fn write(files: &mut Files, file: InodeId, extents: Vec<Extent>) {
    files.mutate(files.machine.stored_commit(file, extents, None));
}

fn extents(answer: Result<QueryResult, cairn_proto::protocol::FsError>) -> Vec<Extent> {
    let Ok(QueryResult::Extents { extents, .. }) = answer else { panic!("{answer:?}") };
    extents
}

#[test]
fn the_search_for_leases_visits_each_directory_once() {
    for depth in [100, 400] {
        let mut files = Files::at_level(NEW);
        let (empty, chain) = (files.directory(ROOT, "empty"), chain(&mut files, depth));
        files.mutate(Mutation::LeaseInAdvance { inodes: chain.clone() });
        for (directory, expected) in [(empty, &chain[..0]), (chain[0], &chain[..]), (chain[60], &chain[60..])] {
            let reads = cost(&files, |live| {
                let held = cluster::held_within(live, directory).unwrap();
                assert_eq!(Vec::from_iter(held.into_iter().map(|(inode, _)| inode)), expected);
            });
            assert!(reads <= 4 * depth, "{reads} reads for {depth} leases");
        }
    }
}

#[test]
fn the_names_of_a_file_share_one_search_for_a_granted_directory() {
    for size in [50, 200] {
        let mut files = Files::at_level(NEW);
        let chain = chain(&mut files, size);
        let file = files.make(chain[0], "file", NewNode::File);
        chain.iter().for_each(|directory| files.mutate(link(file, *directory, "link")));
        let granted = files.directory(ROOT, "granted");
        for is_inside in [false, true] {
            let lies_within = |live: &dyn ReadView| ancestry::lies_within(live, file, granted).unwrap();
            let reads = cost(&files, |live| assert_eq!(lies_within(live), is_inside));
            assert!(reads <= 3 * size, "{reads} reads for {size} names");
            files.mutate(link(file, granted, &is_inside.to_string()));
        }
    }
}

#[test]
fn a_request_in_a_snapshot_costs_the_same_at_any_depth() {
    let [shallow, deep] = [30, 300].map(|depth| {
        let mut files = Files::at_level(NEW);
        let chain = chain(&mut files, 2 * depth);
        let (granted, top, bottom) = (chain[0], chain[depth], chain[2 * depth - 1]);
        let (id, cache) = (snapshot(&mut files, top), SubtreeCache::default());
        let ask =
            |inode| cost(&files, |live| assert!(open(live, id).with_cache(&cache).is_visible(inode, granted).unwrap()));
        ask(top);
        let descent = chain[depth..].iter().map(|directory| ask(*directory)).max();
        let located = cost(&files, |live| {
            assert!(changes::locate((live, &cache), granted, (id, top), &[bottom]).unwrap().unwrap()[0].is_some());
        });
        let listed = cost(&files, |live| {
            assert_eq!(reads::visible_in((live, &cache), top, granted, false, None).unwrap().len(), 1);
        });
        (descent, located, listed)
    });
    assert_eq!(shallow, deep);
}

#[test]
fn a_request_in_a_snapshot_costs_the_same_for_any_number_of_links() {
    let [few, many] = [10, 500].map(|links| {
        let mut files = Files::at_level(NEW);
        let [outside, top] = ["outside", "top"].map(|name| files.directory(ROOT, name));
        let [near, far] = ["near", "far"].map(|name| files.make(top, name, NewNode::File));
        for number in 0..links {
            files.mutate(link(near, top, &number.to_string()));
            files.mutate(link(far, outside, &number.to_string()));
        }
        let (id, cache) = (snapshot(&mut files, top), SubtreeCache::default());
        let ask =
            |file| cost(&files, |live| assert!(open(live, id).with_cache(&cache).is_visible(file, ROOT).unwrap()));
        // The first request has to pass the names that lie outside.
        ask(far);
        (ask(near), ask(far))
    });
    assert_eq!(few, many);
}

#[test]
fn a_cached_snapshot_leaves_a_grant_together_with_its_directory() {
    let mut files = Files::at_level(NEW);
    let granted = files.directory(ROOT, "granted");
    let top = files.directory(granted, "top");
    let (id, cache) = (snapshot(&mut files, top), SubtreeCache::default());
    let is_visible = |files: &Files| open(&files.machine.base, id).with_cache(&cache).is_visible(top, granted).unwrap();
    assert!(is_visible(&files));
    files.mutate(move_to(granted, "top", ROOT));
    assert!(!is_visible(&files));
    files.mutate(move_to(ROOT, "top", granted));
    assert!(is_visible(&files));
    files.mutate(remove_directory(granted, "top"));
    assert!(!is_visible(&files));
}

#[test]
fn neither_seeks_nor_the_cache_change_what_a_snapshot_shows() {
    for seed in 0..cairn_testing::size(12, 60, 3000) as u64 {
        let Tunables { stepped_versions, history_page_keys, subtree_answers, coverage_records, .. } =
            Tunables::small(seed);
        Tunables { stepped_versions, history_page_keys, subtree_answers, coverage_records, ..Tunables::PRODUCTION }
            .install();
        let (mut files, rng) = (Files::at_level(OLD), &mut StdRng::seed_from_u64(seed));
        let (mut ids, cache) = (Vec::new(), SubtreeCache::default());
        for _ in 0..150 {
            let directories = files.inodes(NodeKind::Directory);
            if rng.random_ratio(1, 6) {
                ids.push(files.snapshot(*[ROOT, *directories.choose(rng).unwrap()].choose(rng).unwrap()));
            }
            let changes = (0..4).map(|_| files.random_change(rng)).collect();
            files.batch(changes);
            let (Some(id), live) = (ids.choose(rng), &files.machine.base) else { continue };
            let granted = *directories.choose(rng).unwrap();
            for inode in (0..=access::last_inode(live).unwrap().0 + 1).map(InodeId) {
                let cached = open(live, *id).with_cache(&cache).is_visible(inode, granted).unwrap();
                assert_eq!(cached, open(live, *id).is_visible(inode, granted).unwrap(), "seed {seed}");
            }
        }
        files.check();
    }
}

#[test]
fn a_scan_in_a_snapshot_costs_the_same_for_any_number_of_versions() {
    const EXTENTS: usize = 150;
    let [few, many] = [12, 60].map(|versions| {
        let mut files = Files::at_level(NEW);
        let file = files.make(ROOT, "file", NewNode::File);
        let mut ids = Vec::new();
        for version in 0..versions {
            write(&mut files, file, pieces(EXTENTS, version));
            ids.push(snapshot(&mut files, ROOT));
        }
        let read = |version: u8, from, to| {
            let mut expected = pieces(EXTENTS, version);
            expected.retain(|extent| (from..to).contains(&extent.offset));
            cost(&files, |live| {
                let query = Query::Extents { inode: file, from, to };
                let answer = reads::answer(&open(live, ids[usize::from(version)]), ROOT, &query).unwrap();
                assert_eq!(extents(answer), expected);
            })
        };
        // A range that begins between two extents makes the query scan backwards too.
        [0, versions / 2, versions - 2].map(|version| (read(version, 0, u64::MAX), read(version, 281, 283)))
    });
    assert_eq!(few, many);
    assert!(many.iter().all(|(whole, part)| *whole < 20 * EXTENTS && *part < 100), "{many:?}");
}

/// Applies a copy of a range of a file to a temporary state. Returns the number of bytes that were copied, the extents
/// of the copy, and the cost of the command. `is_prepared` says whether the leader finds the extents first.
fn copy(
    files: &mut Files,
    (snapshot, source): (SnapshotId, InodeId),
    (source_offset, length): (u64, u64),
    is_prepared: bool,
) -> (u64, Vec<Extent>, usize) {
    let inode = files.make(ROOT, &files.machine.clock.to_string(), NewNode::File);
    let (stamp, offset, clear_suid_sgid) = (stamp(files.session, 2, 1), source_offset, false);
    let mutation =
        Mutation::CopyFromSnapshot { snapshot, source, source_offset, inode, offset, length, clear_suid_sgid };
    let action = match reads::source_extents(&files.machine.base, (snapshot, source), offset, length).unwrap() {
        Some(source) if is_prepared => Action::CopyFromSnapshot { stamp, mutation, pinned: vec![inode], source },
        _ => with_fences(stamp, mutation, &[inode], None),
    };
    let metered = Metered(&files.machine.base, Cell::new(0));
    let mut tx = Transaction::new(&metered);
    let outcome = apply(&mut tx, &Command { time: files.machine.now(), request: RequestId(1), action }).unwrap();
    let Outcome::Mutated { result: Ok(MutationResult::Ranged { done, .. }), .. } = outcome else {
        panic!("{outcome:?}")
    };
    let reads = metered.1.get();
    (done, extents(crate::answer(&tx, &Query::Extents { inode, from: 0, to: u64::MAX }).unwrap()), reads)
}

#[test]
fn a_copy_out_of_a_snapshot_does_not_read_the_extents_that_were_written_later() {
    let [few, many] = [10, 1000].map(|later| {
        let mut files = Files::at_level(NEW);
        let (file, old) = (files.make(ROOT, "file", NewNode::File), inline_extent(5000, b"old"));
        write(&mut files, file, vec![old.clone()]);
        let id = snapshot(&mut files, ROOT);
        write(&mut files, file, pieces(later, 1));
        [(0, 5003), (4000, 1003), (5001, 2), (6000, 0)].map(|(from, expected)| {
            let (done, extents, reads) = copy(&mut files, (id, file), (from, 9000), true);
            assert_eq!((done, extents), (expected, Vec::from_iter(old.slice(from, u64::MAX))));
            reads
        })
    });
    assert_eq!(few, many);
}

#[test]
fn a_copy_out_of_a_snapshot_ends_at_its_limit_only_at_the_new_level() {
    let limit = tunables().snapshot_copy_extents;
    for (level, count, is_prepared, shared) in [
        (NEW, limit, true, limit),
        (NEW, limit + 1, true, limit),
        (NEW, limit + 1, false, limit + 1),
        (OLD, limit + 1, true, limit + 1),
    ] {
        let mut files = Files::at_level(level);
        let file = files.make(ROOT, "file", NewNode::File);
        write(&mut files, file, pieces(count, 1));
        let id = snapshot(&mut files, ROOT);
        write(&mut files, file, pieces(count / 2, 2));
        let (done, extents, _) = copy(&mut files, (id, file), (0, 1 << 20), is_prepared);
        assert_eq!((done, extents), ((2 * shared).min(2 * count - 1) as u64, pieces(shared, 1)));
    }
}

#[test]
fn old_versions_shorten_the_steps_that_remove_extents() {
    Tunables { extents_per_message: 20, ..Tunables::PRODUCTION }.install();
    let cost = 1 + tunables().old_version_cost;
    for (level, has_snapshot, step, removals) in [(OLD, true, 20, 10), (NEW, false, 20, 20), (NEW, true, 4, 20 / cost)]
    {
        let mut files = Files::at_level(level);
        files.machine.max_removals = 20;
        let [punched, small, large] = ["punched", "small", "large"].map(|name| files.make(ROOT, name, NewNode::File));
        for (file, count) in [(punched, 30), (small, removals), (large, removals + 1)] {
            pieces(count, 1).into_iter().for_each(|piece| write(&mut files, file, vec![piece]));
        }
        if has_snapshot {
            snapshot(&mut files, ROOT);
        }
        let (mode, keep_size, clear_suid_sgid) = (AllocateMode::Punch, true, false);
        let punch = Mutation::Allocate { inode: punched, offset: 0, length: 100, mode, keep_size, clear_suid_sgid };
        let result = files.machine.mutate(files.session, punch);
        assert!(matches!(result, Ok(MutationResult::Ranged { done, .. }) if done == 2 * step), "{result:?}");
        files.mutate(unlink(ROOT, "small"));
        assert!(!cluster::has_garbage(&files.machine.base).unwrap());
        files.mutate(truncate(large, 0));
        assert!(cluster::has_garbage(&files.machine.base).unwrap());
        files.machine.act(Action::CollectGarbage { limit: 10 });
        let collected = removals as u64 + 1 - files.machine.attributes(large).unwrap().allocated;
        assert_eq!(collected, step / 2);
        files.machine.check();
    }
}

fn set_xattr(files: &mut Files, inode: InodeId, name: &str, bytes: usize) {
    let (name, value) = (Bytes::copy_from_slice(name.as_bytes()), vec![1; bytes].into());
    files.mutate(Mutation::SetXattr { inode, name, value, mode: XattrMode::Any });
}

#[test]
fn a_history_counts_the_extended_attributes_that_it_has_received_since_the_upgrade() {
    let mut files = Files::at_level(OLD);
    let file = files.make(ROOT, "file", NewNode::File);
    ["user.a", "user.b"].into_iter().for_each(|name| set_xattr(&mut files, file, name, 1000));
    files.snapshot(ROOT);
    set_xattr(&mut files, file, "user.a", 1);
    assert_eq!(files.history().data_bytes, 0);
    files.machine.raise_to(NEW);
    set_xattr(&mut files, file, "user.b", 1);
    assert_eq!(files.history().data_bytes, 1006);
    files.check();
    files.delete(0);
    assert_no_history(&files.machine.base);
}

#[test]
fn a_step_of_the_release_takes_fewer_versions_if_they_are_extended_attributes() {
    Tunables { history_release_batch: 64, ..Tunables::PRODUCTION }.install();
    for (are_xattrs, expected) in [(false, 64), (true, 5)] {
        let mut files = Files::at_level(NEW);
        let file = files.make(ROOT, "file", NewNode::File);
        let change = |files: &mut Files| match are_xattrs {
            true => (0..10).for_each(|number| set_xattr(files, file, &format!("user.{number}"), 1)),
            false => write(files, file, pieces(100, 1)),
        };
        change(&mut files);
        let snapshot = snapshot(&mut files, ROOT);
        change(&mut files);
        files.machine.act(Action::DeleteSnapshot { snapshot });
        assert_eq!(release_step::next_limit(&files.machine.base).unwrap(), expected);
        while catalog::is_releasing(&files.machine.base).unwrap() {
            let limit = release_step::next_limit(&files.machine.base).unwrap();
            assert!((1..=64).contains(&limit));
            files.machine.act(Action::ReleaseHistory { limit });
        }
        assert_no_history(&files.machine.base);
    }
}
