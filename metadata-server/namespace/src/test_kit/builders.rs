//! The mutations and other values that many tests need.

use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{
    DiskId, DiskUuid, Generation, Incarnation, InodeId, PoolId, SessionEpoch, SessionId, SlotId, TableEpoch,
};
use cairn_proto::name::Name;
use cairn_proto::partition_table::PartitionRow;
use cairn_proto::protocol::chunk_control::{RegisteredDisk, Registration};
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, LoggedOperation, Mutation, NewNode, RenameMode, Stamp,
};

use crate::command::Action;

/// The stamp of the first mutation of session 1.
pub const STAMP: Stamp = Stamp { session: SessionId(1), epoch: SessionEpoch(1), slot: SlotId(0), sequence: 1 };

pub const ROOT: InodeId = InodeId::ROOT;

/// Returns a valid name.
pub fn named(name: &str) -> Name {
    Name::new(name.as_bytes().to_vec()).unwrap()
}

/// Returns a stamp of the session's first epoch.
pub fn stamp(session: SessionId, slot: u16, sequence: u64) -> Stamp {
    Stamp { session, epoch: SessionEpoch(1), slot: SlotId(slot), sequence }
}

/// Returns the command for a mutation with these fences.
pub fn with_fences(stamp: Stamp, mutation: Mutation, pinned: &[InodeId], keep_open: Option<&[SessionId]>) -> Action {
    let (pinned, keep_open) = (pinned.to_vec(), keep_open.map(<[_]>::to_vec));
    Action::Mutate { stamp, mutation, pinned, keep_open, taken_for: Vec::new() }
}

pub fn batch(time: Timestamp, mutations: Vec<Mutation>) -> Mutation {
    let logged = |mutation| LoggedOperation { time, inode: None, user: None, mutation };
    Mutation::Batch { operations: mutations.into_iter().map(logged).collect() }
}

/// Returns a creation by root that is not exclusive and opens nothing.
pub fn creation(parent: InodeId, name: &str, node: NewNode) -> Mutation {
    let (mode, umask, uid, gid, exclusive, open, exclusive_lease) = Default::default();
    Mutation::Create { parent, name: named(name), node, mode, umask, uid, gid, exclusive, open, exclusive_lease }
}

pub fn link(inode: InodeId, parent: InodeId, name: &str) -> Mutation {
    Mutation::Link { inode, parent, name: named(name) }
}

pub fn unlink(parent: InodeId, name: &str) -> Mutation {
    Mutation::Unlink { parent, name: named(name) }
}

pub fn remove_directory(parent: InodeId, name: &str) -> Mutation {
    Mutation::RemoveDirectory { parent, name: named(name) }
}

pub fn rename(from: (InodeId, &str), to: (InodeId, &str), mode: RenameMode) -> Mutation {
    Mutation::Rename { parent: from.0, name: named(from.1), new_parent: to.0, new_name: named(to.1), mode }
}

pub fn rename_in(parent: InodeId, name: &str, new_name: &str) -> Mutation {
    rename((parent, name), (parent, new_name), RenameMode::Replace)
}

pub fn move_to(parent: InodeId, name: &str, new_parent: InodeId) -> Mutation {
    rename((parent, name), (new_parent, name), RenameMode::Replace)
}

pub fn chmod(inode: InodeId, mode: u32) -> Mutation {
    Mutation::SetAttributes { inode, changes: AttributeChanges { mode: Some(mode), ..Default::default() } }
}

pub fn truncate(inode: InodeId, size: u64) -> Mutation {
    Mutation::SetAttributes { inode, changes: AttributeChanges { size: Some(size), ..Default::default() } }
}

pub fn allocation(inode: InodeId, offset: u64, length: u64) -> Mutation {
    Mutation::Allocate { inode, offset, length, mode: AllocateMode::Fill, keep_size: false, clear_suid_sgid: false }
}

/// Returns a copy of the first bytes of `source`.
pub fn copy(source: InodeId, inode: InodeId, offset: u64, length: u64) -> Mutation {
    Mutation::CopyRange { source, source_offset: 0, inode, offset, length, clear_suid_sgid: false }
}

/// Returns a commit of blocks from the first generation, by a user whose writes clear the setuid and setgid bits.
pub fn commit(inode: InodeId, extents: Vec<NewExtent>, append: bool, mtime: Option<Timestamp>) -> Mutation {
    let generations = vec![Generation(1); extents.len()];
    Mutation::CommitStored { inode, extents, generations, append, minimum_size: 0, mtime, clear_suid_sgid: true }
}

pub fn block(first: u8) -> BlockId {
    BlockId { pool: PoolId::DEFAULT, hash: BlockHash([first; 32]) }
}

/// Returns an extent that holds all bytes of a block.
pub fn whole_block(offset: u64, block: BlockId, block_length: u32) -> Extent {
    let content = ExtentContent::Block(BlockReference { block, block_offset: 0, block_length });
    Extent { offset, length: block_length.into(), content }
}

pub fn inline_extent(offset: u64, bytes: &[u8]) -> Extent {
    Extent { offset, length: bytes.len() as u64, content: ExtentContent::Inline(Bytes::copy_from_slice(bytes)) }
}

/// Returns an extent that was stored by the partition table with this epoch, and that these disks have missed.
pub fn new_extent(extent: Extent, table: u64, missed: &[u32]) -> NewExtent {
    NewExtent { extent, missed: disks(missed), table: TableEpoch(table) }
}

pub fn row(current: &[u32], next: &[u32]) -> PartitionRow {
    PartitionRow { current: disks(current), next: disks(next) }
}

fn disks(ids: &[u32]) -> Vec<DiskId> {
    ids.iter().copied().map(DiskId).collect()
}

pub fn registration(incarnation: u128, port: u16, disks: &[u128]) -> Registration {
    Registration {
        incarnation: Incarnation(incarnation),
        name: format!("chunk{incarnation}"),
        address: ([127, 0, 0, 1], port).into(),
        failure_domain: "rack".into(),
        disks: disks.iter().map(|uuid| RegisteredDisk { uuid: DiskUuid(*uuid), capacity_bytes: 1 << 30 }).collect(),
    }
}
