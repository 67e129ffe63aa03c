//! Numbers of replicas of folders: whatever happens between the steps of a conversion, each file ends in its pool.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{Generation, InodeId, PartitionId, PoolId, SessionId, TableEpoch};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode, OpenMode, Query, QueryResult, RenameMode};
use cairn_proto::tunables::tunables;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::model_snapshots::create;
use crate::command::{Action, ConvertedBlocks, TrashChange};
use crate::folder_pools;
use crate::migrate::rules::Rule;
use crate::snapshots::catalog;
use crate::test_kit::builders::{ROOT, copy, named, row, unlink, whole_block};
use crate::test_kit::machine::Machine;
use crate::{cluster, condemned, read};

const HASH: BlockHash = BlockHash([7; 32]);

struct Tree {
    machine: Machine,
    session: SessionId,
}

impl Tree {
    fn new() -> Self {
        let mut machine = Machine::in_first_format(1, 3);
        machine.raise_to(Rule::DirectoryPools.level());
        machine.register(1, "a", &[1]);
        Self { session: machine.open_session(), machine }
    }

    fn make(&mut self, parent: InodeId, name: &str, node: NewNode) -> InodeId {
        self.machine.create(self.session, parent, name, node, None).inode
    }

    fn pools(&self) -> Vec<PoolId> {
        [vec![PoolId::DEFAULT], folder_pools::pools(&self.machine.base).unwrap()].concat()
    }

    fn set(&mut self, folder: InodeId, replicas: Option<u8>) {
        self.machine.act(Action::SetReplicas { folder, replicas });
        let rows = self.pools().iter().map(|pool| (PartitionId(pool.partitions(1).start), row(&[1], &[]))).collect();
        self.machine.act(Action::InstallRows { base: self.stored().table, rows });
    }

    /// The one content, in every pool.
    fn stored(&self) -> ConvertedBlocks {
        ConvertedBlocks {
            blocks: self.pools().into_iter().map(|pool| BlockId { pool, hash: HASH }).collect(),
            table: cluster::table_epoch(&self.machine.base).unwrap(),
            generation: condemned::watermark(&self.machine.base).unwrap().generation,
        }
    }

    fn write(&mut self, inode: InodeId, offset: u64, pool: PoolId) -> Result<(), FsError> {
        let extent = whole_block(offset, BlockId { pool, hash: HASH }, 5);
        let commit = self.machine.stored_commit(inode, vec![extent], None);
        self.machine.mutate(self.session, commit).map(drop)
    }

    fn convert(&mut self, stored: ConvertedBlocks) {
        self.machine.act(Action::WalkFolders);
        let files = folder_pools::queued(&self.machine.base, false, InodeId(0), usize::MAX).unwrap();
        self.machine.act(Action::ConvertFiles { files, stored });
    }

    fn convert_all(&mut self) {
        (0..20).for_each(|_| self.convert(self.stored()));
        assert!(!folder_pools::is_converting(&self.machine.base).unwrap());
        self.machine.check();
    }

    fn replicas(&self, inode: InodeId) -> BTreeSet<u8> {
        let answer = self.machine.ask(Query::Extents { inode, from: 0, to: u64::MAX });
        let Ok(QueryResult::Extents { extents, .. }) = answer else { panic!("{answer:?}") };
        let replicas = extents.iter().map(|extent| match extent.content {
            ExtentContent::Block(reference) => reference.block.pool.replicas().unwrap_or(3),
            _ => panic!("{extent:?}"),
        });
        replicas.collect()
    }
}

#[test]
fn every_file_ends_with_the_replicas_of_its_folder() {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let mut compared = 0;
    // Further seeds would meet the fault of the older levels that the next test shows.
    let older = (0..cairn_testing::size(60, 300, 300) as u64).map(|seed| (seed, Rule::DirectoryPools));
    let newest = (0..cairn_testing::size(120, 3000, 30_000) as u64).map(|seed| (seed, Rule::UnscannedClasses));
    for (seed, feature) in older.chain(newest) {
        let (mut tree, rng) = (Tree::new(), &mut StdRng::seed_from_u64(seed));
        tree.machine.raise_to(feature.level());
        let (mut folders, mut files, mut rules) = (vec![ROOT], vec![InodeId(0)], BTreeMap::new());
        for _ in 0..150 {
            folders.retain(|folder| tree.machine.attributes(*folder).is_ok());
            let [parent, new_parent] = [(); 2].map(|()| *folders.choose(rng).unwrap());
            let [inode, source] = [(); 2].map(|()| *files.choose(rng).unwrap());
            let [text, new_text] = [(); 2].map(|()| *NAMES.choose(rng).unwrap());
            let (name, new_name, offset) = (named(text), named(new_text), rng.random_range(0..20));
            let is_free = read::entry(&tree.machine.base, parent, text.as_bytes()).unwrap().is_none();
            let mode = *[RenameMode::Replace, RenameMode::Exchange].choose(rng).unwrap();
            // Many are refused.
            let mut attempt = |mutation| drop(tree.machine.mutate(tree.session, mutation));
            match rng.random_range(0..16) {
                0 if is_free => folders.push(tree.make(parent, text, NewNode::Directory)),
                1 if is_free => files.push(tree.make(parent, text, NewNode::File)),
                2 => {
                    rules.insert(parent, rng.random_bool(0.8).then(|| rng.random_range(1..=4)));
                    tree.set(parent, rules[&parent]);
                }
                3..=5 => drop(tree.write(inode, offset, *tree.pools().choose(rng).unwrap())),
                6..=8 => attempt(Mutation::Rename { parent, name, new_parent, new_name, mode }),
                9 => attempt(Mutation::Link { inode, parent, name }),
                10 => attempt(Mutation::Unlink { parent, name }),
                11 => attempt(Mutation::RemoveDirectory { parent, name }),
                12 => attempt(copy(source, inode, offset, 9)),
                _ => {
                    let mut stored = tree.stored();
                    stored.blocks.retain(|_| rng.random_bool(0.8));
                    tree.convert(stored);
                    tree.machine.check();
                }
            }
        }
        tree.convert_all();
        let (mut wanted, mut open) = (BTreeMap::<InodeId, u8>::new(), vec![(ROOT, 3)]);
        while let Some((inode, above)) = open.pop() {
            let replicas = rules.get(&inode).copied().flatten().unwrap_or(above);
            let entries =
                NAMES.iter().filter_map(|name| read::entry(&tree.machine.base, inode, name.as_bytes()).unwrap());
            open.extend(entries.map(|entry| (entry.inode, replicas)));
            wanted.entry(inode).and_modify(|most| *most = replicas.max(*most)).or_insert(replicas);
        }
        for file in files.iter().filter(|file| wanted.contains_key(file)) {
            for replicas in tree.replicas(*file) {
                assert_eq!(replicas, wanted[file], "seed {seed}, file {file}");
                compared += 1;
            }
        }
    }
    assert!(compared > 60, "{compared}");
}

/// The older level keeps its fault, because all members must apply a command in the same way.
#[test]
fn a_folder_that_adopts_the_new_replicas_of_its_parent_is_still_converted() {
    let level = Rule::UnscannedClasses.level();
    for (level, replicas) in [(level - 1, 3), (level, 4)] {
        let mut tree = Tree::new();
        tree.machine.raise_to(level);
        let folder = tree.make(ROOT, "a", NewNode::Directory);
        let file = tree.make(folder, "b", NewNode::File);
        tree.write(file, 0, PoolId::DEFAULT).unwrap();
        tree.set(ROOT, Some(4));
        tree.set(folder, Some(4));
        (0..20).for_each(|_| tree.convert(tree.stored()));
        assert_eq!(tree.replicas(file), BTreeSet::from([replicas]), "level {level}");
    }
}

#[test]
fn long_files_and_directories_are_converted_in_steps_and_stay_as_they_were() {
    let mut tree = Tree::new();
    let last =
        (0..tunables().conversion_step + 5).fold(ROOT, |_, number| tree.make(ROOT, &number.to_string(), NewNode::File));
    (0..tunables().conversion_step as u64 + 5)
        .for_each(|number| tree.write(last, number * 5, PoolId::DEFAULT).unwrap());
    let before = tree.machine.attributes(last);
    tree.set(ROOT, Some(2));
    for replicas in [vec![3], vec![2, 3], vec![2]] {
        tree.convert(tree.stored());
        assert_eq!(Vec::from_iter(tree.replicas(last)), replicas);
    }
    assert_eq!(tree.machine.attributes(last), before);
}

#[test]
fn no_file_comes_to_refer_to_copies_that_may_be_gone() {
    let (mut tree, pool) = (Tree::new(), PoolId::with_replicas(2));
    let file = tree.make(ROOT, "file", NewNode::File);
    tree.write(file, 0, PoolId::DEFAULT).unwrap();
    tree.set(ROOT, Some(2));
    let condemn = || Action::CondemnBlocks { blocks: vec![BlockId { pool, hash: HASH }] };
    tree.machine.act(condemn());
    tree.convert(ConvertedBlocks { generation: Generation(1), ..tree.stored() });
    tree.convert(ConvertedBlocks { table: TableEpoch(0), ..tree.stored() });
    assert_eq!(tree.replicas(file), [3].into(), "condemned, or on former owners");
    tree.convert_all();
    assert_eq!(tree.replicas(file), [2].into());

    tree.set(ROOT, None);
    tree.machine.act(Action::CloseCondemned { generation: Generation(2) });
    tree.machine.act(Action::RemovePool { pool });
    assert!(tree.pools().contains(&pool), "a file needs it");
    tree.convert_all();
    for action in [condemn(), Action::CloseCondemned { generation: Generation(3) }, Action::RemovePool { pool }] {
        tree.machine.act(action);
    }
    assert_eq!((tree.pools(), tree.write(file, 0, pool)), (vec![PoolId::DEFAULT], Err(FsError::PutAgain)));
    tree.machine.check();
}

#[test]
fn a_commit_by_outdated_advice_has_the_replicas_of_its_folder_or_of_the_cluster() {
    let mut tree = Tree::new();
    let file = tree.make(ROOT, "file", NewNode::File);
    for (wanted, least) in [(1, 1), (2, 2), (4, 3), (5, 3), (3, 3), (1, 1)] {
        tree.set(ROOT, Some(wanted));
        for pool in tree.pools() {
            let expected = if pool.replicas().unwrap_or(3) < least { Err(FsError::TooFewReplicas) } else { Ok(()) };
            assert_eq!(tree.write(file, 0, pool), expected, "{wanted} replicas, pool {pool}");
        }
    }
}

#[test]
fn open_files_without_a_name_leave_a_pool_that_no_folder_asks_for() {
    let (mut tree, pool) = (Tree::new(), PoolId::with_replicas(1));
    let parent = tree.make(ROOT, "scratch", NewNode::Directory);
    tree.set(parent, Some(1));
    let make = |tree: &mut Tree| {
        let file = tree.machine.create(tree.session, parent, "file", NewNode::File, Some(OpenMode::Write)).inode;
        tree.write(file, 0, pool).unwrap();
        file
    };
    let remove = |tree: &mut Tree| tree.machine.mutate(tree.session, unlink(parent, "file"));
    let mut files = Vec::new();
    for _ in 0..2 * tunables().conversion_step + 5 {
        files.push(make(&mut tree));
        remove(&mut tree).unwrap();
    }
    files.push(make(&mut tree));
    tree.convert_all();
    assert!(files.iter().all(|file| tree.replicas(*file) == [1].into()), "temporary files are not copied");
    tree.set(parent, None);
    tree.convert(tree.stored());
    remove(&mut tree).unwrap();
    tree.convert_all();
    assert!(files.iter().all(|file| tree.replicas(*file) == [3].into()));
    assert_eq!(tree.write(files[0], 0, pool), Err(FsError::TooFewReplicas));
}

#[test]
fn a_snapshot_gains_replicas_with_its_files_but_never_loses_any() {
    let mut tree = Tree::new();
    tree.machine.raise_to(Rule::Snapshots.level());
    let directory = tree.make(ROOT, "directory", NewNode::Directory);
    let file = tree.make(directory, "file", NewNode::File);
    tree.write(file, 0, PoolId::DEFAULT).unwrap();
    tree.machine.act(create(directory, "kept"));
    let is_used =
        |tree: &Tree, pool| condemned::is_referenced(&tree.machine.base, &BlockId { pool, hash: HASH }).unwrap();
    tree.set(directory, Some(4));
    tree.convert_all();
    assert!(!is_used(&tree, PoolId::DEFAULT));
    assert_eq!(catalog::summary(&tree.machine.base).unwrap().history.records, 0);
    tree.set(directory, Some(1));
    tree.convert_all();
    assert_eq!(tree.replicas(file), BTreeSet::from([1]));
    assert!(is_used(&tree, PoolId::with_replicas(4)));
}

#[test]
fn the_trash_keeps_its_pool_in_use() {
    let mut tree = Tree::new();
    tree.machine.raise_to(8);
    tree.machine.act(Action::ChangeTrash(TrashChange::Set { keep_s: 60 }));
    tree.set(ROOT, Some(2));
    let (file, pool) = (tree.make(ROOT, "a", NewNode::File), tree.pools()[1]);
    tree.write(file, 0, pool).unwrap();
    tree.machine.mutate(tree.session, unlink(ROOT, "a")).unwrap();
    tree.set(ROOT, None);
    tree.convert_all();
    tree.machine.act(Action::RemovePool { pool });
    assert!(tree.pools().contains(&pool));
    assert!(condemned::is_referenced(&tree.machine.base, &BlockId { pool, hash: HASH }).unwrap());
}
