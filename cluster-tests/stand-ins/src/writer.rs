//! A client stand-in that changes files. Like a client with a delegation, it sends its changes as batches.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{Generation, InodeId, PoolId, SlotId, TableEpoch};
use cairn_proto::limits::{INLINE_MAX_BYTES, MAX_BLOCK_BYTES, MAX_INODES_RESERVED};
use cairn_proto::name::Name;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::metadata::{
    Covered, LoggedOperation, MetadataRequest, Mutation, MutationAttempt, NewNode, OpenMode, Query, Stamp,
};
use cairn_proto::table_changes::TableUpdate;
use cairn_proto::typed;

use crate::client::Client;
use crate::replicas::GENERATION;

/// A real client puts this many files of 4 KiB into a full batch.
const SMALL_FILES_PER_BATCH: u64 = 96;

/// A client whose grant is limited to one directory, which it sees as its root.
pub struct Writer {
    client: Arc<Client>,
    sequence: u64,
    /// The reserved inode numbers that are still unused.
    numbers: std::ops::Range<u64>,
}

impl Writer {
    pub(crate) fn new(client: Arc<Client>) -> Self {
        Self { client, sequence: 0, numbers: 0..0 }
    }

    /// Creates empty files in one batch, and returns their inodes. Each file is named after its inode.
    pub async fn create(&mut self, count: u64) -> Result<Vec<InodeId>> {
        let inodes = self.take_numbers(count).await?;
        let create = |inode: &InodeId| Ok(logged(Some(*inode), creation(name_of(*inode)?, None)));
        self.send(inodes.iter().map(create).collect::<Result<_>>()?).await?;
        Ok(inodes)
    }

    /// Creates files of 4 KiB with random names and contents. Like a real client, it opens, commits and releases each.
    pub async fn create_small_files(&mut self, mut count: u64) -> Result<()> {
        while count > 0 {
            let (inodes, mut operations) = (self.take_numbers(count.min(SMALL_FILES_PER_BATCH)).await?, Vec::new());
            count -= inodes.len() as u64;
            for inode in &inodes {
                let name = Name::new(format!("{:032x}", rand::random::<u128>()))?;
                operations.push(logged(Some(*inode), creation(name, Some(OpenMode::Write))));
            }
            operations.extend(inodes.iter().map(|inode| logged(Some(*inode), random_contents(*inode))));
            let opens = inodes.iter().map(|inode| (*inode, OpenMode::Write)).collect();
            operations.push(logged(None, Mutation::Release { opens }));
            self.send(operations).await?;
        }
        Ok(())
    }

    /// Releases the exclusive lease on the directory, so that a real client can read it.
    pub async fn release_directory(&mut self) -> Result<()> {
        self.numbers = 0..0;
        self.apply(typed!(Mutation::GiveUpExclusive { inodes: vec![InodeId::ROOT] })).await
    }

    /// Lists the first files of the directory, with their attributes and leases.
    pub async fn list(&self, limit: u32) -> Result<()> {
        let query = Query::ReadDirectory { inode: InodeId::ROOT, after: 0, up_to: u64::MAX, limit, attributes: true };
        let request = typed!(MetadataRequest::Query { session: self.client.session, query, lease: true });
        let (answer, ..) = self.client.member.ask("listing", request).await?.context("the leader is busy")?;
        answer?;
        Ok(())
    }

    /// Fetches the partition table.
    pub async fn table(&self) -> Result<PartitionTable> {
        let request = typed!(MetadataRequest::Table { known: TableEpoch(0) });
        match self.client.member.ask("table", request).await? {
            TableUpdate::Whole(table) => Ok(table),
            _ => anyhow::bail!("the cluster has no partition table"),
        }
    }

    /// Creates a file of invented blocks, which the stand-ins for their owners list from now on.
    pub async fn create_with_blocks(&mut self, table: &PartitionTable, blocks: u64) -> Result<InodeId> {
        let (inode, length) = (self.create(1).await?[0], MAX_BLOCK_BYTES as u64);
        let extent = |number| {
            let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash(rand::random()) };
            self.client.member.counts.replicas.store(table, block);
            let content = ExtentContent::Block(BlockReference { block, block_offset: 0, block_length: length as u32 });
            NewExtent {
                extent: Extent { offset: number * length, length, content },
                missed: Vec::new(),
                table: table.epoch,
            }
        };
        let commit = typed!(Mutation::CommitStored {
            inode,
            extents: (0..blocks).map(extent).collect(),
            generations: vec![GENERATION; blocks as usize],
            append: false,
            minimum_size: 0,
            mtime: None,
            clear_suid_sgid: false,
        });
        self.apply(commit).await.map(|_| inode)
    }

    /// Removes a file that this writer has created.
    pub async fn remove(&mut self, file: InodeId) -> Result<()> {
        self.apply(typed!(Mutation::Unlink { parent: InodeId::ROOT, name: name_of(file)? })).await
    }

    async fn take_numbers(&mut self, count: u64) -> Result<Vec<InodeId>> {
        if self.numbers.end - self.numbers.start < count {
            self.apply(typed!(Mutation::LeaseInAdvance { inodes: vec![InodeId::ROOT] })).await?;
            let (first, count) = self.apply(typed!(Mutation::ReserveInodes { count: MAX_INODES_RESERVED })).await?;
            self.numbers = first.0..first.0 + u64::from(count);
        }
        Ok(self.numbers.by_ref().take(count as usize).map(InodeId).collect())
    }

    async fn send(&mut self, operations: Vec<LoggedOperation>) -> Result<()> {
        let (_, refused) = self.apply(typed!(Mutation::Batch { operations })).await?;
        ensure!(refused.is_empty(), "the leader has refused operations: {:?}", refused.first());
        Ok(())
    }

    async fn apply<T>(&mut self, request: Typed<Mutation, T>) -> Result<T> {
        self.sequence += 1;
        let Client { session, epoch, member, .. } = &*self.client;
        let stamp = Stamp { session: *session, epoch: *epoch, slot: SlotId(0), sequence: self.sequence };
        let begun = Instant::now();
        let mut covered = vec![Covered { inode: InodeId::ROOT, open: false }];
        loop {
            let (mutation, taken_for) = (request.message.clone(), Vec::new());
            let message =
                typed!(MetadataRequest::Mutate { user: None, stamp, mutation, covered: covered.clone(), taken_for });
            match member.ask("change", message).await? {
                MutationAttempt::Settled(result, _) => {
                    let slowest = &mut member.counts.tally.lock().slowest_change;
                    *slowest = begun.elapsed().max(*slowest);
                    return Ok(request.expected.of(result?)?);
                }
                MutationAttempt::NotCovered(more) => {
                    covered.extend(more.into_iter().map(|inode| Covered { inode, open: false }));
                }
                MutationAttempt::Busy => bail!("another client has a lease in a writer's directory"),
            }
        }
    }
}

fn logged(inode: Option<InodeId>, mutation: Mutation) -> LoggedOperation {
    LoggedOperation { time: Timestamp::from_system(SystemTime::now()), inode, user: None, mutation }
}

fn creation(name: Name, open: Option<OpenMode>) -> Mutation {
    Mutation::Create {
        parent: InodeId::ROOT,
        name,
        node: NewNode::File,
        mode: 0o644,
        umask: 0,
        uid: 0,
        gid: 0,
        exclusive: true,
        exclusive_lease: open.is_some(),
        open,
    }
}

fn random_contents(inode: InodeId) -> Mutation {
    let (mut bytes, length) = (vec![0_u8; INLINE_MAX_BYTES], INLINE_MAX_BYTES as u64);
    rand::fill(&mut bytes[..]);
    let extent = Extent { offset: 0, length, content: ExtentContent::Inline(bytes.into()) };
    Mutation::CommitStored {
        inode,
        extents: vec![NewExtent { extent, missed: Vec::new(), table: TableEpoch::default() }],
        generations: vec![Generation::default()],
        append: false,
        minimum_size: length,
        mtime: None,
        clear_suid_sgid: false,
    }
}

fn name_of(file: InodeId) -> Result<Name> {
    Ok(Name::new(format!("file-{file}"))?)
}
