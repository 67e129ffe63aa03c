//! Read-only queries for the state outside the directory tree: the cluster record, sessions, chunk servers, the
//! partition table and the repair queue.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::PoolId;
use cairn_proto::ids::{
    ChunkNodeId, ClusterId, CommitSequence, DiskId, DiskUuid, Incarnation, InodeId, SessionEpoch, SessionId, TableEpoch,
};
use cairn_proto::partition_table::{DiskLocation, PartitionRow, PartitionTable};
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed};

use super::fault::corrupt;
use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, ROWS_PER_CHUNK, Table, VOLUME};
use super::ops::partition_chunk;
use super::read::{self, Direction};
use super::records::{self, ChunkNode, Cluster, Disk, Number, ReservedInodes, Session};
use super::{ancestry, weights};
use crate::storage::{ReadView, StorageError};

/// The permanent parameters of a cluster, and its feature level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterRecord {
    /// The cluster.
    pub cluster: ClusterId,
    /// The number of partitions in the default pool, which is a power of two.
    pub partitions: u32,
    /// The replication factor of the default pool.
    pub replicas: u8,
    /// The format of the state, for display.
    pub feature_level: u32,
}

/// A session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRecord {
    /// The ID of the session.
    pub session: SessionId,
    /// The epoch of the session. A mutation that carries a different epoch is rejected.
    pub epoch: SessionEpoch,
    /// The number of request slots that the session has. Each slot stores the result of one mutation, for use by
    /// retries.
    pub slots: u16,
    /// The time at which the session was opened, by the leader's clock.
    pub opened: Timestamp,
    /// The client's host and mount point, for display.
    pub client: String,
}

/// A chunk server as it last registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkServerRecord {
    /// The ID of the server.
    pub node: ChunkNodeId,
    /// The incarnation of the server's data directory.
    pub incarnation: Incarnation,
    /// The name of the server.
    pub name: String,
    /// The address at which the server listens.
    pub address: SocketAddr,
    /// The failure domain of the server.
    pub failure_domain: String,
    /// The disks in the server's last registration, with their capacities in bytes.
    pub disks: Vec<(DiskId, DiskUuid, u64)>,
    /// For each disk with a reduced weight, the percentage of its capacity that placement uses.
    pub weights: BTreeMap<DiskId, u32>,
    /// The label of each disk that has one.
    pub labels: BTreeMap<DiskId, DiskLabel>,
}

impl ChunkServerRecord {
    /// Returns the placement weight of a disk with the given capacity. A weight of 0 means that the disk is drained.
    pub fn weight(&self, disk: DiskId, capacity: u64) -> u64 {
        match self.weights.get(&disk) {
            None => capacity.max(1),
            Some(0) => 0,
            Some(percent) => (capacity / u64::from(FULL_WEIGHT)).saturating_mul(u64::from(*percent)).max(1),
        }
    }
}

/// Returns the cluster record, or `None` before `Initialize`.
pub fn cluster(view: &dyn ReadView) -> Result<Option<ClusterRecord>, StorageError> {
    let cluster = read::plain::<Cluster>(view, &keys::cluster())?;
    Ok(cluster.map(|Cluster { cluster, partitions, replicas, feature_level, .. }| ClusterRecord {
        cluster,
        partitions,
        replicas,
        feature_level,
    }))
}

/// Returns whether the root is the only inode.
pub fn has_only_the_root(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(inodes(view)? <= 1)
}

/// Returns the whole partition table. A pool is left empty in the result until the owners of all its partitions have
/// been installed. This function decodes the entire table, so cache the result until [`table_epoch`] changes.
pub fn partition_table(view: &dyn ReadView) -> Result<PartitionTable, StorageError> {
    let cluster = read::plain::<Cluster>(view, &keys::cluster())?;
    let partitions = cluster.as_ref().map_or(0, |cluster| cluster.partitions);
    let rows = rows_of(view, PoolId::DEFAULT, partitions)?;
    let mut folder_pools = BTreeMap::new();
    for pool in pools(view)? {
        let parts = pool.parts().map(|part| Ok((part, rows_of(view, part, partitions)?)));
        let parts = parts.collect::<Result<Vec<_>, StorageError>>()?;
        if parts.iter().all(|(_, rows)| !rows.is_empty()) {
            folder_pools.extend(parts);
        }
    }
    let all = rows.iter().chain(folder_pools.values().flatten());
    let named: BTreeSet<DiskId> = all.flat_map(|row| row.current.iter().chain(&row.next)).copied().collect();
    let mut disks = BTreeMap::new();
    for disk in named {
        // The disks of a server usually have consecutive IDs.
        let Disk { node, .. } = known_disk(view, disk)?;
        let previous = disks.last_key_value().map(|(_, at)| at).filter(|at: &&DiskLocation| at.node == node).cloned();
        disks.insert(disk, previous.map_or_else(|| location(view, disk, node), Ok)?);
    }
    Ok(PartitionTable {
        epoch: table_epoch(view)?,
        pool: PoolId::DEFAULT,
        replicas: cluster.map_or(0, |cluster| cluster.replicas),
        rows,
        disks,
        folder_pools,
    })
}

fn rows_of(view: &dyn ReadView, pool: PoolId, partitions: u32) -> Result<Vec<PartitionRow>, StorageError> {
    let mut rows = Vec::new();
    for number in 0..(pool.partitions(partitions).len() as u32).div_ceil(ROWS_PER_CHUNK) {
        let chunk = partition_chunk(view, pool, number, partitions)?.0;
        if chunk.iter().any(|owned| owned.row.current.is_empty()) {
            return Ok(Vec::new());
        }
        rows.extend(chunk.into_iter().map(|owned| owned.row));
    }
    Ok(rows)
}

fn location(view: &dyn ReadView, disk: DiskId, node: ChunkNodeId) -> Result<DiskLocation, StorageError> {
    let server = read::plain::<ChunkNode>(view, &keys::chunk_node(node))?
        .ok_or_else(|| corrupt(format!("disk {disk} belongs to unknown chunk server {node}")))?;
    Ok(DiskLocation { node, name: server.name, address: server.address })
}

fn known_disk(view: &dyn ReadView, disk: DiskId) -> Result<Disk, StorageError> {
    read::plain(view, &keys::disk(disk))?.ok_or_else(|| corrupt(format!("disk {disk} is referenced but has no record")))
}

/// Returns the epoch of the partition table, which is 0 before any rows are installed.
pub fn table_epoch(view: &dyn ReadView) -> Result<TableEpoch, StorageError> {
    read::counter(view, Counter::TableEpoch, 0).map(TableEpoch)
}

/// Returns all chunk servers that have registered and were not removed, by ID. A wiped server reappears with a new ID.
pub fn chunk_servers(view: &dyn ReadView) -> Result<Vec<ChunkServerRecord>, StorageError> {
    with_disks(view, chunk_nodes(view)?)
}

/// Returns the names of the [`chunk_servers`], without reading their disks.
pub fn chunk_server_names(view: &dyn ReadView) -> Result<BTreeSet<String>, StorageError> {
    Ok(chunk_nodes(view)?.into_iter().map(|(_, record)| record.name).collect())
}

/// Returns the one of the [`chunk_servers`] that has this incarnation.
pub fn chunk_server(view: &dyn ReadView, incarnation: Incarnation) -> Result<Option<ChunkServerRecord>, StorageError> {
    let Some(Number(number)) = read::plain(view, &keys::chunk_node_by_incarnation(incarnation))? else {
        return Ok(None);
    };
    let node = ChunkNodeId(u32::try_from(number).map_err(|_| corrupt(format!("{number} is no chunk server's ID")))?);
    match read::plain::<ChunkNode>(view, &keys::chunk_node(node))? {
        Some(record) if !weights::is_removed(view, node)? => Ok(with_disks(view, vec![(node, record)])?.pop()),
        _ => Ok(None),
    }
}

fn chunk_nodes(view: &dyn ReadView) -> Result<Vec<(ChunkNodeId, ChunkNode)>, StorageError> {
    let mut nodes = Vec::new();
    read::scan(view, keys::table_range(Table::ChunkNode, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        let node = ChunkNodeId(fields.u32()?);
        fields.end()?;
        if !weights::is_removed(view, node)? {
            nodes.push((node, records::decode::<ChunkNode>(value)?));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(nodes)
}

fn with_disks(
    view: &dyn ReadView,
    nodes: Vec<(ChunkNodeId, ChunkNode)>,
) -> Result<Vec<ChunkServerRecord>, StorageError> {
    let weights: BTreeMap<Weighed, u32> =
        weights::weights(view)?.into_iter().map(|(of, percent, _)| (of, percent)).collect();
    let weight = |of: &Weighed| weights.get(of).copied().unwrap_or(FULL_WEIGHT);
    nodes
        .into_iter()
        .map(|(node, record)| {
            let disks = record
                .disks
                .iter()
                .map(|disk| known_disk(view, *disk).map(|known| (*disk, known.uuid, known.capacity_bytes)))
                .collect::<Result<_, _>>()?;
            let of_server = weight(&Weighed::Server(record.name.clone()));
            let of_disk = |disk: &DiskId| (*disk, of_server * weight(&Weighed::Disk(*disk)) / FULL_WEIGHT);
            let weights = record.disks.iter().map(of_disk).filter(|(_, percent)| *percent < FULL_WEIGHT).collect();
            Ok(ChunkServerRecord {
                node,
                incarnation: record.incarnation,
                name: record.name,
                address: record.address,
                failure_domain: record.failure_domain,
                disks,
                weights,
                labels: weights::labels(view, &record.disks)?,
            })
        })
        .collect()
}

fn session_record(session: SessionId, record: Session) -> SessionRecord {
    let Session { epoch, slots, opened, client, .. } = record;
    SessionRecord { session, epoch, slots, opened, client }
}

/// Returns all sessions, ordered by ID.
pub fn sessions(view: &dyn ReadView) -> Result<Vec<SessionRecord>, StorageError> {
    let mut sessions = Vec::new();
    read::scan(view, keys::table_range(Table::Session, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        let session = SessionId(fields.u64()?);
        fields.end()?;
        sessions.push(session_record(session, records::decode(value)?));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(sessions)
}

/// Returns the sessions that are idle.
pub fn idle_sessions(view: &dyn ReadView) -> Result<BTreeSet<SessionId>, StorageError> {
    let keys = read::keys_of(view, keys::table_range(Table::IdleSession, CLUSTER_WIDE))?;
    keys.iter().map(|key| KeyFields::of(key).u64().map(SessionId)).collect()
}

/// Returns one session, or `None` if it has ended.
pub fn session(view: &dyn ReadView, session: SessionId) -> Result<Option<SessionRecord>, StorageError> {
    Ok(read::plain(view, &keys::session(session))?.map(|record| session_record(session, record)))
}

/// Returns the epoch in which a session is served, or `None` if the session has ended or its locks have expired.
pub fn served_epoch(view: &dyn ReadView, session: SessionId) -> Result<Option<SessionEpoch>, StorageError> {
    Ok(read::served_session(view, session)?.map(|record| record.epoch))
}

/// Returns the number of files that a session has open. This scans all these files, so do not use it on a request path.
pub fn open_files(view: &dyn ReadView, session: SessionId) -> Result<u64, StorageError> {
    let mut count = 0;
    read::scan(view, keys::session_opens(session), Direction::Forward, &mut |key, _| {
        // The scanned range also lists directories and files on which the session holds a lease without having them
        // open. These inodes are not counted.
        let open = read::plain::<records::Open>(view, &keys::open(listed_inode(key)?, session))?;
        count += u64::from(open.is_some());
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(count)
}

/// Returns the inode in a key of [`keys::session_opens`].
fn listed_inode(key: &[u8]) -> Result<InodeId, StorageError> {
    let mut fields = KeyFields::of(key);
    fields.u64()?;
    let inode = InodeId(fields.u64()?);
    fields.end()?;
    Ok(inode)
}

/// Returns the session that holds the exclusive lease on a file.
pub fn exclusive_holder(view: &dyn ReadView, inode: InodeId) -> Result<Option<SessionId>, StorageError> {
    read::exclusive_holder(view, inode)
}

/// Returns the holder of a file's exclusive lease, if the holder is a session other than `session`.
pub fn other_exclusive_holder(
    view: &dyn ReadView,
    session: SessionId,
    file: InodeId,
) -> Result<Option<SessionId>, StorageError> {
    Ok(exclusive_holder(view, file)?.filter(|holder| *holder != session))
}

/// Returns the exclusive leases on a directory and on the inodes below it, each with its holder. This reads every
/// exclusive lease of the cluster and each directory above one, so do not call it on a thread that handles requests.
pub fn held_within(view: &dyn ReadView, directory: InodeId) -> Result<Vec<(InodeId, SessionId)>, StorageError> {
    let (mut held, mut known) = (Vec::new(), BTreeMap::from([(directory, true)]));
    read::scan(view, keys::table_range(Table::Exclusive, VOLUME), Direction::Forward, &mut |key, value| {
        let inode = InodeId(KeyFields::of(key).u64()?);
        if directory == InodeId::ROOT || ancestry::is_in_subtree(view, inode, &mut known)? {
            held.push((inode, SessionId(records::decode::<Number>(value)?.0)));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(held)
}

/// Returns up to `limit` inodes on which a session holds the exclusive lease, ordered by number. This scans everything
/// that the session has open, so it is meant for status reports and not for a request path.
pub fn held_exclusively(view: &dyn ReadView, session: SessionId, limit: usize) -> Result<Vec<InodeId>, StorageError> {
    let mut held = Vec::new();
    read::scan(view, keys::session_opens(session), Direction::Forward, &mut |key, _| {
        let inode = listed_inode(key)?;
        if read::exclusive_holder(view, inode)? == Some(session) {
            held.push(inode);
        }
        Ok(if held.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(held)
}

/// Returns a directory that is delegated to the session and that `is_wanted` accepts.
pub fn delegated_directory(
    view: &dyn ReadView,
    session: SessionId,
    is_wanted: &dyn Fn(InodeId) -> Result<bool, StorageError>,
) -> Result<Option<InodeId>, StorageError> {
    for inode in held_exclusively(view, session, usize::MAX)? {
        if read::inode(view, inode)?.is_some_and(|inode| inode.is_directory()) && is_wanted(inode)? {
            return Ok(Some(inode));
        }
    }
    Ok(None)
}

/// Returns the session that reserved an inode number. The reservation lasts only until the client sends the new inode
/// to the leader. This function scans all sessions, which is acceptable because applications rarely ask for such an
/// inode.
pub fn reserved_by(view: &dyn ReadView, inode: InodeId) -> Result<Option<SessionId>, StorageError> {
    let mut found = None;
    read::scan(view, keys::table_range(Table::ReservedInodes, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let ReservedInodes(ranges) = records::decode(value)?;
        if ranges.iter().any(|(next, end)| (*next..*end).contains(&inode.0)) {
            let mut fields = KeyFields::of(key);
            found = Some(SessionId(fields.u64()?));
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Returns the sequence number of the last command that changed a versioned record, such as an inode. This number
/// identifies the state that the view shows.
pub fn commit_sequence(view: &dyn ReadView) -> Result<CommitSequence, StorageError> {
    read::counter(view, Counter::CommitSequence, 0).map(CommitSequence)
}

/// Returns up to `limit` replicas that repair must create, in key order, starting after `after`.
pub fn repair_queue(
    view: &dyn ReadView,
    after: Option<(BlockId, DiskId)>,
    limit: usize,
) -> Result<Vec<(BlockId, DiskId)>, StorageError> {
    let (mut from, to) = keys::table_range(Table::Repair, CLUSTER_WIDE);
    if let Some((block, disk)) = after {
        from = keys::end_of(&keys::repair(&block, disk));
    }
    let mut queue = Vec::new();
    read::scan(view, (from, to), Direction::Forward, &mut |key, _| {
        if queue.len() == limit {
            return Ok(ControlFlow::Break(()));
        }
        let mut fields = KeyFields::of(key);
        queue.push((fields.block()?, DiskId(fields.u32()?)));
        fields.end()?;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(queue)
}

/// Returns the number of inodes in the file system, including the root.
pub fn inodes(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::Inodes, 0)
}

/// Returns the number of blocks that are missing one or more of their replicas.
pub fn under_replicated_blocks(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::UnderReplicatedBlocks, 0)
}

/// Returns whether `Action::CollectGarbage` has work to do. The leader proposes that action until this is false.
pub fn has_garbage(view: &dyn ReadView) -> Result<bool, StorageError> {
    read::any(view, keys::table_range(Table::Garbage, VOLUME))
}

/// Returns the first `limit` files that `Action::CollectGarbage` will process. The list includes both deleted files and
/// files that still exist.
pub fn files_with_garbage(view: &dyn ReadView, limit: usize) -> Result<Vec<InodeId>, StorageError> {
    let mut files = Vec::new();
    read::scan(view, keys::table_range(Table::Garbage, VOLUME), Direction::Forward, &mut |key, _| {
        files.push(InodeId(KeyFields::of(key).u64()?));
        Ok(if files.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(files)
}

/// Returns whether a file has extents that are waiting for garbage collection.
pub fn file_has_garbage(view: &dyn ReadView, file: InodeId) -> Result<bool, StorageError> {
    Ok(view.get(&keys::garbage(file))?.is_some())
}

/// Returns the existing directory pools. If there are none, every block is already in the right pool.
pub fn pools(view: &dyn ReadView) -> Result<Vec<PoolId>, StorageError> {
    let bits = read::counter(view, Counter::FolderPools, 0)?;
    Ok(PoolId::directory_pools().filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, pool)| pool).collect())
}

/// Returns whether any pool has a disk label or an erasure code.
pub fn has_class_pools(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(pools(view)?.into_iter().any(PoolId::needs_classes))
}
