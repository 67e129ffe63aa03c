//! The `ChunkControl` service, through which a chunk server reports to the metadata leader and receives repair tasks.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::ids::{ChunkNodeId, DiskId, DiskUuid, Incarnation, TableEpoch};
use crate::partition_table::{PartitionTable, WholeTable};
use crate::protocol::Service;
use crate::protocol::availability::Availability;
use crate::protocol::metadata_space::SharedFloor;
use crate::protocol::revocation::Revocation;
use crate::table_changes::{TableChanges, TableUpdate};

/// A request from a chunk server. The response is a [`ChunkControlReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkControlRequest {
    /// Registers the server and its disks. A server sends this after every start.
    Register(Registration),
    /// Reports the server's state periodically.
    Heartbeat(Heartbeat),
    /// Fetches the partition table, unless the server already has the newest one.
    PartitionTable {
        /// The epoch that the server has.
        known: TableEpoch,
    },
    // The following variants were added in cairn/2.
    /// A `Heartbeat` that includes the sender's address. The leader needs the address to distinguish a server from its
    /// clone, because a clone has the same IDs.
    HeartbeatFrom {
        /// The address that the server listens on.
        address: SocketAddr,
        /// The recent sync duration of each disk, in microseconds. Disks that performed few syncs are omitted.
        sync_micros: Vec<(DiskId, u32)>,
        /// The report.
        heartbeat: Heartbeat,
    },
    /// Fetches the revoked certificates.
    Revocations,
    /// Like `PartitionTable`, but includes the rows of directory pools. Response: `WholeTable`,
    /// `TableWithCompression` or `Table(None)`.
    WholeTable {
        /// The epoch that the sender has.
        known: TableEpoch,
    },
    /// Asks whether one of the sender's disks can be removed. Response: `Removable`, or `Invalid` with the reason why
    /// the cluster still needs the disk.
    MayRemoveDisk(DiskUuid),
    // The following variants were added in cairn/3.
    /// Asks what would happen if the sender were stopped.
    MayStop,
    // The following variant was added in cairn/4.
    /// Like `WholeTable`, but the response may also be `TableChanges`.
    TableChanges {
        /// The epoch that the server has.
        known: TableEpoch,
    },
    // The following variant was added in cairn/6.
    /// Asks how much space the metadata servers need on their file systems.
    MetadataFloors,
}

crate::requests! {
    ChunkControlRequest => ChunkControlReply in Service::ChunkControl;
    V1 Register -> (ChunkNodeId, Vec<DiskId>): { Registered { node, disks } => (node, disks) }
    V1 Heartbeat -> (TableEpoch, Vec<RepairTask>, bool): {
        Heard { table, tasks, register } => (table, tasks, register)
    }
    V1 PartitionTable -> Option<PartitionTable>: { Table(table) => table }
    V2 HeartbeatFrom -> (TableEpoch, Vec<RepairTask>, bool, Vec<SocketAddr>): {
        HeardFrom { table, tasks, register, servers, .. } => (table, tasks, register, servers)
    }
    V2 Revocations -> (u64, Vec<Revocation>): { Revocations { count, revoked } => (count, revoked) }
    V2 WholeTable -> Option<PartitionTable>: {
        WholeTable(table) => Some((*table).into()),
        TableWithCompression(table) => Some(table.with_compression()),
        Table(None) => None,
    }
    V2 MayRemoveDisk -> (): { Removable => () }
    V3 MayStop -> (u8, Option<Availability>): { WithoutSender { replicas, availability } => (replicas, availability) }
    V4 TableChanges -> TableUpdate: {
        TableChanges(changes) => TableUpdate::Changes(changes),
        WholeTable(table) => TableUpdate::Whole((*table).into()),
        TableWithCompression(table) => TableUpdate::Whole(table.with_compression()),
        Table(None) => TableUpdate::Unchanged,
    }
    V6 MetadataFloors -> Vec<SharedFloor>: { MetadataFloors(floors) => floors }
}

/// The information with which a chunk server registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The incarnation of the server's data directory. The same incarnation always receives the same IDs.
    pub incarnation: Incarnation,
    /// The server's name, for display. It must match the name in the server's certificate.
    pub name: String,
    /// The address that the server listens on.
    pub address: SocketAddr,
    /// The server's failure domain. The replicas of a block are placed in different failure domains if the cluster has
    /// enough domains.
    pub failure_domain: String,
    /// The server's disks.
    pub disks: Vec<RegisteredDisk>,
}

/// The information with which a disk is registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredDisk {
    /// The UUID that the disk received when it was formatted.
    pub uuid: DiskUuid,
    /// The capacity in bytes, which is the disk's weight in placement.
    pub capacity_bytes: u64,
}

/// State of one disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    /// The disk.
    pub disk: DiskId,
    /// Capacity in bytes.
    pub capacity_bytes: u64,
    /// The free bytes, excluding the write reserve.
    pub free_bytes: u64,
    /// The bytes reserved for writes that clients have acknowledged to applications (`protocol::write_reserve`).
    pub reserve_bytes: u64,
    /// The free bytes, including the write reserve. The disk is full when this value is less than `reserve_bytes`.
    pub room_bytes: u64,
    /// The ID of the local file system that contains the disk's directory. Disks with the same ID share one write
    /// reserve. A value of 0 means that the ID is unknown, and the disk is then assumed to have a file system of its
    /// own.
    pub file_system: u64,
    /// The number of blocks on the disk.
    pub blocks: u64,
    /// The number of damaged blocks that have not been repaired yet.
    pub damaged_blocks: u64,
    /// A description of the disk's failure, or None while the disk works.
    pub failure: Option<String>,
}

/// A chunk server's periodic report. The lists of damaged and repaired replicas contain only the changes since the last
/// acknowledged report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The server.
    pub node: ChunkNodeId,
    /// The incarnation of the server's data directory.
    pub incarnation: Incarnation,
    /// The epoch of the server's partition table.
    pub table: TableEpoch,
    /// The state of the server's disks.
    pub disks: Vec<DiskReport>,
    /// The replicas that were found damaged or missing and need repair.
    pub damaged: Vec<(BlockId, DiskId)>,
    /// The replicas that have been repaired.
    pub repaired: Vec<(BlockId, DiskId)>,
}

/// A block that a disk should hold and does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairTask {
    /// The block.
    pub block: BlockId,
    /// The disk that needs the block.
    pub disk: DiskId,
    /// The disks that should have a replica to copy from, best first. The partition table contains the locations of
    /// these disks.
    pub sources: Vec<DiskId>,
}

/// The response to a [`ChunkControlRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkControlReply {
    /// The IDs assigned to the server and its disks.
    Registered {
        /// The server.
        node: ChunkNodeId,
        /// The IDs of the server's disks, in the order of the registration.
        disks: Vec<DiskId>,
    },
    /// The leader has received the heartbeat.
    Heard {
        /// The epoch of the newest partition table.
        table: TableEpoch,
        /// The blocks to fetch now. The leader may repeat a task until the replica is reported as repaired.
        tasks: Vec<RepairTask>,
        /// The sender is not registered and must register again. This happens if the Raft group is new or the server
        /// was removed.
        register: bool,
    },
    /// The partition table, or `None` if the chunk server already has the newest table.
    Table(Option<PartitionTable>),
    // The following variants were added in cairn/2.
    /// Like `Heard`, with the revocation counter. The chunk server requests `Revocations` when the counter has changed.
    HeardFrom {
        /// As in `Heard`.
        table: TableEpoch,
        /// As in `Heard`.
        tasks: Vec<RepairTask>,
        /// As in `Heard`.
        register: bool,
        /// A counter that increases with each revocation.
        revocations: u64,
        /// The addresses of the metadata servers.
        servers: Vec<SocketAddr>,
    },
    /// The revoked certificates.
    Revocations {
        /// A counter that increases with each revocation.
        count: u64,
        /// All revocations.
        revoked: Vec<Revocation>,
    },
    /// A newer partition table.
    WholeTable(Box<WholeTable>),
    /// The disk can be removed.
    Removable,
    // The following variants were added in cairn/3.
    /// What would happen if the sender were stopped.
    WithoutSender {
        /// The replication factor of the default pool.
        replicas: u8,
        /// The availability of the sender's partitions while the sender is down. None means that the cluster has no
        /// other chunk server.
        availability: Option<Availability>,
    },
    // The following variants were added in cairn/4.
    /// Like `WholeTable`, in a cluster whose feature level allows compressed blocks.
    TableWithCompression(Box<WholeTable>),
    /// The differences between the server's partition table and the newest one.
    TableChanges(Box<TableChanges>),
    // The following variant was added in cairn/6.
    /// The floors of the voters whose disks the leader has measured.
    MetadataFloors(Vec<SharedFloor>),
}
