//! Defragmentation with the production limits: what is rewritten, what is left alone, and what makes a rewrite invalid.
//! The blocks have no contents here. The random commands compare the bytes.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{InodeId, PartitionId, PoolId, SessionId, SnapshotId};
use cairn_proto::protocol::metadata::{Mutation, NewNode};
use cairn_proto::tunables::{Tunables, tunables};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::model_defrag::{command, is_done};
use super::model_snapshots::create;
use crate::command::{Action, ConvertedBlocks, Defragmented, Outcome, TrashChange};
use crate::defrag::deferred::{self, Deletions};
use crate::defrag::queue;
use crate::defrag::step::{Conditions, Step};
use crate::migrate::FORMAT;
use crate::migrate::rules::Rule;
use crate::records::StoredExtent;
use crate::snapshots::catalog;
use crate::test_kit::builders::{ROOT, copy, inline_extent, row, truncate, unlink};
use crate::test_kit::machine::Machine;
use crate::test_kit::scans::Counting;
use crate::{cluster, condemned, file_map, keys, read};

const RANGE: u64 = 4 << 20;
const DELAY: Duration = Duration::from_secs(10);

struct Files {
    machine: Machine,
    session: SessionId,
    last_number: u64,
}

impl Files {
    fn new() -> Self {
        Self::at_level(Rule::Defragmentation.level())
    }

    fn at_level(level: u32) -> Self {
        let mut machine = Machine::in_first_format(1, 3);
        machine.raise_to(level);
        machine.register(1, "a", &[1]);
        Self { session: machine.open_session(), machine, last_number: 0 }
    }

    fn create(&mut self) -> InodeId {
        self.last_number += 1;
        self.machine.create(self.session, ROOT, &self.last_number.to_string(), NewNode::File, None).inode
    }

    /// Commits one new block that holds these ranges of the file, each given by its offset and length.
    fn write(&mut self, inode: InodeId, ranges: &[(u64, u64)]) -> BlockId {
        self.last_number += 1;
        let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&self.last_number.to_le_bytes()) };
        let (mut block_offset, block_length) = (0, ranges.iter().map(|(_, length)| *length as u32).sum());
        let extent = |&(offset, length): &(u64, u64)| {
            let content = ExtentContent::Block(BlockReference { block, block_offset, block_length });
            block_offset += length as u32;
            Extent { offset, length, content }
        };
        self.commit(inode, ranges.iter().map(extent).collect());
        block
    }

    fn commit(&mut self, inode: InodeId, extents: Vec<Extent>) {
        self.mutate(self.machine.stored_commit(inode, extents, Some(self.machine.now())));
    }

    fn mutate(&mut self, mutation: Mutation) {
        self.machine.mutate(self.session, mutation).unwrap();
    }

    fn copy(&mut self, source: InodeId, length: u64) -> InodeId {
        let inode = self.create();
        self.mutate(copy(source, inode, 0, length));
        inode
    }

    /// Creates a file of two small blocks.
    fn fragmented(&mut self) -> InodeId {
        let file = self.create();
        self.write(file, &[(0, 5000)]);
        self.write(file, &[(5000, 5000)]);
        file
    }

    fn extents(&self, id: InodeId) -> Vec<Extent> {
        let base = &self.machine.base;
        file_map::touching(base, id, &read::named_inode(base, id).unwrap(), (0, u64::MAX)).unwrap()
    }

    /// Returns a file's blocks with their lengths.
    fn blocks(&self, id: InodeId) -> BTreeSet<(BlockId, u32)> {
        let block = |extent: Extent| match extent.content {
            ExtentContent::Block(reference) => Some((reference.block, reference.block_length)),
            _ => None,
        };
        self.extents(id).into_iter().filter_map(block).collect()
    }

    fn space(&self, id: InodeId) -> u64 {
        self.blocks(id).iter().map(|(_, length)| u64::from(*length)).sum()
    }

    /// Returns the first step as it is so many seconds after the last command.
    fn step_after(&self, seconds: i64, may_rewrite: bool) -> Step {
        let now = Timestamp { seconds: self.machine.clock + seconds, nanos: 0 };
        Step::read(&self.machine.base, None, Conditions { now, delay: DELAY, may_rewrite }).unwrap()
    }

    fn plan(&self) -> Defragmented {
        command(&self.machine.base, &self.step_after(100, true), |recipe| recipe.digest().unwrap())
    }

    fn defragment(&mut self) {
        for _ in 0..100 {
            self.machine.condemn(usize::MAX);
            self.machine.act(Action::ScanForDefrag);
            self.machine.act(Action::Defragment(self.plan()));
            if is_done(&self.machine.base) {
                return self.machine.check();
            }
        }
        panic!("defragmentation does not end");
    }

    fn assign(&mut self, pool: PoolId) {
        let base = cluster::table_epoch(&self.machine.base).unwrap();
        let rows = vec![(PartitionId(pool.partitions(1).start), row(&[1], &[]))];
        self.machine.act(Action::InstallRows { base, rows });
    }
}

#[test]
fn a_file_that_was_overwritten_at_random_becomes_whole_blocks_and_keeps_its_attributes() {
    let (mut files, mut rng) = (Files::new(), StdRng::seed_from_u64(1));
    let file = files.create();
    for range in 0..6 {
        files.write(file, &[(range * RANGE, RANGE)]);
    }
    assert!(is_done(&files.machine.base), "whole blocks are never queued");
    for _ in 0..4 {
        let pages: BTreeSet<(u64, u64)> = (0..200).map(|_| (rng.random_range(0..6 * 1024) * 4096, 4096)).collect();
        files.write(file, &Vec::from_iter(pages));
    }
    let before = files.machine.attributes(file);
    assert_eq!(files.plan().rewrites.len(), 4, "one step writes at most 16 MiB");
    files.defragment();
    assert_eq!((files.extents(file).len(), files.space(file)), (6, 6 * RANGE));
    assert_eq!(files.machine.attributes(file), before);
}

#[test]
fn a_full_range_is_merged_from_ten_pieces_on() {
    for (pieces, left) in [(9, 9), (10, 1)] {
        let mut files = Files::new();
        let file = files.create();
        for number in 0..pieces {
            let (from, to) = (RANGE * number / pieces, RANGE * (number + 1) / pieces);
            files.write(file, &[(from, to - from)]);
        }
        files.defragment();
        assert_eq!(files.extents(file).len(), left);
    }
}

#[test]
fn inline_extents_are_merged_unless_the_file_is_small() {
    for (count, left) in [(2, 2), (3, 1), (1000, 1)] {
        let mut files = Files::new();
        let file = files.create();
        for number in 0..count {
            files.commit(file, vec![inline_extent(number * 2048, &[7; 2048])]);
        }
        assert!(files.step_after(100, true).rewrites.iter().all(|(_, recipe)| recipe.length() <= 1 << 20));
        files.defragment();
        assert_eq!(files.extents(file).len(), left);
    }
}

#[test]
fn tiny_extents_are_gathered_and_holes_stay() {
    for (stride, left) in [(8, 1), (1024, 3000)] {
        let mut files = Files::new();
        let file = files.create();
        for first in 0..3 {
            files.write(file, &(0..1000).map(|number| ((3 * number + first) * stride, 8)).collect::<Vec<_>>());
        }
        files.defragment();
        let extents = files.extents(file);
        assert_eq!((extents.len(), files.space(file)), (left, 24_000));
        let block = |extent: &Extent| match extent.content {
            ExtentContent::Block(reference) => reference.block,
            _ => panic!("{extent:?}"),
        };
        assert!(extents.chunk_by(|one, next| block(one) == block(next)).count() <= 2);
    }
}

#[test]
fn a_block_is_relocated_below_four_fifths_and_its_sharers_keep_sharing() {
    for (size, space) in [(800, 1000), (799, 799)] {
        let mut files = Files::new();
        let file = files.create();
        let old = files.write(file, &[(0, 1000)]);
        let (same, shorter) = (files.copy(file, size), files.copy(file, 10));
        files.mutate(truncate(file, size));
        let sequence = |files: &Files| {
            read::latest::<StoredExtent>(&files.machine.base, &keys::extent(file, 0)).unwrap().unwrap().0
        };
        let before = sequence(&files);
        files.defragment();
        assert_eq!((files.space(file), sequence(&files)), (space, before));
        assert!(files.blocks(file) == files.blocks(same) && files.blocks(file) == files.blocks(shorter));
        assert_eq!(condemned::is_deleted(&files.machine.base, &old).unwrap(), space < 1000);
    }
}

#[test]
fn a_block_with_more_references_than_one_command_changes_is_relocated_completely() {
    let (mut files, count) = (Files::new(), tunables().defrag_step as u64 + 1);
    let file = files.create();
    let ranges: Vec<_> = (0..count).map(|number| (number * 1024, 8)).chain([(RANGE, 1 << 20)]).collect();
    files.write(file, &ranges);
    files.mutate(truncate(file, RANGE));
    files.defragment();
    assert_eq!((files.blocks(file).len(), files.space(file)), (2, count * 8));
}

#[test]
fn a_clone_keeps_sharing_a_block_that_holds_most_of_a_range() {
    for (overwritten, is_shared) in [(RANGE / 2 - 16, true), (RANGE / 2, false)] {
        let mut files = Files::new();
        let image = files.create();
        files.write(image, &[(0, RANGE)]);
        let clone = files.copy(image, RANGE);
        files.write(clone, &(0..16).map(|number| (number * RANGE / 16, overwritten / 16)).collect::<Vec<_>>());
        files.defragment();
        assert_eq!(files.blocks(clone).is_superset(&files.blocks(image)), is_shared);
    }
}

#[test]
fn a_file_is_left_alone_after_a_change() {
    let mut files = Files::new();
    let (merged, cut) = (files.fragmented(), files.create());
    files.write(cut, &[(0, 1000)]);
    files.mutate(truncate(cut, 1));
    files.machine.condemn(usize::MAX);
    files.machine.clock += 100;
    // These writes queue nothing, so only the times of the files can delay the work.
    files.write(cut, &[(RANGE, RANGE)]);
    files.write(merged, &[(RANGE, RANGE)]);
    for (seconds, rewrites) in [(7, 0), (8, 1), (9, 2), (-1000, 2)] {
        assert_eq!(files.step_after(seconds, true).rewrites.len(), rewrites, "after {seconds} s");
    }
}

#[test]
fn an_outdated_rewrite_changes_nothing() {
    type Event = fn(&mut Files, InodeId, &Defragmented);
    let events: [(Event, bool); 7] = [
        (|files, file, _| _ = files.write(file, &[(RANGE, 1)]), true),
        (|files, file, _| _ = files.write(file, &[(0, 5000)]), false),
        (|files, file, _| files.mutate(truncate(file, 9999)), false),
        (|files, _, step| _ = files.machine.act(Action::CondemnBlocks { blocks: vec![step.rewrites[0].block] }), false),
        (|files, _, _| files.assign(PoolId::DEFAULT), false),
        (|files, _, _| _ = files.machine.open_session(), false),
        (|files, _, _| _ = files.machine.act(Action::SetDefrag { enabled: false }), false),
    ];
    for (number, (event, is_performed)) in events.into_iter().enumerate() {
        let mut files = Files::new();
        let file = files.fragmented();
        let step = files.plan();
        event(&mut files, file, &step);
        let before = files.extents(file);
        files.machine.act(Action::Defragment(step));
        assert_eq!(files.extents(file) != before, is_performed, "event {number}");
        files.machine.act(Action::SetDefrag { enabled: true });
        files.defragment();
        assert!(files.extents(file)[0].length >= 9999, "event {number}");
    }
}

#[test]
fn an_item_that_is_queued_again_is_not_finished() {
    let mut files = Files::new();
    let file = files.create();
    files.write(file, &[(0, RANGE)]);
    files.write(file, &[(RANGE, 5000)]);
    let step = files.plan();
    assert_eq!((step.rewrites.len(), step.finished.len()), (0, 1));
    files.write(file, &[(RANGE + 5000, 5000)]);
    files.machine.act(Action::Defragment(step));
    files.defragment();
    assert_eq!(files.extents(file).len(), 2);
}

#[test]
fn the_items_of_removed_files_leave_the_queue_even_while_nothing_may_be_rewritten() {
    let mut files = Files::new();
    for _ in 0..300 {
        let name = (files.last_number + 1).to_string();
        let file = files.create();
        files.write(file, &[(0, 1), (2, 1)]);
        files.mutate(unlink(ROOT, &name));
    }
    files.fragmented();
    for (finished, is_last) in [(256, false), (256, false), (88, true), (0, true)] {
        let step = files.step_after(100, false);
        assert!(step.rewrites.is_empty() && step.last.is_none() == is_last);
        assert!(step.finished.len().abs_diff(finished) <= 1, "the remaining file has one item");
        files.machine.act(Action::Defragment(command(&files.machine.base, &step, |_| unreachable!())));
    }
    assert_eq!(queue::items(&files.machine.base, None, 10).unwrap().len(), 1);
}

#[test]
fn new_blocks_are_in_the_pool_of_their_file() {
    let (mut files, pool) = (Files::new(), PoolId::with_replicas(4));
    let (merged, cut) = (files.fragmented(), files.create());
    let planned = files.plan();
    files.write(cut, &[(0, 1000)]);
    files.mutate(truncate(cut, 1));
    files.machine.act(Action::SetReplicas { folder: ROOT, replicas: Some(4) });
    files.assign(pool);
    files.machine.act(Action::Defragment(planned));
    assert!(files.plan().rewrites.is_empty() && files.extents(merged).len() == 2, "a merge waits for the conversion");
    let old = [files.blocks(merged), files.blocks(cut)].into_iter().flatten();
    let Defragmented { table, generation, .. } = files.plan();
    let stored =
        ConvertedBlocks { blocks: old.map(|(block, _)| BlockId { pool, ..block }).collect(), table, generation };
    files.machine.act(Action::WalkFolders);
    files.machine.act(Action::ConvertFiles { files: vec![merged, cut], stored });
    files.defragment();
    for (file, length) in [(merged, 10_000), (cut, 1)] {
        let found = Vec::from_iter(files.blocks(file).into_iter().map(|(block, length)| (block.pool, length)));
        assert_eq!(found, [(pool, length)]);
    }
}

#[test]
fn a_backup_keeps_the_old_blocks() {
    let mut files = Files::new();
    let (merged, cut) = (files.fragmented(), files.create());
    files.write(cut, &[(0, 1000)]);
    files.mutate(truncate(cut, 1));
    let old = [files.blocks(merged), files.blocks(cut)];
    files.machine.act(Action::BeginBackup { until: Timestamp { seconds: i64::MAX, nanos: 0 } });
    files.defragment();
    assert_eq!((files.extents(merged).len(), files.space(cut)), (1, 1));
    assert!(old.iter().flatten().all(|(block, _)| !condemned::is_condemned(&files.machine.base, block).unwrap()));
}

#[test]
fn a_new_session_does_not_cancel_a_rewrite() {
    let mut files = Files::at_level(FORMAT);
    let file = files.fragmented();
    let step = Defragmented { newest_session: SessionId(0), ..files.plan() };
    files.machine.open_session();
    files.machine.act(Action::Defragment(step));
    assert_eq!(files.extents(file).len(), 1);
}

#[test]
fn files_from_before_the_feature_level_are_found_by_one_scan() {
    let mut files = Files::at_level(Rule::Defragmentation.level() - 1);
    let (sparse, merged, cut) = (files.create(), files.fragmented(), files.create());
    files.write(sparse, &(0..tunables().defrag_step as u64).map(|number| (number * 2, 1)).collect::<Vec<_>>());
    files.write(cut, &[(0, 1000)]);
    files.mutate(truncate(cut, 1));
    files.machine.condemn(usize::MAX);
    files.machine.act(Action::SetDefrag { enabled: false });
    assert!(is_done(&files.machine.base) && queue::is_enabled(&files.machine.base).unwrap());
    files.machine.raise_to(Rule::Defragmentation.level());
    files.machine.act(Action::ScanForDefrag);
    assert!(read::raw(&files.machine.base, &crate::keys::defrag_scan()).unwrap().is_some());
    files.defragment();
    assert_eq!((files.extents(merged).len(), files.space(cut)), (1, 1));
}

#[test]
fn defragmentation_makes_no_history_and_waits_for_snapshots_that_share_the_data() {
    let mut files = Files::new();
    let (fragmented, sparse, overwritten) = (files.fragmented(), files.create(), files.create());
    let [wasteful, pinned] = [sparse, overwritten].map(|file| files.write(file, &[(0, RANGE)]));
    files.mutate(truncate(sparse, 5000));
    let planned = files.plan();
    let Outcome::Snapshot(Ok(snapshot)) = files.machine.act(create(ROOT, "kept")) else { panic!() };
    files.mutate(truncate(overwritten, 5000));
    let history = |files: &Files| catalog::summary(&files.machine.base).unwrap().history;
    let before = history(&files);
    files.machine.act(Action::Defragment(planned));
    for _ in 0..3 {
        files.machine.condemn(usize::MAX);
        files.machine.act(Action::Defragment(files.plan()));
    }
    assert!(files.plan().rewrites.is_empty(), "the leader does not store blocks that would be skipped");
    assert_eq!((history(&files), files.extents(fragmented).len()), (before, 2));
    assert!(!condemned::is_referenced(&files.machine.base, &wasteful).unwrap(), "the snapshot follows a relocation");
    assert_eq!(files.blocks(overwritten), BTreeSet::from([(pinned, RANGE as u32)]));
    files.machine.act(Action::DeleteSnapshot { snapshot });
    files.machine.act(Action::ReleaseHistory { limit: u32::MAX });
    files.defragment();
    assert_eq!((files.extents(fragmented).len(), files.space(overwritten)), (1, 5000));
}

fn snapshot_of_root(files: &mut Files, name: &str) -> SnapshotId {
    let Outcome::Snapshot(Ok(snapshot)) = files.machine.act(create(ROOT, name)) else { panic!() };
    snapshot
}

fn queued_and_deferred(files: &Files) -> (usize, u64) {
    (queue::items(&files.machine.base, None, 99).unwrap().len(), deferred::count(&files.machine.base, 99).unwrap())
}

#[test]
fn shared_ranges_wait_outside_the_queue_until_no_snapshot_shares_them() {
    Tunables { defrag_step: 2, ..Tunables::PRODUCTION }.install();
    let (mut files, mut deletions) = (Files::at_level(7), Deletions::default());
    let fragmented = [(); 3].map(|()| files.fragmented());
    let [oldest, older, newer] = ["oldest", "older", "newer"].map(|name| snapshot_of_root(&mut files, name));
    files.machine.act(Action::DeleteSnapshot { snapshot: oldest });
    for snapshot in [newer, older] {
        for _ in fragmented {
            files.machine.act(Action::DeferDefrag { ranges: files.step_after(100, true).shared });
        }
        assert_eq!((queued_and_deferred(&files), deletions.find(&files.machine.base).unwrap()), ((0, 3), None));
        let counting = Counting(&files.machine.base, Cell::new(0));
        assert_eq!((deletions.find(&counting).unwrap(), counting.1.get()), (None, 0), "an idle leader scans nothing");
        assert_eq!(deferred::count(&files.machine.base, 2).unwrap(), 2);
        files.machine.act(Action::DeleteSnapshot { snapshot });
        for expected in [(2, 1), (3, 0)] {
            assert_eq!(deletions.find(&files.machine.base).unwrap(), Some(snapshot));
            files.machine.act(Action::ResumeDefrag { snapshot });
            assert_eq!(queued_and_deferred(&files), expected);
        }
    }
    files.defragment();
    assert_eq!(fragmented.map(|file| files.extents(file).len()), [1; 3]);
}

#[test]
fn an_outdated_deferral_leaves_the_range_in_the_queue() {
    type Event = fn(&mut Files, InodeId, SnapshotId);
    let level = 7;
    let events: [(u32, Event, bool); 4] = [
        (level, |_, _, _| {}, true),
        (level - 1, |_, _, _| {}, false),
        (level, |files, file, _| _ = files.write(file, &[(0, 5000), (5000, 5000)]), false),
        (level, |files, _, snapshot| _ = files.machine.act(Action::DeleteSnapshot { snapshot }), false),
    ];
    for (number, (level, event, is_deferred)) in events.into_iter().enumerate() {
        let mut files = Files::at_level(level);
        let (file, snapshot) = (files.fragmented(), snapshot_of_root(&mut files, "kept"));
        let ranges = files.step_after(100, true).shared;
        event(&mut files, file, snapshot);
        let (queued, _) = queued_and_deferred(&files);
        files.machine.act(Action::DeferDefrag { ranges });
        let expected = if is_deferred { (queued - 1, 1) } else { (queued, 0) };
        assert_eq!(queued_and_deferred(&files), expected, "event {number}");
    }
}

#[test]
fn a_block_that_the_trash_uses_leaves_the_queue_until_the_entry_expires() {
    let mut files = Files::at_level(8);
    files.machine.act(Action::ChangeTrash(TrashChange::Set { keep_s: 60 }));
    let file = files.create();
    files.write(file, &[(0, RANGE)]);
    let part = files.copy(file, 5000);
    files.mutate(unlink(ROOT, "1"));
    files.defragment();
    assert_eq!(files.space(part), RANGE);
    let now = files.machine.now().plus(Duration::from_secs(61));
    files.machine.act(Action::ChangeTrash(TrashChange::Expire { now, limit: 9, early: None }));
    files.defragment();
    assert_eq!(files.space(part), 5000);
}
