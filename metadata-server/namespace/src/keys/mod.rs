//! The keys of the state machine. A key is `{table u8}{volume u32}` followed by the table's own fields. All fields are
//! big-endian and encoded by hand, so that sorting the keys as bytes gives the order that scans need. The formats are
//! permanent: `tests/golden_keys.rs` checks their exact bytes, and a table byte is never reused with another meaning.
//!
//! Cluster-wide tables use volume 0. Table 0x00 belongs to the storage engine.

mod claims;
mod deferred_defrag;
mod holds;
mod restores;
mod snapshots;
mod tables;
mod transfers;
mod trash;
mod uploads;
mod usage;

pub(crate) use claims::*;
pub(crate) use deferred_defrag::*;
pub(crate) use holds::*;
pub(crate) use restores::*;
pub(crate) use snapshots::*;
pub(crate) use tables::*;
pub(crate) use transfers::*;
pub(crate) use trash::*;
pub(crate) use uploads::*;
pub(crate) use usage::*;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{
    BackupId, ChunkNodeId, DiskId, DiskUuid, Generation, Incarnation, InodeId, KeyId, PoolId, SessionId, SlotId,
    TokenId, VolumeId,
};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::NamedKey;
use cairn_proto::protocol::locks::{LockKind, LockOwner};
use cairn_proto::protocol::weights::Weighed;

use crate::storage::StorageError;

/// The volume of tables that belong to the whole cluster.
pub(crate) const CLUSTER_WIDE: VolumeId = VolumeId(0);
/// The only volume that currently exists.
pub(crate) const VOLUME: VolumeId = VolumeId::DEFAULT;
/// The inode number in a back-reference that does not belong to a file.
pub(crate) const NO_INODE: InodeId = InodeId(0);
/// The directory number under which all snapshots of the cluster and their shared history are stored.
pub(crate) const ALL_SNAPSHOTS: InodeId = InodeId(0);
/// The roles in the order of their key bytes, which start at 1.
pub(crate) const ROLES: [Role; 4] = [Role::Metadata, Role::Chunk, Role::Mount, Role::Admin];
/// The number of partition table rows that are stored in one value.
pub(crate) const ROWS_PER_CHUNK: u32 = 256;

fn key(table: Table, volume: VolumeId, fields: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(5 + fields.iter().map(|field| field.len()).sum::<usize>());
    bytes.push(table as u8);
    bytes.extend_from_slice(&volume.0.to_be_bytes());
    for field in fields {
        bytes.extend_from_slice(field);
    }
    bytes
}

/// Returns the smallest key that sorts after all keys that begin with `prefix`.
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    // No table byte is 0xff, so this is not reached for a prefix that begins with a table byte.
    vec![u8::MAX]
}

/// Returns the range of all keys of a table in a volume.
pub(crate) fn table_range(table: Table, volume: VolumeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(table, volume, &[]))
}

/// Returns the range of all keys with a prefix.
pub(crate) fn prefix_range(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let end = end_of(&prefix);
    (prefix, end)
}

pub(crate) fn cluster() -> Vec<u8> {
    key(Table::Cluster, CLUSTER_WIDE, &[])
}

pub(crate) fn suspension() -> Vec<u8> {
    key(Table::Suspension, CLUSTER_WIDE, &[])
}

pub(crate) fn counter(counter: Counter) -> Vec<u8> {
    let volume = match counter {
        Counter::LastInode
        | Counter::Inodes
        | Counter::Moves
        | Counter::NewestSnapshot
        | Counter::AbandonedSearches
        | Counter::LastUnstamped
        | Counter::XattrsCountedFrom
        | Counter::UsageStage
        | Counter::UsageCursor
        | Counter::Quotas
        | Counter::FullQuotas => VOLUME,
        Counter::CommitSequence
        | Counter::LastSession
        | Counter::LastChunkNode
        | Counter::LastDisk
        | Counter::LastMetadataNode
        | Counter::TableEpoch
        | Counter::UnderReplicatedBlocks
        | Counter::Generation
        | Counter::GenerationFloor
        | Counter::Revocations
        | Counter::LastBackup
        | Counter::NewestBackup
        | Counter::FolderPools
        | Counter::AdmitsFirstUse
        | Counter::InventoryPosition
        | Counter::AccessKeys
        | Counter::AccessKeyChanges
        | Counter::Buckets
        | Counter::BucketChanges
        | Counter::WayBackUntil
        | Counter::KeptBlocks => CLUSTER_WIDE,
    };
    key(Table::Counter, volume, &[&[counter as u8]])
}

pub(crate) fn inode(inode: InodeId) -> Vec<u8> {
    key(Table::Inode, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn entry(parent: InodeId, name: &[u8]) -> Vec<u8> {
    key(Table::Entry, VOLUME, &[&parent.0.to_be_bytes(), name])
}

pub(crate) fn entry_order(parent: InodeId, cookie: u64) -> Vec<u8> {
    key(Table::EntryOrder, VOLUME, &[&parent.0.to_be_bytes(), &cookie.to_be_bytes()])
}

pub(crate) fn extent(inode: InodeId, offset: u64) -> Vec<u8> {
    key(Table::Extent, VOLUME, &[&inode.0.to_be_bytes(), &offset.to_be_bytes()])
}

/// Returns the key range of a file's extents.
pub(crate) fn extents(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Extent, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn xattr(inode: InodeId, name: &[u8]) -> Vec<u8> {
    key(Table::Xattr, VOLUME, &[&inode.0.to_be_bytes(), name])
}

/// Returns the key range of an inode's extended attributes.
pub(crate) fn xattrs(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Xattr, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn symlink(inode: InodeId) -> Vec<u8> {
    key(Table::Symlink, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn open(inode: InodeId, session: SessionId) -> Vec<u8> {
    key(Table::Open, VOLUME, &[&inode.0.to_be_bytes(), &session.0.to_be_bytes()])
}

/// Returns the key range of the sessions that have a file open.
pub(crate) fn opens(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Open, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn session_open(session: SessionId, inode: InodeId) -> Vec<u8> {
    key(Table::SessionOpen, VOLUME, &[&session.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

/// Returns the key range of the inodes that a session has open or holds exclusively.
pub(crate) fn session_opens(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::SessionOpen, VOLUME, &[&session.0.to_be_bytes()]))
}

pub(crate) fn orphan(inode: InodeId) -> Vec<u8> {
    key(Table::Orphan, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn garbage(inode: InodeId) -> Vec<u8> {
    key(Table::Garbage, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn exclusive(inode: InodeId) -> Vec<u8> {
    key(Table::Exclusive, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn lock(inode: InodeId, session: SessionId, owner: LockOwner, start: u64) -> Vec<u8> {
    key(
        Table::Lock,
        VOLUME,
        &[
            &inode.0.to_be_bytes(),
            &session.0.to_be_bytes(),
            &[lock_kind_byte(owner.kind)],
            &owner.id.to_be_bytes(),
            &start.to_be_bytes(),
        ],
    )
}

/// Returns the key range of all locks on a file.
pub(crate) fn locks(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Lock, VOLUME, &[&inode.0.to_be_bytes()]))
}

/// Returns the key range of a session's locks on a file.
pub(crate) fn locks_of_session(inode: InodeId, session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Lock, VOLUME, &[&inode.0.to_be_bytes(), &session.0.to_be_bytes()]))
}

fn lock_kind_byte(kind: LockKind) -> u8 {
    match kind {
        LockKind::Posix => 1,
        LockKind::Ofd => 2,
        LockKind::Flock => 3,
        LockKind::Unseen => 4,
    }
}

pub(crate) fn session_lock(session: SessionId, inode: InodeId) -> Vec<u8> {
    key(Table::SessionLock, VOLUME, &[&session.0.to_be_bytes(), &inode.0.to_be_bytes()])
}

/// Returns the key range of the files on which a session has locks.
pub(crate) fn session_locks(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::SessionLock, VOLUME, &[&session.0.to_be_bytes()]))
}

pub(crate) fn lock_count(session: SessionId) -> Vec<u8> {
    key(Table::LockCount, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn name(inode: InodeId, parent: InodeId, cookie: u64) -> Vec<u8> {
    key(Table::Name, VOLUME, &[&inode.0.to_be_bytes(), &parent.0.to_be_bytes(), &cookie.to_be_bytes()])
}

/// Returns the key range of an inode's directory entries.
pub(crate) fn names_of(inode: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Name, VOLUME, &[&inode.0.to_be_bytes()]))
}

pub(crate) fn indexed() -> Vec<u8> {
    key(Table::Indexed, VOLUME, &[])
}

pub(crate) fn backref(block: &BlockId, inode: InodeId, offset: u64) -> Vec<u8> {
    key(
        Table::Backref,
        CLUSTER_WIDE,
        &[
            &block.pool.0.to_be_bytes(),
            &block.hash.0,
            &VOLUME.0.to_be_bytes(),
            &inode.0.to_be_bytes(),
            &offset.to_be_bytes(),
        ],
    )
}

/// Returns the key range of all references to a block.
pub(crate) fn backrefs_of(block: &BlockId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Backref, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0]))
}

/// Returns the key of the back-reference that retains a block on behalf of all backups. The key uses inode number 0,
/// which no file has.
pub(crate) fn backups_reference(block: &BlockId) -> Vec<u8> {
    backref(block, NO_INODE, 0)
}

pub(crate) fn backup(backup: BackupId) -> Vec<u8> {
    key(Table::Backup, CLUSTER_WIDE, &[&backup.0.to_be_bytes()])
}

pub(crate) fn kept_block(block: &BlockId) -> Vec<u8> {
    key(Table::KeptBlock, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0])
}

pub(crate) fn unreferenced(block: &BlockId) -> Vec<u8> {
    key(Table::Unreferenced, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0])
}

pub(crate) fn condemned(block: &BlockId) -> Vec<u8> {
    key(Table::Condemned, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0])
}

pub(crate) fn condemned_in(generation: Generation, block: &BlockId) -> Vec<u8> {
    key(Table::CondemnedBatch, CLUSTER_WIDE, &[&generation.0.to_be_bytes(), &block.pool.0.to_be_bytes(), &block.hash.0])
}

/// Returns the key range of the blocks that one command has marked for deletion.
pub(crate) fn condemned_batch(generation: Generation) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::CondemnedBatch, CLUSTER_WIDE, &[&generation.0.to_be_bytes()]))
}

pub(crate) fn repair(block: &BlockId, disk: DiskId) -> Vec<u8> {
    key(Table::Repair, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0, &disk.0.to_be_bytes()])
}

/// Returns the key range of a block's missing replicas.
pub(crate) fn repairs_of(block: &BlockId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Repair, CLUSTER_WIDE, &[&block.pool.0.to_be_bytes(), &block.hash.0]))
}

pub(crate) fn session(session: SessionId) -> Vec<u8> {
    key(Table::Session, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn session_owner(session: SessionId) -> Vec<u8> {
    key(Table::SessionOwner, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn idle_session(session: SessionId) -> Vec<u8> {
    key(Table::IdleSession, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn reserved_inodes(session: SessionId) -> Vec<u8> {
    key(Table::ReservedInodes, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn revoked(role: Role, name: &str) -> Vec<u8> {
    key(Table::Revoked, CLUSTER_WIDE, &[&[role_byte(role)], name.as_bytes()])
}

pub(crate) fn recorded_key(named: &NamedKey) -> Vec<u8> {
    [&recorded_keys_of(named.role, &named.name).0[..], &named.key.0.to_be_bytes()].concat()
}

/// Returns the range of the recorded keys for a role and a name. A name has at most 63 bytes.
pub(crate) fn recorded_keys_of(role: Role, name: &str) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Key, CLUSTER_WIDE, &[&[role_byte(role), name.len() as u8], name.as_bytes()]))
}

fn role_byte(role: Role) -> u8 {
    1 + ROLES.into_iter().take_while(|other| *other != role).count() as u8
}

pub(crate) fn granted(certificate: &str) -> Vec<u8> {
    key(Table::Granted, CLUSTER_WIDE, &[certificate.as_bytes()])
}

pub(crate) fn token(token: TokenId) -> Vec<u8> {
    key(Table::Token, CLUSTER_WIDE, &[&token.0.to_be_bytes()])
}

pub(crate) fn access_key(name: &str) -> Vec<u8> {
    key(Table::AccessKey, CLUSTER_WIDE, &[name.as_bytes()])
}

pub(crate) fn bucket(name: &str) -> Vec<u8> {
    key(Table::Bucket, CLUSTER_WIDE, &[name.as_bytes()])
}

pub(crate) fn bucket_settings(directory: InodeId) -> Vec<u8> {
    key(Table::BucketSettings, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn rename_time(directory: InodeId) -> Vec<u8> {
    key(Table::RenameTime, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn bucket_by_directory(directory: InodeId) -> Vec<u8> {
    key(Table::BucketByDirectory, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn slot(session: SessionId, slot: SlotId) -> Vec<u8> {
    key(Table::Slot, CLUSTER_WIDE, &[&session.0.to_be_bytes(), &slot.0.to_be_bytes()])
}

/// Returns the key range of a session's request slots, which store the results of its latest mutations.
pub(crate) fn slots(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Slot, CLUSTER_WIDE, &[&session.0.to_be_bytes()]))
}

pub(crate) fn chunk_node(node: ChunkNodeId) -> Vec<u8> {
    key(Table::ChunkNode, CLUSTER_WIDE, &[&node.0.to_be_bytes()])
}

pub(crate) fn chunk_node_by_incarnation(incarnation: Incarnation) -> Vec<u8> {
    key(Table::ChunkNodeByIncarnation, CLUSTER_WIDE, &[&incarnation.0.to_be_bytes()])
}

pub(crate) fn disk(disk: DiskId) -> Vec<u8> {
    key(Table::Disk, CLUSTER_WIDE, &[&disk.0.to_be_bytes()])
}

pub(crate) fn disk_by_uuid(uuid: DiskUuid) -> Vec<u8> {
    key(Table::DiskByUuid, CLUSTER_WIDE, &[&uuid.0.to_be_bytes()])
}

pub(crate) fn partition_rows(pool: PoolId, chunk: u32) -> Vec<u8> {
    key(Table::PartitionRows, CLUSTER_WIDE, &[&pool.0.to_be_bytes(), &chunk.to_be_bytes()])
}

/// Returns the key range of a pool, in a table whose keys begin with the pool.
pub(crate) fn of_pool(table: Table, pool: PoolId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(table, CLUSTER_WIDE, &[&pool.0.to_be_bytes()]))
}

pub(crate) fn folder_replicas(directory: InodeId) -> Vec<u8> {
    key(Table::FolderReplicas, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn conversion(is_directory: bool, inode: InodeId) -> Vec<u8> {
    key(Table::Conversion, VOLUME, &[&[u8::from(is_directory)], &inode.0.to_be_bytes()])
}

pub(crate) fn conversions(of_directories: bool) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Conversion, VOLUME, &[&[u8::from(of_directories)]]))
}

pub(crate) fn waiting_block(due_s: u64, block: &BlockId, inode: InodeId) -> Vec<u8> {
    let fields: [&[u8]; 4] = [&due_s.to_be_bytes(), &block.pool.0.to_be_bytes(), &block.hash.0, &inode.0.to_be_bytes()];
    key(Table::WaitingBlock, VOLUME, &fields)
}

pub(crate) fn disk_opening(disk: DiskId) -> Vec<u8> {
    key(Table::DiskOpening, CLUSTER_WIDE, &[&disk.0.to_be_bytes()])
}

pub(crate) fn unchecked_disk(disk: DiskId) -> Vec<u8> {
    key(Table::UncheckedDisk, CLUSTER_WIDE, &[&disk.0.to_be_bytes()])
}

pub(crate) fn disk_label(disk: DiskId) -> Vec<u8> {
    key(Table::DiskLabel, CLUSTER_WIDE, &[&disk.0.to_be_bytes()])
}

pub(crate) fn maintenance(server: &str) -> Vec<u8> {
    key(Table::Maintenance, CLUSTER_WIDE, &[server.as_bytes()])
}

/// Returns whether a key belongs to a table.
pub(crate) fn is_in(table: Table, key: &[u8]) -> bool {
    key.first() == Some(&(table as u8))
}

pub(crate) fn usage(directory: InodeId) -> Vec<u8> {
    key(Table::Usage, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn quota(directory: InodeId) -> Vec<u8> {
    key(Table::Quota, VOLUME, &[&directory.0.to_be_bytes()])
}

pub(crate) fn unreported_usage(directory: InodeId) -> Vec<u8> {
    key(Table::UnreportedUsage, VOLUME, &[&directory.0.to_be_bytes()])
}

/// The first field of the key of a file's range in the table `Defrag`.
pub(crate) const DEFRAG_RANGE: u8 = 1;

pub(crate) fn defrag_range(inode: InodeId, offset: u64) -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[DEFRAG_RANGE], &inode.0.to_be_bytes(), &offset.to_be_bytes()])
}

pub(crate) fn defrag_block(block: &BlockId) -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[2], &block.pool.0.to_be_bytes(), &block.hash.0])
}

/// Returns the key range of the ranges and blocks that are queued for defragmentation.
pub(crate) fn defrag_items() -> (Vec<u8>, Vec<u8>) {
    (defrag_range(NO_INODE, 0), defrag_scan())
}

pub(crate) fn defrag_scan() -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[3]])
}

pub(crate) fn defrag_disabled() -> Vec<u8> {
    key(Table::Defrag, VOLUME, &[&[4]])
}

pub(crate) fn weight(of: &Weighed) -> Vec<u8> {
    match of {
        Weighed::Server(name) => key(Table::Weight, CLUSTER_WIDE, &[&[1], name.as_bytes()]),
        Weighed::Disk(disk) => key(Table::Weight, CLUSTER_WIDE, &[&[2], &disk.0.to_be_bytes()]),
    }
}

pub(crate) fn removed_chunk_node(node: ChunkNodeId) -> Vec<u8> {
    key(Table::RemovedChunkNode, CLUSTER_WIDE, &[&node.0.to_be_bytes()])
}

/// Parses the fields of a key that follow its table and volume.
pub(crate) struct KeyFields<'k> {
    key: &'k [u8],
    at: usize,
}

impl<'k> KeyFields<'k> {
    /// Starts parsing after the table and the volume.
    pub(crate) fn of(key: &'k [u8]) -> Self {
        Self { key, at: 5 }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], StorageError> {
        let field = self.key.get(self.at..self.at + N).and_then(|field| field.try_into().ok());
        self.at += N;
        field.ok_or_else(|| self.corrupt())
    }

    fn corrupt(&self) -> StorageError {
        StorageError::Corrupt(format!("key {:02x?} is too short or too long", self.key))
    }

    /// Reads the kind and ID of a lock owner.
    pub(crate) fn lock_owner(&mut self) -> Result<LockOwner, StorageError> {
        let [byte] = self.take()?;
        let kinds = [LockKind::Posix, LockKind::Ofd, LockKind::Flock, LockKind::Unseen];
        let kind = kinds.into_iter().find(|kind| lock_kind_byte(*kind) == byte).ok_or_else(|| self.corrupt())?;
        Ok(LockOwner { kind, id: self.u64()? })
    }

    pub(crate) fn role(&mut self) -> Result<Role, StorageError> {
        let role = self.u8()?.checked_sub(1).and_then(|place| ROLES.get(usize::from(place)));
        role.copied().ok_or_else(|| self.corrupt())
    }

    pub(crate) fn named_key(mut self) -> Result<NamedKey, StorageError> {
        let role = self.role()?;
        let name = (0..self.u8()?).map(|_| self.u8()).collect::<Result<Vec<u8>, _>>()?;
        let name = String::from_utf8(name).map_err(|_| self.corrupt())?;
        let key = KeyId(self.u128()?);
        self.end().map(|()| NamedKey { role, name, key })
    }

    pub(crate) fn u8(&mut self) -> Result<u8, StorageError> {
        self.take().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, StorageError> {
        self.take().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, StorageError> {
        self.take().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, StorageError> {
        self.take().map(u64::from_be_bytes)
    }

    pub(crate) fn u128(&mut self) -> Result<u128, StorageError> {
        self.take().map(u128::from_be_bytes)
    }

    pub(crate) fn block(&mut self) -> Result<BlockId, StorageError> {
        Ok(BlockId { pool: PoolId(self.u16()?), hash: BlockHash(self.take()?) })
    }

    /// Returns the rest of the key, which is a name.
    pub(crate) fn rest(self) -> &'k [u8] {
        self.key.get(self.at..).unwrap_or_default()
    }

    /// Checks that the whole key has been parsed.
    pub(crate) fn end(self) -> Result<(), StorageError> {
        if self.at == self.key.len() { Ok(()) } else { Err(self.corrupt()) }
    }
}
