//! A client stand-in that changes files. Like a client with a delegation, it sends its changes as batches.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{InodeId, PoolId, SlotId, TableEpoch};
use cairn_proto::limits::{MAX_BLOCK_BYTES, MAX_INODES_RESERVED};
use cairn_proto::name::Name;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::metadata::{
    Covered, LoggedOperation, MetadataRequest, Mutation, MutationAttempt, NewNode, Query, Stamp,
};
use cairn_proto::typed;

use crate::client::Client;
use crate::replicas::GENERATION;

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
        if self.numbers.end - self.numbers.start < count {
            self.apply(typed!(Mutation::Hold { inodes: vec![InodeId::ROOT] })).await?;
            let (first, count) = self.apply(typed!(Mutation::ReserveInodes { count: MAX_INODES_RESERVED })).await?;
            self.numbers = first.0..first.0 + u64::from(count);
        }
        let inodes = Vec::from_iter(self.numbers.by_ref().take(count as usize).map(InodeId));
        let time = Timestamp::from_system(SystemTime::now());
        let create = |inode: &InodeId| {
            let mutation = Mutation::Create {
                parent: InodeId::ROOT,
                name: name_of(*inode)?,
                node: NewNode::File,
                mode: 0o644,
                umask: 0,
                uid: 0,
                gid: 0,
                exclusive: true,
                open: None,
                exclusive_lease: false,
            };
            Ok(LoggedOperation { time, inode: Some(*inode), user: None, mutation })
        };
        let operations = inodes.iter().map(create).collect::<Result<_>>()?;
        let (_, refused) = self.apply(typed!(Mutation::Batch { operations })).await?;
        ensure!(refused.is_empty(), "the leader has refused creates: {:?}", refused.first());
        Ok(inodes)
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
        let request = typed!(MetadataRequest::WholeTable { known: TableEpoch(0) });
        self.client.member.ask("table", request).await?.context("the cluster has no partition table")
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

    async fn apply<T>(&mut self, request: Typed<Mutation, T>) -> Result<T> {
        self.sequence += 1;
        let Client { session, epoch, member, .. } = &*self.client;
        let stamp = Stamp { session: *session, epoch: *epoch, slot: SlotId(0), sequence: self.sequence };
        let begun = Instant::now();
        let mut covered = vec![Covered { inode: InodeId::ROOT, open: false }];
        loop {
            let (mutation, taken_for) = (request.message.clone(), Vec::new());
            let message = typed!(MetadataRequest::Mutate { stamp, mutation, covered: covered.clone(), taken_for });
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

fn name_of(file: InodeId) -> Result<Name> {
    Ok(Name::new(format!("file-{file}"))?)
}
