//! Blocks that no file refers to: condemned, put again, forgotten; and the replicas that count then.

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, InodeId, PartitionId, SessionId, TableEpoch};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode};

use crate::block_gc::Watermark;
use crate::command::{Action, Outcome};
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, block, new_extent, registration, row, unlink, whole_block};
use crate::test_kit::machine::Machine;
use crate::{cluster, condemned};

struct Files {
    machine: Machine,
    session: SessionId,
}

impl Files {
    fn at_level(level: u32) -> Self {
        let mut machine = Machine::at_level(level);
        let session = machine.open_session();
        Self { machine, session }
    }

    fn create(&mut self, name: &str) -> InodeId {
        self.machine.create(self.session, ROOT, name, NewNode::File, None).inode
    }

    /// Puts a block over the first bytes of a file; None: by a mount that knows no generations.
    fn commit(&mut self, inode: InodeId, block: BlockId, put: Option<u64>, missed: &[u32]) -> Result<(), FsError> {
        let extents = vec![new_extent(whole_block(0, block, 5), 1, missed)];
        let (append, minimum_size, mtime, clear_suid_sgid) = (false, 0, None, true);
        let commit = match put {
            None => Mutation::Commit { inode, extents, append, minimum_size, mtime, clear_suid_sgid },
            Some(put) => {
                let generations = vec![Generation(put)];
                Mutation::CommitStored { inode, extents, generations, append, minimum_size, mtime, clear_suid_sgid }
            }
        };
        self.machine.mutate(self.session, commit).map(drop)
    }

    fn unlink(&mut self, name: &str) {
        self.machine.mutate(self.session, unlink(ROOT, name)).unwrap();
    }

    fn unreferenced(&self) -> Vec<BlockId> {
        condemned::unreferenced(&self.machine.base, None, 100).unwrap()
    }

    /// Condemns what has lost a reference: the generation, and how many.
    fn condemn(&mut self) -> (Option<u64>, u32) {
        match self.machine.condemn(100) {
            Outcome::Condemned { generation, blocks } => (generation.map(|generation| generation.0), blocks),
            other => panic!("{other:?}"),
        }
    }

    fn close(&mut self, generation: u64) {
        let close = Action::CloseCondemned { generation: Generation(generation) };
        assert_eq!(self.machine.act(close), Outcome::Done);
    }

    fn watermark(&self) -> (u64, u64) {
        let Watermark { generation, floor } = condemned::watermark(&self.machine.base).unwrap();
        (generation.0, floor.0)
    }

    /// Four disks; the first three own every partition.
    fn add_disks(&mut self) {
        self.machine.act(Action::RegisterChunkServer(registration(1, 7001, &[1, 2, 3, 4])));
        let rows = (0..1024).map(|partition| (PartitionId(partition), row(&[1, 2, 3], &[]))).collect();
        self.machine.act(Action::InstallRows { base: TableEpoch(0), rows });
    }

    fn queue(&self) -> Vec<(BlockId, DiskId)> {
        cluster::repair_queue(&self.machine.base, None, 100).unwrap()
    }
}

#[test]
fn below_the_feature_level_nothing_is_recorded_and_nothing_condemned() {
    let mut files = Files::at_level(Rule::BlockGc.level() - 1);
    let inode = files.create("a");
    files.commit(inode, block(1), None, &[]).unwrap();
    files.unlink("a");
    assert!(files.unreferenced().is_empty());
    let nothing = Outcome::Condemned { generation: None, blocks: 0 };
    assert_eq!(files.machine.act(Action::CondemnBlocks { blocks: vec![block(1)] }), nothing);
    files.machine.check();
}

#[test]
fn only_the_last_reference_condemns_a_block() {
    let mut files = Files::at_level(Rule::BlockGc.level());
    let (a, b) = (files.create("a"), files.create("b"));
    files.commit(a, block(1), Some(1), &[]).unwrap();
    files.commit(b, block(1), Some(1), &[]).unwrap();
    files.unlink("a");
    assert_eq!(files.unreferenced(), [block(1)]);
    assert_eq!(files.condemn(), (None, 0), "b refers to it");
    assert!(files.unreferenced().is_empty());
    assert_eq!(files.watermark(), (1, 1), "no generation for nothing");
    files.commit(b, block(2), Some(1), &[]).unwrap();
    assert_eq!(files.condemn(), (Some(2), 1), "overwritten");
    assert_eq!(condemned::blocks_of_batch(&files.machine.base, Generation(2)).unwrap(), [block(1)]);
    files.unlink("b");
    assert_eq!(files.condemn(), (Some(3), 1));
    let open = |from, limit| condemned::open_batches(&files.machine.base, Generation(from), limit).unwrap();
    assert_eq!(open(0, 10), [Generation(2), Generation(3)]);
    assert_eq!((open(0, 1), open(3, 10)), (vec![Generation(2)], vec![Generation(3)]));
    files.machine.check();
}

#[test]
fn a_commit_counts_no_replica_that_may_be_deleted() {
    let mut files = Files::at_level(Rule::BlockGc.level());
    let (a, b) = (files.create("a"), files.create("b"));
    files.commit(a, block(1), Some(1), &[]).unwrap();
    files.unlink("a");
    assert_eq!(files.condemn(), (Some(2), 1));
    assert_eq!(files.commit(b, block(1), Some(1), &[]), Err(FsError::PutNewer(Generation(2))));
    assert_eq!(files.machine.attributes(b).unwrap().size, 0, "nothing has changed");
    assert_eq!(files.commit(b, block(1), None, &[]), Err(FsError::PutAgain), "an old mount does not know how new");
    files.commit(b, block(1), Some(2), &[]).unwrap();
    // Deletes of older replicas are under way, although a file refers to the block again.
    assert_eq!(files.commit(b, block(1), Some(1), &[]), Err(FsError::PutNewer(Generation(2))));
    files.machine.check();
    files.close(2);
    assert_eq!(files.watermark(), (2, 2));
    files.commit(b, block(1), Some(1), &[]).unwrap();
    files.commit(b, block(1), None, &[]).unwrap();
    assert_eq!(files.commit(b, block(9), Some(1), &[]), Err(FsError::PutNewer(Generation(2))), "below the floor");
    files.commit(b, block(9), Some(2), &[]).unwrap();
    files.machine.check();
}

#[test]
fn a_block_that_is_condemned_again_outlives_the_end_of_the_first_time() {
    let mut files = Files::at_level(Rule::BlockGc.level());
    let a = files.create("a");
    files.commit(a, block(1), Some(1), &[]).unwrap();
    files.commit(a, block(2), Some(1), &[]).unwrap();
    assert_eq!(files.condemn(), (Some(2), 1));
    files.commit(a, block(1), Some(2), &[]).unwrap();
    files.commit(a, block(3), Some(2), &[]).unwrap();
    assert_eq!(files.condemn(), (Some(3), 2), "1 again, and 2");
    files.machine.check();
    files.close(2);
    assert!(condemned::is_condemned(&files.machine.base, &block(1)).unwrap());
    assert_eq!(files.commit(a, block(1), Some(2), &[]), Err(FsError::PutNewer(Generation(3))));
    files.close(3);
    files.close(9);
    assert_eq!(files.watermark(), (3, 3), "a generation that never was is not closed");
    assert!(!condemned::is_condemned(&files.machine.base, &block(1)).unwrap());
    files.machine.check();
}

#[test]
fn repair_wants_replicas_that_no_delete_reaches() {
    let mut files = Files::at_level(Rule::BlockGc.level());
    files.add_disks();
    let a = files.create("a");
    files.commit(a, block(1), Some(1), &[3]).unwrap();
    files.commit(a, block(2), Some(1), &[]).unwrap();
    assert_eq!(files.queue(), [(block(1), DiskId(3))]);
    assert_eq!(files.condemn(), (Some(2), 1));
    assert_eq!(files.queue(), [], "nobody needs it");
    assert_eq!(cluster::under_replicated_blocks(&files.machine.base).unwrap(), 0);
    files.commit(a, block(1), Some(2), &[2]).unwrap();
    assert_eq!(condemned::wanted(&files.machine.base, &block(1), DiskId(2)).unwrap(), Some(Generation(2)));
    let repaired = |files: &mut Files, generation| {
        let repaired = vec![(block(1), DiskId(2), Generation(generation))];
        assert_eq!(files.machine.act(Action::RecordRepaired { repaired }), Outcome::Done);
        files.queue().len()
    };
    assert_eq!(repaired(&mut files, 1), 1, "a replica that the delete reaches is none");
    assert_eq!(repaired(&mut files, 2), 0);
    files.machine.check();
}

#[test]
fn damage_to_a_block_without_files_is_kept_until_the_block_is_condemned() {
    let mut files = Files::at_level(Rule::BlockGc.level());
    files.add_disks();
    let a = files.create("a");
    let damage = |files: &mut Files| {
        files.machine.act(Action::RecordDamage { damaged: vec![(block(1), DiskId(1))] });
        files.queue().len()
    };
    assert_eq!(damage(&mut files), 1, "its commit may be on its way");
    files.commit(a, block(1), Some(1), &[]).unwrap();
    assert_eq!((files.condemn(), files.queue().len()), ((None, 0), 1));
    files.unlink("a");
    assert_eq!((files.condemn(), files.queue().len()), ((Some(2), 1), 0));
    assert_eq!(damage(&mut files), 1);
    files.machine.check();
    assert_eq!((files.condemn(), files.queue().len()), ((Some(3), 1), 0));
    files.machine.check();
}
