//! Whatever a backup names stays, whatever files do; and nothing stays for backups that are forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{BackupId, InodeId, PoolId, SessionId, TableEpoch};
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, NewNode};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::machine::{Base, Machine, named};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::feature_level::Feature;
use crate::namespace::keys::{self, CLUSTER_WIDE, KeyFields, NO_INODE, Table};
use crate::namespace::read::{self, Direction};
use crate::namespace::{backups, condemned, invariants, restored};
use crate::storage::Transaction;

const ROOT: InodeId = InodeId::ROOT;
const UNTIL: Timestamp = Timestamp { seconds: 1 << 40, nanos: 0 };
/// Blocks that files have in common.
const BLOCKS: u8 = 12;
const FILES: u8 = 3;

/// Files that change at random.
struct Files {
    machine: Machine,
    session: SessionId,
    inodes: BTreeMap<u8, InodeId>,
    rng: StdRng,
}

/// Blocks that files refer to.
fn named_by_files(base: &Base) -> BTreeSet<BlockId> {
    let mut blocks = BTreeSet::new();
    read::scan(base, keys::table_range(Table::Backref, CLUSTER_WIDE), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        let block = fields.block()?;
        fields.u32()?;
        if InodeId(fields.u64()?) != NO_INODE {
            blocks.insert(block);
        }
        Ok(ControlFlow::Continue(()))
    })
    .unwrap();
    blocks
}

impl Files {
    fn new(seed: u64) -> Self {
        let mut machine = Machine::new();
        machine.max_removals = 2;
        machine.act(Action::RaiseFeatureLevel { level: Feature::Backups.level() });
        machine.act(Action::IndexNames { limit: 9 });
        let session = machine.open_session();
        Self { machine, session, inodes: BTreeMap::new(), rng: StdRng::seed_from_u64(seed) }
    }

    /// One change of a file.
    fn change(&mut self) {
        let number = self.rng.random_range(0..FILES);
        let name = format!("f{number}");
        let Some(&inode) = self.inodes.get(&number) else {
            let inode = self.machine.create(self.session, ROOT, &name, NewNode::File, None).inode;
            self.inodes.insert(number, inode);
            return;
        };
        let mutation = match self.rng.random_range(0..10) {
            0 => {
                self.inodes.remove(&number);
                Mutation::Unlink { parent: ROOT, name: named(&name) }
            }
            1 => {
                let size = Some(self.rng.random_range(0..50));
                Mutation::SetAttributes { inode, changes: AttributeChanges { size, ..AttributeChanges::default() } }
            }
            _ => {
                let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash([self.rng.random_range(0..BLOCKS); 32]) };
                let (offset, length) = (self.rng.random_range(0..50), self.rng.random_range(1..9));
                let content = ExtentContent::Block(BlockReference { block, block_offset: 0, block_length: 9 });
                let extent = Extent { offset, length, content };
                Mutation::CommitStored {
                    inode,
                    extents: vec![NewExtent { extent, missed: vec![], table: TableEpoch(0) }],
                    generations: vec![condemned::watermark(&self.machine.base).unwrap().generation],
                    append: false,
                    minimum_size: 0,
                    mtime: None,
                    clear_suid_sgid: false,
                }
            }
        };
        self.machine.mutate(self.session, mutation).unwrap();
    }

    /// What the leader does in the background.
    fn tidy(&mut self) {
        self.machine.act(Action::CollectGarbage { limit: 3 });
        let blocks = condemned::unreferenced(&self.machine.base, None, 5).unwrap();
        self.machine.act(Action::CondemnBlocks { blocks });
        let (blocks, _) = backups::released(&self.machine.base, None, 100).unwrap();
        self.machine.act(Action::ReleaseBlocks { blocks });
    }

    fn begin(&mut self) -> BackupId {
        match self.machine.act(Action::BeginBackup { until: UNTIL }) {
            Outcome::Backup(backup) => backup,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn what_a_backup_names_stays_until_it_is_forgotten() {
    for seed in 0..60 {
        let mut files = Files::new(seed);
        // What each one names; None: it has begun, and nothing is read yet.
        let mut kept: BTreeMap<BackupId, Option<BTreeSet<BlockId>>> = BTreeMap::new();
        for _ in 0..400 {
            match files.rng.random_range(0..40) {
                0 if kept.len() < 3 => drop(kept.insert(files.begin(), None)),
                1 | 2 => {
                    let view = named_by_files(&files.machine.base);
                    kept.values_mut().filter(|names| names.is_none()).for_each(|names| *names = Some(view.clone()));
                }
                3 => {
                    let read = kept.iter().filter(|(_, names)| names.is_some());
                    for backup in read.map(|(backup, _)| *backup).collect::<Vec<_>>() {
                        assert_eq!(files.machine.act(Action::EndBackup { backup }), Outcome::Done);
                    }
                }
                4 => {
                    if let Some((backup, _)) = kept.pop_first() {
                        files.machine.act(Action::ForgetBackup { backup });
                    }
                }
                5..10 => files.tidy(),
                _ => files.change(),
            }
            for block in kept.values().flatten().flatten() {
                assert!(condemned::is_referenced(&files.machine.base, block).unwrap(), "seed {seed}: {block} may go");
            }
        }
        files.machine.check();
        kept.into_keys().for_each(|backup| drop(files.machine.act(Action::ForgetBackup { backup })));
        (0..60).for_each(|_| files.tidy());
        assert_eq!(backups::kept_blocks(&files.machine.base).unwrap(), 0, "seed {seed}");
        let named = named_by_files(&files.machine.base);
        for block in (0..BLOCKS).map(|first| BlockId { pool: PoolId::DEFAULT, hash: BlockHash([first; 32]) }) {
            let is_referenced = condemned::is_referenced(&files.machine.base, &block).unwrap();
            assert_eq!(is_referenced, named.contains(&block), "seed {seed}: {block}");
        }
        files.machine.check();
    }
}

#[test]
fn all_pages_together_are_the_state_and_it_can_begin_anew() {
    let mut files = Files::new(1);
    (0..200).for_each(|_| files.change());
    let backup = files.begin();
    let (mut copy, mut from) = (Base::default(), Some(Vec::new()));
    while let Some(next) = from {
        let (records, behind) = backups::page(&files.machine.base, &next, 500).unwrap();
        copy.0.extend(records);
        from = behind;
    }
    assert!(copy == files.machine.base);
    let changes = {
        let mut tx = Transaction::new(&copy);
        let node = restored::start_new_group(&mut tx, UNTIL, 1).unwrap();
        assert!(node.0 > 10_000, "the first members have small numbers");
        tx.into_changes()
    };
    copy.take_in(changes);
    assert_eq!(invariants::check(&copy).unwrap(), Vec::<String>::new());
    assert_eq!(named_by_files(&copy), named_by_files(&files.machine.base));
    assert!(backups::all(&copy).unwrap().iter().all(|status| status.backup == backup && status.is_complete));
    files.machine.base = copy;
    assert!(files.machine.open_session().0 > files.session.0 + 1000, "the old sessions are somebody's");
}

#[test]
fn below_the_feature_level_there_are_none() {
    let mut machine = Machine::new();
    machine.act(Action::RaiseFeatureLevel { level: Feature::BlockGc.level() });
    assert_eq!(machine.act(Action::BeginBackup { until: UNTIL }), Outcome::Done);
    assert!(backups::all(&machine.base).unwrap().is_empty());
}
