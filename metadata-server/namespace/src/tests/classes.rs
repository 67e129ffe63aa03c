//! Storage classes with the production limits: which blocks are coded and when, what snapshots and backups keep, and how
//! the names of shards relate to the references of their block.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{DiskId, InodeId, PartitionId, PoolId, SessionId, SnapshotId};
use cairn_proto::pools::{Code, DiskLabel};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode};
use cairn_proto::storage_class::StorageClass;
use cairn_proto::tunables::{Tunables, tunables};

use super::model_defrag::command;
use super::model_snapshots::create;
use crate::command::{Action, ConvertedBlocks, Outcome};
use crate::defrag::step::{Conditions, Step};
use crate::freed_blocks::{Moved, is_freed};
use crate::migrate::rules::Rule;
use crate::snapshots::SnapshotView;
use crate::storage::ReadView;
use crate::test_kit::builders::{ROOT, copy, row, truncate, unlink, whole_block};
use crate::test_kit::machine::Machine;
use crate::{cluster, condemned, file_map, folder_pools, partition_blocks, read, waiting_blocks};

const LARGE: u32 = 256 << 10;
const DEFAULT: PoolId = PoolId::DEFAULT;

fn coded(index: usize) -> PoolId {
    PoolId::with_code(Code::ALL[index])
}

struct Files {
    machine: Machine,
    session: SessionId,
    last_number: u64,
}

impl Files {
    fn at_level(level: u32) -> Self {
        let mut machine = Machine::in_first_format(1, 3);
        machine.raise_to(level);
        machine.register(1, "a", &[1, 2]);
        Self { session: machine.open_session(), machine, last_number: 0 }
    }

    /// Gives the root a class.
    fn with(pool: PoolId, after_s: u32) -> Self {
        let mut files = Self::at_level(Rule::StorageClasses.level());
        files.set(pool, after_s);
        files
    }

    fn set(&mut self, pool: PoolId, after_s: u32) {
        self.machine.act(Action::SetClass { directory: ROOT, class: StorageClass { pool, after_s } });
        let parts = self.pools().into_iter().flat_map(PoolId::parts);
        self.install(parts.map(|part| (PartitionId(part.partitions(1).start), row(&[1], &[]))).collect());
    }

    fn install(&mut self, rows: Vec<(PartitionId, cairn_proto::partition_table::PartitionRow)>) {
        let base = cluster::table_epoch(&self.machine.base).unwrap();
        assert!(matches!(
            self.machine.act(Action::InstallRows { base, rows }),
            Outcome::TableInstalled { installed: true, .. }
        ));
    }

    fn pools(&self) -> Vec<PoolId> {
        [vec![DEFAULT], cluster::pools(&self.machine.base).unwrap()].concat()
    }

    fn create(&mut self, name: &str) -> InodeId {
        self.machine.create(self.session, ROOT, name, NewNode::File, None).inode
    }

    fn commit(&mut self, inode: InodeId, offset: u64, pool: PoolId, length: u32) -> (BlockId, Mutation) {
        self.last_number += 1;
        let block = BlockId { pool, hash: BlockHash::of(&self.last_number.to_le_bytes()) };
        (block, self.machine.stored_commit(inode, vec![whole_block(offset, block, length)], Some(self.machine.now())))
    }

    fn write(&mut self, inode: InodeId, offset: u64, pool: PoolId, length: u32) -> BlockId {
        let (block, commit) = self.commit(inode, offset, pool, length);
        self.mutate(commit);
        block
    }

    fn mutate(&mut self, mutation: Mutation) {
        self.machine.mutate(self.session, mutation).unwrap();
    }

    fn snapshot(&mut self, name: &str) -> SnapshotId {
        let Outcome::Snapshot(Ok(snapshot)) = self.machine.act(create(ROOT, name)) else { panic!() };
        snapshot
    }

    /// Pretends that every block is stored in every pool.
    fn stored(&self) -> ConvertedBlocks {
        let (base, pools) = (&self.machine.base, self.pools());
        let of_pool =
            |pool: &PoolId| partition_blocks::blocks_of_partitions(base, pool.partitions(1), 1, None, 9999).unwrap();
        let hashes = pools.iter().flat_map(of_pool).map(|block| block.hash);
        ConvertedBlocks {
            blocks: hashes.flat_map(|hash| pools.iter().map(move |pool| BlockId { pool: *pool, hash })).collect(),
            table: cluster::table_epoch(base).unwrap(),
            generation: condemned::watermark(base).unwrap().generation,
        }
    }

    fn convert_with(&mut self, seconds: i64, stored: ConvertedBlocks) {
        self.machine.act(Action::WalkFolders);
        let files = folder_pools::queued(&self.machine.base, false, InodeId(0), 99).unwrap();
        self.machine.act(Action::ConvertFiles { files, stored: stored.clone() });
        let entries = waiting_blocks::due(&self.machine.base, None, (self.machine.clock + seconds) as u64, 99).unwrap();
        self.machine.act(Action::ConvertBlocks { entries, stored });
        self.machine.check();
    }

    /// Converts what is due so many seconds from now. Each command takes a second.
    fn convert(&mut self, seconds: i64) {
        (0..6).for_each(|_| self.convert_with(seconds, self.stored()));
    }

    fn live(&self, inode: InodeId) -> Vec<PoolId> {
        pools_of(&self.machine.base, inode)
    }

    fn past(&self, snapshot: SnapshotId, inode: InodeId) -> Vec<PoolId> {
        pools_of(&SnapshotView::open(&self.machine.base, snapshot).unwrap().unwrap(), inode)
    }

    fn is_referenced(&self, block: BlockId) -> bool {
        condemned::is_referenced(&self.machine.base, &block).unwrap()
    }
}

fn pools_of(view: &dyn ReadView, id: InodeId) -> Vec<PoolId> {
    let extents = file_map::touching(view, id, &read::named_inode(view, id).unwrap(), (0, u64::MAX)).unwrap();
    let pool = |content| if let ExtentContent::Block(used) = content { used.block.pool } else { panic!() };
    extents.into_iter().map(|extent| pool(extent.content)).collect()
}

#[test]
fn only_large_blocks_are_coded_and_only_when_they_are_due() {
    for (after_s, wait_s) in [(0, 3600), (86_400, 86_400)] {
        let mut files = Files::with(coded(1), after_s);
        files.convert(0);
        let file = files.create("file");
        files.write(file, 0, DEFAULT, LARGE);
        files.write(file, 1 << 20, DEFAULT, LARGE - 1);
        files.convert(wait_s - 100);
        assert_eq!(files.live(file), [DEFAULT; 2]);
        let waiting = |files: &Files, limit| waiting_blocks::bytes_by_pool(&files.machine.base, limit).unwrap();
        assert_eq!(
            (waiting(&files, 1), waiting(&files, 0)),
            (([(coded(1), LARGE.into())].into(), true), ([].into(), false))
        );
        files.convert(wait_s);
        assert_eq!((files.live(file), waiting(&files, 1)), (vec![coded(1), DEFAULT], ([].into(), true)));
    }
}

#[test]
fn existing_files_are_converted_in_both_directions_by_their_age_and_the_pools_disappear() {
    let on_hdd = coded(2).with_label(Some(DiskLabel::Hdd));
    let mut files = Files::with(PoolId::with_replicas(4), 0);
    let (old, new, four) = (files.create("old"), files.create("new"), PoolId::with_replicas(4));
    files.write(old, 0, four, LARGE);
    files.machine.clock += 5000;
    files.write(new, 0, four, LARGE);
    let unsafe_block = files.create("unsafe");
    files.write(unsafe_block, 0, DEFAULT, LARGE);
    files.set(on_hdd, 4000);
    files.convert(0);
    assert_eq!([old, new, unsafe_block].map(|file| files.live(file)[0]), [on_hdd, four, on_hdd]);
    files.set(PoolId::with_replicas(3), 0);
    files.machine.act(Action::RemovePool { pool: on_hdd });
    assert_eq!(files.pools().len(), 3, "a pool with references stays");
    files.convert(9000);
    assert_eq!([old, new].map(|file| files.live(file)[0]), [DEFAULT; 2]);
    let Outcome::Condemned { generation: Some(generation), .. } = files.machine.condemn(99) else { panic!() };
    files.machine.act(Action::CloseCondemned { generation });
    files.machine.act(Action::RemovePool { pool: four });
    assert_eq!(files.pools().len(), 3, "a coded pool keeps its replicated pool");
    [on_hdd, four].into_iter().for_each(|pool| drop(files.machine.act(Action::RemovePool { pool })));
    assert!(cluster::partition_table(&files.machine.base).unwrap().folder_pools.is_empty());
    files.machine.check();
}

#[test]
fn old_versions_follow_their_blocks_and_backups_keep_the_replicas() {
    Tunables { conversion_step: 2, ..Tunables::PRODUCTION }.install();
    let mut files = Files::with(coded(1), 0);
    let (kept, removed) = (files.create("kept"), files.create("removed"));
    let blocks = [kept, removed].map(|file| files.write(file, 0, DEFAULT, LARGE));
    let snapshot = files.snapshot("before");
    files.write(kept, 5000, DEFAULT, 10);
    files.mutate(unlink(ROOT, "removed"));
    files.machine.act(Action::BeginBackup { until: Timestamp { seconds: i64::MAX, nanos: 0 } });
    files.convert(3600);
    assert_eq!(files.live(kept), [coded(1), DEFAULT, coded(1)]);
    assert_eq!([kept, removed].map(|file| files.past(snapshot, file)), [[coded(1)]; 2]);
    for block in blocks {
        assert!(
            files.is_referenced(block)
                && partition_blocks::users_of(&files.machine.base, &block, 1).unwrap().is_empty()
        );
    }
    files.machine.act(Action::DeleteSnapshot { snapshot });
    files.machine.act(Action::ReleaseHistory { limit: u32::MAX });
    let users = partition_blocks::users_of(&files.machine.base, &BlockId { pool: coded(1), ..blocks[1] }, 1);
    assert_eq!(users.unwrap(), []);
    files.machine.check();
}

#[test]
fn snapshots_keep_their_replicas_if_the_code_tolerates_less() {
    let mut files = Files::with(coded(0), 0);
    let file = files.create("file");
    files.write(file, 0, DEFAULT, LARGE);
    let snapshot = files.snapshot("before");
    files.convert(0);
    assert_eq!((files.live(file), files.past(snapshot, file)), (vec![coded(0)], vec![DEFAULT]));
    // The entry of the write is not due yet, but nothing waits for it any more.
    assert_eq!(waiting_blocks::bytes_by_pool(&files.machine.base, 9).unwrap(), ([].into(), true));
    files.convert(3600);
    assert_eq!(files.past(snapshot, file), [DEFAULT]);
    assert!(waiting_blocks::due(&files.machine.base, None, u64::MAX, 1).unwrap().is_empty());
}

#[test]
fn no_extent_names_a_coded_block_unless_all_its_shards_are_with_their_owners() {
    let mut files = Files::with(coded(0), 0);
    let (file, two) = (files.create("file"), PoolId::with_replicas(2));
    files.write(file, 0, two, LARGE);
    files.convert_with(3600, ConvertedBlocks { blocks: BTreeSet::new(), ..files.stored() });
    let (stored, (_, outdated)) = (files.stored(), files.commit(file, 0, coded(0), LARGE));
    let last = PartitionId(coded(0).parts().last().unwrap().partitions(1).start);
    files.install(vec![(last, row(&[2], &[]))]);
    files.convert_with(3600, stored);
    assert_eq!(files.machine.mutate(files.session, outdated), Err(FsError::PutAgain));
    let (_, mut partial) = files.commit(file, 0, coded(0), LARGE);
    let Mutation::CommitStored { extents, .. } = &mut partial else { panic!() };
    extents[0].missed.push(DiskId(1));
    assert_eq!(files.machine.mutate(files.session, partial), Err(FsError::PutAgain));
    for (pool, error) in [(last.pool(), FsError::Invalid), (coded(1), FsError::PutAgain)] {
        let (_, commit) = files.commit(file, 0, pool, LARGE);
        assert_eq!(files.machine.mutate(files.session, commit), Err(error));
    }
    assert_eq!(files.live(file), [two]);

    // A shard whose position is moving is queued for its next owner.
    files.install(vec![(last, row(&[2], &[1]))]);
    let block = files.write(file, 0, coded(0), LARGE);
    assert_eq!(
        cluster::repair_queue(&files.machine.base, None, 9).unwrap(),
        [(block.parts().last().unwrap(), DiskId(1))]
    );
}

#[test]
fn a_shard_lives_and_dies_with_its_block() {
    let mut files = Files::with(coded(1), 0);
    let file = files.create("file");
    let block = files.write(file, 0, coded(1), LARGE);
    let shard = block.parts().nth(4).unwrap();
    files.machine.act(Action::RecordDamage { damaged: vec![(shard, DiskId(1))] });
    let base = &files.machine.base;
    assert_eq!(condemned::unreferenced(base, None, 9).unwrap(), []);
    assert_eq!(partition_blocks::users_of(base, &shard, 9).unwrap(), [file]);
    let listed = |after| partition_blocks::blocks_of_partition(base, shard.partition(1), 1, after, 9).unwrap();
    assert_eq!((listed(None), listed(Some(shard))), (vec![shard], vec![]));
    assert!(matches!(
        files.machine.act(Action::CondemnBlocks { blocks: vec![shard] }),
        Outcome::Condemned { blocks: 0, .. }
    ));
    files.machine.act(Action::RemovePool { pool: shard.pool });
    assert!(cluster::partition_table(&files.machine.base).unwrap().contains(coded(1)));

    files.mutate(truncate(file, 0));
    files.machine.act(Action::CondemnBlocks { blocks: vec![shard] });
    assert!(block.parts().all(|name| condemned::is_deleted(&files.machine.base, &name).unwrap()));
    assert_eq!(cluster::under_replicated_blocks(&files.machine.base).unwrap(), 0);
    files.machine.check();
}

#[test]
fn small_blocks_under_a_snapshot_are_gathered_and_a_wasteful_coded_block_is_coded_again() {
    let mut files = Files::with(coded(1), 0);
    let (enough, short, cut) = (files.create("enough"), files.create("short"), files.create("cut"));
    for (file, last) in [(enough, LARGE / 4), (short, LARGE / 4 - 1)] {
        (0..4).for_each(|at| {
            _ = files.write(file, u64::from(at * LARGE / 4), DEFAULT, if at == 3 { last } else { LARGE / 4 })
        });
    }
    let wasteful = files.write(cut, 0, coded(1), tunables().block_bytes as u32);
    files.mutate(truncate(cut, LARGE.into()));
    let snapshot = files.snapshot("hourly");
    for _ in 0..3 {
        files.machine.condemn(99);
        let now = Timestamp { seconds: files.machine.clock + 100, nanos: 0 };
        let conditions = Conditions { now, delay: Duration::from_secs(10), may_rewrite: true };
        let step = Step::read(&files.machine.base, None, conditions).unwrap();
        files.machine.act(Action::Defragment(command(&files.machine.base, &step, |recipe| recipe.digest().unwrap())));
        files.convert(0);
    }
    assert_eq!([enough, short].map(|file| files.past(snapshot, file)), [[coded(1); 4], [DEFAULT; 4]]);
    assert!(files.past(snapshot, cut) == [coded(1)] && !files.is_referenced(wasteful));
}

#[test]
fn a_copy_shares_shards_within_its_class_and_is_converted_in_another() {
    let mut files = Files::with(coded(1), 0);
    let plain = files.machine.create(files.session, ROOT, "plain", NewNode::Directory, None).inode;
    files.machine.act(Action::SetReplicas { folder: plain, replicas: Some(3) });
    let (source, near) = (files.create("source"), files.create("near"));
    let far = files.machine.create(files.session, plain, "far", NewNode::File, None).inode;
    let block = files.write(source, 0, coded(1), LARGE);
    [near, far].into_iter().for_each(|file| files.mutate(copy(source, file, 0, LARGE.into())));
    files.convert(0);
    assert_eq!(partition_blocks::users_of(&files.machine.base, &block, 9).unwrap(), [source, near]);
    assert_eq!(files.live(far), [DEFAULT]);
}

#[test]
fn classes_and_labels_need_their_feature_level() {
    let mut files = Files::at_level(Rule::StorageClasses.level() - 1);
    let (file, label) =
        (files.create("file"), Action::LabelDisks { disks: vec![DiskId(1)], label: Some(DiskLabel::Ssd) });
    let state = |files: &Files| {
        let (table, servers) =
            (cluster::partition_table(&files.machine.base), cluster::chunk_servers(&files.machine.base));
        let table = table.unwrap();
        (table.epoch.0, table.folder_pools.len(), servers.unwrap()[0].labels.len())
    };
    files.set(coded(1), 0);
    files.machine.act(label.clone());
    let (_, commit) = files.commit(file, 0, coded(1), LARGE);
    assert_eq!(files.machine.mutate(files.session, commit), Err(FsError::Invalid));
    let (epoch, ..) = state(&files);
    assert_eq!(state(&files), (epoch, 0, 0));
    files.machine.raise_to(Rule::StorageClasses.level());
    files.machine.act(label);
    assert_eq!(state(&files), (epoch + 1, 0, 1));
}

/// Returns a file system of this level whose root has a class, and a file with one block in `pool`.
fn one_block(level: u32, (class, after_s): (PoolId, u32), pool: PoolId) -> (Files, InodeId, BlockId) {
    let mut files = Files::at_level(level);
    files.set(class, after_s);
    files.convert(0);
    let file = files.create("file");
    let block = files.write(file, 0, pool, LARGE);
    (files, file, block)
}

#[test]
fn a_longer_delay_applies_to_waiting_blocks_from_level_8() {
    for (written_at, converted_at, pool) in [(7, 7, coded(1)), (7, 8, DEFAULT), (8, 8, DEFAULT)] {
        let (mut files, file, _) = one_block(written_at, (coded(1), 15), DEFAULT);
        if converted_at > written_at {
            files.machine.raise_to(converted_at);
        }
        files.set(coded(1), 5000);
        files.convert(4900);
        assert_eq!(files.live(file), [pool]);
        files.convert(5000);
        assert_eq!(files.live(file), [coded(1)]);
    }
}

#[test]
fn later_writes_to_a_file_do_not_postpone_its_older_blocks() {
    let (mut files, file, _) = one_block(8, (coded(1), 5000), DEFAULT);
    files.machine.clock += 4000;
    files.write(file, 1 << 20, DEFAULT, LARGE);
    files.convert(1000);
    assert_eq!(files.live(file), [coded(1), DEFAULT]);
}

#[test]
fn a_weak_block_gains_replicas_while_its_code_cannot_be_stored_from_level_8() {
    let one = PoolId::with_replicas(1);
    for (level, meanwhile) in [(7, one), (8, DEFAULT)] {
        let (mut files, file, _) = one_block(level, (one, 0), one);
        let snapshot = files.snapshot("weak");
        files.set(coded(1), 0);
        let mut stored = files.stored();
        stored.blocks.retain(|block| block.pool != coded(1));
        files.convert_with(0, stored);
        assert_eq!([files.live(file), files.past(snapshot, file)], [[meanwhile]; 2]);
        files.convert(0);
        assert_eq!([files.live(file), files.past(snapshot, file)], [[coded(1)]; 2]);
    }
}

#[test]
fn replicas_are_kept_only_if_they_are_safe_and_the_class_is_still_the_same() {
    for (level, class, declined, pool) in [
        (8, coded(1), coded(1), DEFAULT),
        (7, coded(1), coded(1), coded(1)),
        (8, coded(1), coded(0), coded(1)),
        (8, coded(2), coded(2), coded(2)),
    ] {
        let (mut files, file, _) = one_block(level, (class, 0), DEFAULT);
        let entries = |files: &Files| waiting_blocks::due(&files.machine.base, None, u64::MAX, 9).unwrap();
        let kept = vec![(entries(&files)[0], declined)];
        files.machine.act(Action::KeepReplicas { kept });
        files.convert(1 << 30);
        assert_eq!(files.live(file), [pool]);
        assert_eq!(waiting_blocks::bytes_by_pool(&files.machine.base, 9).unwrap(), ([].into(), true));
        files.mutate(unlink(ROOT, "file"));
        let sweep = Action::ConvertBlocks { entries: entries(&files), stored: files.stored() };
        files.machine.act(sweep);
        assert_eq!(entries(&files), []);
    }
}

#[test]
fn a_block_is_freed_only_if_no_other_file_no_snapshot_and_no_backup_retains_it() {
    let (mut files, file, block) = one_block(8, (coded(1), 0), DEFAULT);
    let freed = |files: &Files, of: &[InodeId]| {
        [Moved::AllVersions(of), Moved::Present(of), Moved::WithoutSnapshots(of)]
            .map(|moved| is_freed(&files.machine.base, &block, moved).unwrap())
    };
    assert_eq!((freed(&files, &[file]), freed(&files, &[])), ([true; 3], [false; 3]));
    let whole = whole_block(0, block, LARGE);
    for (extent, expected) in [(whole.slice(0, 10).unwrap(), false), (whole, true)] {
        assert_eq!(is_freed(&files.machine.base, &block, Moved::Extents(&[(file, &extent)])).unwrap(), expected);
    }
    files.snapshot("before");
    assert_eq!(freed(&files, &[file]), [true, true, false]);
    files.write(file, 5000, DEFAULT, 10);
    for (conversion_step, expected) in [(2, false), (3, true)] {
        Tunables { conversion_step, ..Tunables::PRODUCTION }.install();
        assert_eq!(freed(&files, &[file]), [expected, false, false], "two extents and an old version");
    }
    files.machine.act(Action::BeginBackup { until: Timestamp { seconds: i64::MAX, nanos: 0 } });
    assert_eq!(freed(&files, &[file]), [false; 3]);
}

impl Files {
    /// Starts to move the last part of a pool to another disk, and returns whether the move has already ended.
    fn moves_at_once(&mut self, pool: PoolId, from: u32, to: u32) -> bool {
        let partition = PartitionId(pool.parts().last().unwrap().partitions(1).start);
        self.install(vec![(partition, row(&[from], &[to]))]);
        let now = cluster::partition_table(&self.machine.base).unwrap().row(partition).clone();
        assert!(now == row(&[from], &[to]) || now == row(&[to], &[]), "{now:?}");
        now.next.is_empty()
    }
}

#[test]
fn only_an_empty_pool_changes_its_owners_without_a_move() {
    for pool in [DEFAULT, PoolId::with_replicas(4), coded(0)] {
        let mut older = Files::with(pool, 0);
        assert!(!older.moves_at_once(pool, 1, 2));

        let mut files = Files::at_level(Rule::EmptyPools.level());
        files.set(pool, 0);
        let file = files.create("file");
        let (_, in_flight) = files.commit(file, 0, pool, LARGE);
        assert!(files.moves_at_once(pool, 1, 2));
        assert_eq!(files.machine.mutate(files.session, in_flight), Err(FsError::PutAgain));
        files.write(file, 0, pool, LARGE);
        assert!(!files.moves_at_once(pool, 2, 1));
        files.snapshot("kept");
        files.mutate(unlink(ROOT, "file"));
        assert!(!files.moves_at_once(pool, 2, 1), "a snapshot has the block");
        assert!(pool == DEFAULT || files.moves_at_once(DEFAULT, 1, 2), "other pools are still empty");
    }
}
