//! A small tree of files on the state machine, with random changes and with full copies of its snapshots.

use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{InodeId, PoolId, SessionId, SnapshotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode, NodeKind, OpenMode, RenameMode};
use cairn_proto::protocol::snapshots::HistorySize;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::model_snapshots::{Blocks, Copies, create};
use crate::command::{Action, Outcome};
use crate::migrate::rules::Rule;
use crate::snapshots::catalog;
use crate::test_kit::builders::{batch, named, stamp, whole_block, with_fences};
use crate::test_kit::machine::Machine;
use crate::{access, condemned, read};

pub(super) struct Files {
    pub(super) machine: Machine,
    pub(super) session: SessionId,
    sequence: u64,
    pub(super) blocks: Blocks,
    pub(super) copies: Copies,
}

impl Files {
    pub(super) fn new() -> Self {
        Self::at_level(Rule::Snapshots.level())
    }

    pub(super) fn at_level(level: u32) -> Self {
        Self::on(Machine::at_level(level))
    }

    pub(super) fn on(mut machine: Machine) -> Self {
        Self { session: machine.open_session(), machine, sequence: 0, blocks: Blocks::new(), copies: Copies::default() }
    }

    pub(super) fn make(&mut self, parent: InodeId, name: &str, node: NewNode) -> InodeId {
        self.machine.create(self.session, parent, name, node, None).inode
    }

    pub(super) fn directory(&mut self, parent: InodeId, name: &str) -> InodeId {
        self.make(parent, name, NewNode::Directory)
    }

    /// Creates a file with one block.
    pub(super) fn file(&mut self, parent: InodeId, name: &str) -> (InodeId, BlockId) {
        let file = self.make(parent, name, NewNode::File);
        (file, self.write(file, 0))
    }

    pub(super) fn mutate(&mut self, mutation: Mutation) {
        self.attempt(mutation).unwrap();
    }

    pub(super) fn attempt(&mut self, mutation: Mutation) -> Result<(), FsError> {
        self.machine.mutate(self.session, mutation).map(drop)
    }

    /// Returns a new block of eight bytes, and the commit that writes it.
    pub(super) fn commit(&mut self, inode: InodeId, offset: u64) -> (BlockId, Mutation) {
        let bytes = Bytes::copy_from_slice(&(self.blocks.len() as u64 * 0x0101_0101_0101).to_le_bytes());
        let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&bytes) };
        self.blocks.insert(block, bytes);
        (block, self.machine.stored_commit(inode, vec![whole_block(offset, block, 8)], None))
    }

    pub(super) fn write(&mut self, inode: InodeId, offset: u64) -> BlockId {
        let (block, commit) = self.commit(inode, offset);
        self.mutate(commit);
        block
    }

    /// Applies mutations as one command. Any of them may fail.
    pub(super) fn batch(&mut self, mutations: Vec<Mutation>) {
        self.sequence += 1;
        let (stamp, mutation) = (stamp(self.session, 1, self.sequence), batch(self.machine.now(), mutations));
        let pinned: Vec<_> = (0..=access::last_inode(&self.machine.base).unwrap().0).map(InodeId).collect();
        let outcome = self.machine.act(with_fences(stamp, mutation, &pinned, Some(&[])));
        assert!(matches!(outcome, Outcome::Mutated { result: Ok(_), .. }), "{outcome:?}");
    }

    pub(super) fn try_snapshot(&mut self, directory: InodeId, name: &str) -> Result<SnapshotId, FsError> {
        let outcome = self.machine.act(create(directory, name));
        self.copies.add(&self.machine.base, &self.blocks, directory, &outcome);
        let Outcome::Snapshot(result) = outcome else { panic!("{outcome:?}") };
        result
    }

    pub(super) fn snapshot(&mut self, directory: InodeId) -> SnapshotId {
        self.try_snapshot(directory, &self.machine.clock.to_string()).unwrap()
    }

    /// Deletes the snapshot with this index, and releases its history.
    pub(super) fn delete(&mut self, index: usize) -> bool {
        let Some(delete) = self.copies.delete(index) else { return false };
        self.machine.act(delete);
        self.machine.act(Action::ReleaseHistory { limit: u32::MAX });
        true
    }

    pub(super) fn check(&self) {
        self.copies.compare(&self.machine.base, &self.blocks);
        self.machine.check();
    }

    pub(super) fn history(&self) -> HistorySize {
        catalog::summary(&self.machine.base).unwrap().history
    }

    pub(super) fn abandoned(&self) -> u64 {
        catalog::abandoned_searches(&self.machine.base).unwrap()
    }

    pub(super) fn is_retained(&self, block: &BlockId) -> bool {
        condemned::is_referenced(&self.machine.base, block).unwrap()
    }

    pub(super) fn inodes(&self, kind: NodeKind) -> Vec<InodeId> {
        let all = (1..=access::last_inode(&self.machine.base).unwrap().0).map(InodeId);
        all.filter(|id| read::inode(&self.machine.base, *id).unwrap().is_some_and(|inode| inode.kind == kind)).collect()
    }

    /// Returns a change that often moves something across the boundary of a snapshot.
    pub(super) fn random_change(&mut self, rng: &mut StdRng) -> Mutation {
        let (directories, files) = (self.inodes(NodeKind::Directory), self.inodes(NodeKind::File));
        let [parent, new_parent] = [(); 2].map(|()| *directories.choose(rng).unwrap());
        let [name, new_name] = [(); 2].map(|()| named(["a", "ab", "b"].choose(rng).unwrap()));
        let inode = files.choose(rng).copied().unwrap_or(InodeId(0));
        match rng.random_range(0..24) {
            0..4 => {
                let is_file = directories.len() >= 8 || rng.random();
                let node = if is_file { NewNode::File } else { NewNode::Directory };
                let (mode, umask, uid, gid, exclusive, open, exclusive_lease) = Default::default();
                Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease }
            }
            4..13 => {
                let mode = *[RenameMode::Replace, RenameMode::Replace, RenameMode::Exchange].choose(rng).unwrap();
                Mutation::Rename { parent, name, new_parent, new_name, mode }
            }
            13 => Mutation::Link { inode, parent, name },
            14 | 15 => Mutation::Unlink { parent, name },
            16 => Mutation::RemoveDirectory { parent, name },
            17 => Mutation::Open { inode, mode: OpenMode::Read, exclusive_lease: false },
            18 => Mutation::Release { opens: vec![(inode, OpenMode::Read); 2] },
            _ => self.commit(inode, rng.random_range(0..40)).1,
        }
    }
}
