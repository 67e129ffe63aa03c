//! The `ChunkControl` service, through which a chunk server reports to the metadata leader and receives repair tasks.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::clock::Timestamp;
use crate::ids::{ChunkNodeId, DiskId, DiskUuid, Incarnation, TableEpoch};
use crate::protocol::Service;
use crate::protocol::availability::Availability;
use crate::protocol::metadata_space::SharedFloor;
use crate::table_changes::TableUpdate;

/// A request from a chunk server. The response is a [`ChunkControlReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkControlRequest {
    /// Registers the server and its disks. A server sends this after every start.
    Register(Registration),
    /// Reports the server's state periodically.
    Heartbeat {
        /// The address that the server listens on. It distinguishes a server from its clone, which has the same IDs.
        address: SocketAddr,
        /// The recent sync duration of each disk, in microseconds. Disks that performed few syncs are omitted.
        sync_micros: Vec<(DiskId, u32)>,
        /// The report.
        heartbeat: Heartbeat,
        /// The time in the last response that the sender has received. It goes back if the sender's machine is resumed
        /// from a snapshot.
        heard: Timestamp,
    },
    /// Fetches the newest partition table, or its differences from the sender's.
    Table {
        /// The epoch that the sender has. With 0, the response never consists of differences.
        known: TableEpoch,
    },
    /// Asks whether one of the sender's disks can be removed. Response: `Removable`, or `Invalid` with the reason why
    /// the cluster still needs the disk.
    MayRemoveDisk(DiskUuid),
    /// Asks what would happen if the sender were stopped.
    MayStop,
    /// Asks how much space the metadata servers need on their file systems.
    MetadataFloors,
    /// Announces disks that are about to serve, after a registration or after a disk was reopened. This invalidates
    /// their seals. The leader checks each disk that does not have the seal of its previous opening.
    OpenDisks {
        /// The server.
        node: ChunkNodeId,
        /// The address that the server listens on.
        address: SocketAddr,
        /// The disks, each with the seal that the server found on it.
        disks: Vec<(DiskId, Option<Seal>)>,
    },
    /// Asks whether the sender may format its empty data directory, or an empty disk directory. Response:
    /// `Formattable`, or `Forbidden` with the remedy.
    MayFormat {
        /// The address that the server will listen on.
        address: SocketAddr,
        /// The incarnation of the data directory and all disks that the sender knows. None means that the data
        /// directory is empty.
        known: Option<(Incarnation, Vec<DiskUuid>)>,
    },
}

crate::requests! {
    ChunkControlRequest => ChunkControlReply in Service::ChunkControl;
    Register -> (ChunkNodeId, Vec<DiskId>): { Registered { node, disks } => (node, disks) }
    Table -> TableUpdate: { Table(update) => update }
    Heartbeat -> (TableEpoch, Vec<RepairTask>, bool, Vec<SocketAddr>, Timestamp): {
        Heard { table, tasks, register, servers, time } => (table, tasks, register, servers, time)
    }
    MayRemoveDisk -> (): { Removable => () }
    MayStop -> (u8, Option<Availability>): { WithoutSender { replicas, availability } => (replicas, availability) }
    MetadataFloors -> Vec<SharedFloor>: { MetadataFloors(floors) => floors }
    OpenDisks -> Seal: { DisksOpened(seal) => seal }
    MayFormat -> (): { Formattable => () }
}

/// What a server writes on a disk when it stops cleanly. It proves that the disk has everything that it has
/// acknowledged. An older image of the disk has an older seal, even if it was taken while the server ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The number that the leader gave to the opening of the disk.
    pub opening: u64,
    /// The time in the last response that the server received from a leader.
    pub heard: Timestamp,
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
        /// The sender is not registered and must register again. This happens if the Raft group is new, or if the
        /// server was removed or has gone back to an earlier state.
        register: bool,
        /// The addresses of the metadata servers.
        servers: Vec<SocketAddr>,
        /// The time of the metadata servers, which the next heartbeat repeats.
        time: Timestamp,
    },
    /// What the sender lacks of the newest partition table.
    Table(TableUpdate),
    /// The disk can be removed.
    Removable,
    /// What would happen if the sender were stopped.
    WithoutSender {
        /// The replication factor of the default pool.
        replicas: u8,
        /// The availability of the sender's partitions while the sender is down. None means that the cluster has no
        /// other chunk server.
        availability: Option<Availability>,
    },
    /// The floors of the voters whose disks the leader has measured.
    MetadataFloors(Vec<SharedFloor>),
    /// The seal for the announced disks.
    DisksOpened(Seal),
    /// The sender may format the directory.
    Formattable,
}
