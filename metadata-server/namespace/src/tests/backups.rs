//! Whatever a backup names stays, whatever files do; and nothing stays for backups that are forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{BackupId, InodeId, SessionId};
use cairn_proto::protocol::metadata::NewNode;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::command::{Action, Outcome};
use crate::keys::{self, CLUSTER_WIDE, KeyFields, NO_INODE, Table};
use crate::migrate::rules::Rule;
use crate::read::{self, Direction};
use crate::test_kit::builders::{ROOT, block, truncate, unlink, whole_block};
use crate::test_kit::machine::{Base, Machine};
use crate::{backups, condemned, invariants, restored};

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
        let mut machine = Machine::at_level(5);
        machine.max_removals = 2;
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
                unlink(ROOT, &name)
            }
            1 => truncate(inode, self.rng.random_range(0..50)),
            _ => {
                let block = block(self.rng.random_range(0..BLOCKS));
                let (offset, length) = (self.rng.random_range(0..50), self.rng.random_range(1..9));
                self.machine.stored_commit(inode, vec![Extent { length, ..whole_block(offset, block, 9) }], None)
            }
        };
        self.machine.mutate(self.session, mutation).unwrap();
    }

    /// What the leader does in the background.
    fn tidy(&mut self) {
        self.machine.act(Action::CollectGarbage { limit: 3 });
        self.machine.condemn(5);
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
    for seed in 0..cairn_testing::size(60, 120, 6000) as u64 {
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
        for block in (0..BLOCKS).map(block) {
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
    let node = copy.transact(|tx| restored::start_new_group(tx, UNTIL, 1).unwrap());
    assert!(node.0 > 10_000, "the first members have small numbers");
    assert_eq!(invariants::check(&copy).unwrap(), Vec::<String>::new());
    assert_eq!(named_by_files(&copy), named_by_files(&files.machine.base));
    assert!(backups::all(&copy).unwrap().iter().all(|status| status.backup == backup && status.is_complete));
    files.machine.base = copy;
    assert!(files.machine.open_session().0 > files.session.0 + 1000, "the old sessions are somebody's");
}

#[test]
fn below_the_feature_level_there_are_none() {
    let mut machine = Machine::at_level(Rule::BlockGc.level());
    assert_eq!(machine.act(Action::BeginBackup { until: UNTIL }), Outcome::Done);
    assert!(backups::all(&machine.base).unwrap().is_empty());
}
