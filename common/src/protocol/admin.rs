//! Service `Admin`: what `cairnctl` asks. Any metadata server answers; what only the leader knows is
//! answered by the leader (`NotLeader` redirects).

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::folder_replicas::ReplicasReport;
use crate::block::BlockId;
use crate::clock::Timestamp;
use crate::identity::{JoinToken, Revocation};
use crate::ids::{
    BackupId, ChunkNodeId, ClusterId, DiskId, Incarnation, InodeId, MetadataNodeId, SessionId, TableEpoch, TokenId,
};
use crate::name::Name;
use crate::protocol::access::{GrantStatus, SessionOrigin};
use crate::protocol::access_list::{AccessStatus, Identities, NamedKey};
use crate::protocol::availability::Availability;
use crate::protocol::backups::{BackupHead, BackupPage, BackupStatus};
use crate::protocol::block_report::{CheckedPage, SpaceReport};
use crate::protocol::certificates::CertificateStatus;
use crate::protocol::chunk_control::DiskReport;
use crate::protocol::joining::TokenStatus;
use crate::protocol::locks::{HeldLock, LockRequest};
use crate::protocol::programs::{DataRoom, Member, Program};
use crate::protocol::redundancy::Redundancy;
use crate::protocol::repair::RepairOutlook;
use crate::protocol::slow_disks::SlowDisk;
use crate::protocol::weights::{Weighed, WeightStatus};
use crate::protocol::write_reserve::ReserveStatus;
use crate::protocol::{Role, Versioned, WireVersion};

/// A request of an administrator. Answered by [`AdminReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// The state of the whole cluster (leader only). Answer: `Status`.
    Status,
    /// The state of the server asked, leader or not. Answer: `Local`.
    Local,
    /// Takes a formatted, empty metadata server in place of one that is lost (leader only): it
    /// becomes a learner, gets a snapshot, then takes the lost one's vote. Answer: `Done`.
    ReplaceMetadata {
        /// The lost member.
        lost: MetadataNodeId,
        /// The new member; its id was never used.
        new: MetadataMember,
    },
    /// A node id for a new metadata server, never given before (leader only). Answer: `NodeId`.
    AllocateMetadataNode,
    /// Leases as the leader has them (leader only). Answer: `Leases`.
    Leases(LeasesOf),
    /// Ends a session against its mount's will (leader only): nothing is renewed any more, what it has
    /// runs out (up to the exclusive lease), then its open files and exclusive leases are released.
    /// Answer: `Done`; `Invalid` if there is no such session.
    EvictSession {
        /// The session.
        session: SessionId,
    },
    /// Locks of files (leader only). Answer: `Locks`; `Invalid` if there is nothing of that name.
    Locks {
        /// Of one path, from the root of the file system, bytes between slashes; None: all.
        path: Option<Vec<u8>>,
    },
    // From here on: cairn/2.
    /// What the program of the server asked can do, leader or not. Answer: `Abilities`.
    Abilities,
    /// The cluster's feature level (leader only). Answer: `FeatureLevel`.
    FeatureLevel {
        /// Raise it to the newest that all metadata servers can. `Unavailable` names members that do not answer.
        raise: bool,
    },
    /// How many copies blocks have (leader only). Answer: `Redundancy`.
    Redundancy,
    /// When certificates end (leader only). Answer: `Certificates`.
    Certificates,
    /// The space that blocks take (leader only). Answer: `Space`.
    Space,
    /// Compares a part of a disk with what files refer to (leader only). Answer: `Checked`.
    Check {
        /// The disk.
        disk: DiskId,
        /// Blocks behind this one.
        after: Option<BlockId>,
        /// Puts what is missing or damaged into the repair queue.
        repair: bool,
    },
    /// Paths of files, from the root of the file system (leader only). Looks at a part of all names. Answer: `Paths`.
    Paths {
        /// The files, at most `MAX_FINDINGS`.
        inodes: Vec<InodeId>,
        /// Where the answer before ended.
        after: Option<NamePosition>,
    },
    /// Disks that are much slower than the others (leader only). Answer: `SlowDisks`.
    SlowDisks,
    /// Whose sessions are (leader only). Answer: `Sessions`.
    Sessions,
    /// Refuses certificates from now on, also where they are connected (leader only). Answer: `Done`.
    Revoke(Revocation),
    /// Certificates that are refused (leader only). Answer: `Revocations`.
    Revocations,
    /// Says what a mount's certificate opens (leader only). Sessions that it has are ended. Answer: `Done`.
    Grant {
        /// The name in the certificate.
        certificate: String,
        /// Path of a folder, from the root of the file system, bytes between slashes. None: it opens nothing.
        folder: Option<Vec<u8>>,
        /// Nothing can be changed.
        read_only: bool,
        /// The first and the last user that the mount may speak for.
        users: (u32, u32),
    },
    /// What certificates were granted (leader only). Answer: `Grants`.
    Grants,
    /// Whether files can be written and read (leader only). Answer: `Availability`.
    Availability {
        /// As if these chunk servers were away.
        without: Vec<ChunkNodeId>,
    },
    /// The program and the room of the server asked, leader or not. Answer: `Described`.
    Describe,
    /// The same of all servers and mounts (leader only). Answer: `Members`.
    Members,
    /// Says how much of the capacity of chunk servers or disks counts in placement (leader only). Answer: `Done`;
    /// `Invalid` says why they cannot be drained.
    SetWeight {
        /// Which ones.
        of: Vec<Weighed>,
        /// In percent; 0: their data moves to others.
        percent: u32,
    },
    /// Chunk servers and disks that count for less than they have (leader only). Answer: `Weights`.
    Weights,
    /// Takes a drained chunk server out of the cluster for good (leader only). Answer: `Done`; `Invalid` says what it is
    /// still needed for.
    RemoveChunkServer {
        /// Its name.
        name: String,
    },
    /// Takes a formatted, empty metadata server into the group (leader only): it becomes a learner, catches up, then gets a
    /// vote. `Unavailable` if that takes longer: ask again. Answer: `Done`.
    AddMetadata {
        /// The new member; its id was never used.
        new: MetadataMember,
    },
    /// Takes a metadata server out of the group for good (leader only). `Invalid` if the others could not go on without it.
    /// A leader that is to go lets another one lead first, and answers `NotLeader`. Answer: `Done`.
    RemoveMetadata {
        /// Its number.
        node: MetadataNodeId,
    },
    /// Moves the leadership (leader only). Answer: `Done`.
    LeadMetadata {
        /// To this member.
        node: MetadataNodeId,
    },
    /// Makes a token with which machines join (leader only). Answer: `Token`.
    CreateToken {
        /// The programs that they get certificates for.
        roles: Vec<Role>,
        /// How many machines may join with it.
        uses: u32,
        /// How long it can be used.
        valid_s: u32,
        /// As in `Grant`, for mounts: path of the folder that they see.
        folder: Vec<u8>,
        /// As in `Grant`.
        read_only: bool,
        /// As in `Grant`.
        users: (u32, u32),
    },
    /// Tokens that can still be used (leader only). Answer: `Tokens`.
    Tokens,
    /// Has nobody join with a token any more (leader only). Answer: `Done`.
    RemoveToken {
        /// The token.
        token: TokenId,
    },
    /// Begins a backup of the metadata (leader only). Answer: `BackupBegun`.
    BeginBackup {
        /// Blocks that it names are kept for so long, in seconds.
        keep_s: u64,
    },
    /// A part of a backup that this leader has begun. Answer: `BackupPage`.
    ReadBackup {
        /// Its number.
        backup: BackupId,
        /// Where the part begins; empty: the first one.
        from: Bytes,
    },
    /// The file of a backup is complete (leader only). Answer: `Done`.
    EndBackup {
        /// Its number.
        backup: BackupId,
    },
    /// Backups that blocks are kept for (leader only). Answer: `Backups`.
    Backups,
    /// Keeps no blocks for a backup any more (leader only). Answer: `Done`.
    ForgetBackup {
        /// Its number.
        backup: BackupId,
    },
    /// Says how many replicas the files in and below a folder have. Answer: `Done`; the data follows in the background.
    SetReplicas {
        /// Its path.
        folder: Vec<u8>,
        /// None: as many as the folder above.
        replicas: Option<u8>,
    },
    /// Answer: `Replicas`.
    Replicas,
    // From here on: cairn/3.
    /// Fetches a page of the access list (leader only). Answer: `Identities`.
    Identities {
        /// The index of the first entry.
        from: u64,
    },
    /// Records a key, so that its certificate is admitted (leader only). Answer: `Done`.
    AdmitKey {
        /// The key.
        key: NamedKey,
        /// The joining authority has signed its certificate.
        has_joined: bool,
    },
    /// Stops admitting certificates of the joining authority at their first use (leader only). Answer: `Done`.
    RequireKeyRecords,
    /// Asks which servers are revoked, and for the policy of the access list (leader only). Answer: `AccessStatus`.
    AccessStatus,
    /// Asks what the repair of missing copies waits for (leader only). Answer: `RepairOutlook`.
    RepairOutlook,
    /// Stops waiting for chunk servers that are down, so that other servers take over their partitions (leader only).
    /// Answer: `RepairStarted`; `Invalid` if a named server is unknown or up, or if too few others are up.
    StartRepair {
        /// Their names. An empty list means all that are down.
        servers: Vec<String>,
    },
}

impl Versioned for AdminRequest {
    fn wire_version(&self) -> WireVersion {
        match self {
            Self::Abilities
            | Self::FeatureLevel { .. }
            | Self::Redundancy
            | Self::Certificates
            | Self::Space
            | Self::Check { .. }
            | Self::Paths { .. }
            | Self::SlowDisks
            | Self::Sessions
            | Self::Revoke(_)
            | Self::Revocations
            | Self::Grant { .. }
            | Self::Grants
            | Self::Availability { .. }
            | Self::Describe
            | Self::Members
            | Self::SetWeight { .. }
            | Self::Weights
            | Self::RemoveChunkServer { .. }
            | Self::AddMetadata { .. }
            | Self::RemoveMetadata { .. }
            | Self::LeadMetadata { .. }
            | Self::CreateToken { .. }
            | Self::Tokens
            | Self::RemoveToken { .. }
            | Self::BeginBackup { .. }
            | Self::ReadBackup { .. }
            | Self::EndBackup { .. }
            | Self::Backups
            | Self::SetReplicas { .. }
            | Self::Replicas
            | Self::ForgetBackup { .. } => WireVersion::V2,
            Self::Identities { .. }
            | Self::AdmitKey { .. }
            | Self::RequireKeyRecords
            | Self::RepairOutlook
            | Self::StartRepair { .. }
            | Self::AccessStatus => WireVersion::V3,
            _ => WireVersion::V1,
        }
    }
}

/// A name among all of the file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamePosition {
    /// Its directory.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
}

/// What a metadata server's program can do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities {
    /// Who answers.
    pub node: MetadataNodeId,
    /// The newest feature level that it can apply.
    pub feature_level: u32,
    /// The version of its program, for people.
    pub program: String,
}

/// The feature level of a cluster, and what keeps it from the newest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureLevelStatus {
    /// The level in force.
    pub level: u32,
    /// The newest that the leader's program can.
    pub newest: u32,
    /// Members whose programs can do less than the leader's: name, and the newest level that they can; None:
    /// they do not answer.
    pub older: Vec<(String, Option<u32>)>,
}

/// Locks of files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockReport {
    /// Those that are held, at most `MAX_LOCKS_PER_REPORT`, by file.
    pub held: Vec<(InodeId, HeldLock)>,
    /// Those that mounts wait for, first come first, at most as many.
    pub waiting: Vec<(SessionId, LockRequest)>,
    /// Host and mount point of all sessions that are named.
    pub clients: Vec<(SessionId, String)>,
    /// There are more.
    pub more: bool,
}

/// Whose leases are asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeasesOf {
    /// A summary of all sessions.
    Cluster,
    /// One path, from the root of the file system, bytes between slashes. `Invalid` if there is
    /// nothing of that name.
    Path(Vec<u8>),
    /// One session. `Invalid` if there is no such session.
    Session(SessionId),
}

/// Leases as the leader has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseReport {
    /// Shared leases of all sessions.
    pub leases: u64,
    /// Inodes that changes under way pin.
    pub pinned: u64,
    /// Recalls that mounts have not answered.
    pub recalls: u64,
    /// The sessions asked for.
    pub sessions: Vec<SessionLeaseStatus>,
    /// Of a path: its leases.
    pub inode: Option<InodeLeaseStatus>,
    /// Of a session: what it holds, at most `MAX_LEASES_PER_MESSAGE` of each kind.
    pub held: Vec<HeldLease>,
}

/// A session and its leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLeaseStatus {
    /// Its id.
    pub session: SessionId,
    /// Host and mount point.
    pub client: String,
    /// Milliseconds since its last sign of life; None if there was none under this leader.
    pub silent_ms: Option<u64>,
    /// Files that it has open.
    pub open_files: u64,
    /// It has taken this leader's generation over.
    pub checked_in: bool,
    /// For how long its shared leases are valid still, as the leader counts; 0: they are over.
    pub valid_ms: u64,
    /// Inodes on which it has a shared lease.
    pub shared: u64,
    /// Files that it holds exclusively.
    pub exclusive: u64,
    /// Recalls that it has not answered.
    pub recalls: u64,
}

/// The leases on one inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeLeaseStatus {
    /// The inode.
    pub inode: InodeId,
    /// Sessions with a shared lease.
    pub shared: Vec<SessionId>,
    /// The session that holds it exclusively.
    pub exclusive: Option<SessionId>,
    /// A change under way keeps grants away.
    pub pinned: bool,
    /// It bounces between mounts: nobody is granted leases for a while.
    pub contended: bool,
}

/// A lease of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLease {
    /// The inode.
    pub inode: InodeId,
    /// Exclusive, else shared.
    pub exclusive: bool,
}

/// A metadata server as the group knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataMember {
    /// Its number, never reused.
    pub node: MetadataNodeId,
    /// This life of its data folder.
    pub incarnation: Incarnation,
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub address: SocketAddr,
}

/// Whether a server does its work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// Answers.
    Up,
    /// Silent.
    Down,
    /// Answers, with a failed disk or damaged blocks.
    Degraded,
    /// A metadata server that is catching up.
    Learner,
}

impl NodeState {
    /// The word for people and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Degraded => "degraded",
            Self::Learner => "learner",
        }
    }
}

/// A metadata server in the status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataStatus {
    /// Who.
    pub member: MetadataMember,
    /// Its state.
    pub state: NodeState,
    /// Log entries that it is behind the leader; None if unknown.
    pub lag_entries: Option<u64>,
    /// How far its wall clock is ahead of the leader's, in milliseconds; None if unknown.
    pub clock_skew_ms: Option<i64>,
}

/// A chunk server in the status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkStatus {
    /// Its number.
    pub node: ChunkNodeId,
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub address: SocketAddr,
    /// Its failure domain.
    pub failure_domain: String,
    /// Its state.
    pub state: NodeState,
    /// Milliseconds since its last report; None if there was none under this leader.
    pub silent_ms: Option<u64>,
    /// Its disks as last reported.
    pub disks: Vec<DiskReport>,
}

/// A session in the status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionStatus {
    /// Its id.
    pub session: SessionId,
    /// Host and mount point.
    pub client: String,
    /// Milliseconds since its last sign of life; None if there was none under this leader.
    pub silent_ms: Option<u64>,
    /// Files that it has open.
    pub open_files: u64,
}

/// The state of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// The leader, who answers.
    pub leader: MetadataNodeId,
    /// Its term.
    pub term: u64,
    /// Last entry applied.
    pub applied_index: u64,
    /// The group.
    pub metadata: Vec<MetadataStatus>,
    /// The chunk servers.
    pub chunk: Vec<ChunkStatus>,
    /// The partition table.
    pub table: TableEpoch,
    /// Replicas of the default pool.
    pub replicas: u8,
    /// Partitions that are moving to other owners.
    pub moving_partitions: u64,
    /// Replicas of blocks that are missing or damaged and wait for repair, counted by block.
    pub under_replicated_blocks: u64,
    /// The sessions.
    pub sessions: Vec<SessionStatus>,
    /// The write reserve.
    pub write_reserve: ReserveStatus,
    /// Feature level in force.
    pub feature_level: u32,
}

/// The state of one metadata server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalStatus {
    /// Who answers.
    pub member: MetadataMember,
    /// The leader that it knows.
    pub leader: Option<MetadataNodeId>,
    /// Its term.
    pub term: u64,
    /// Last entry applied.
    pub applied_index: u64,
    /// Its wall clock, in nanoseconds since 1970.
    pub wall_nanos: i64,
}

/// Answer to an [`AdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminReply {
    /// The cluster.
    Status(Box<ClusterStatus>),
    /// One server.
    Local(LocalStatus),
    /// A new number.
    NodeId(MetadataNodeId),
    /// Nothing to tell.
    Done,
    /// Leases.
    Leases(Box<LeaseReport>),
    /// Locks of files.
    Locks(Box<LockReport>),
    // From here on: cairn/2.
    /// What the server's program can do.
    Abilities(Abilities),
    /// The feature level now.
    FeatureLevel(FeatureLevelStatus),
    /// Copies of blocks.
    Redundancy(Box<Redundancy>),
    /// Of the servers, and those of mounts and administrators that end soon.
    Certificates(Vec<CertificateStatus>),
    /// Space.
    Space(SpaceReport),
    /// A part of a disk.
    Checked(Box<CheckedPage>),
    /// Paths of files.
    Paths {
        /// Those that were found, bytes between slashes; a file may have several.
        paths: Vec<(InodeId, Vec<u8>)>,
        /// Where to go on; None: these are all.
        next: Option<NamePosition>,
    },
    /// The slowest first.
    SlowDisks(Vec<SlowDisk>),
    /// By number.
    Sessions(Vec<SessionOrigin>),
    /// Certificates that are refused, and since when.
    Revocations(Vec<(Revocation, Timestamp)>),
    /// By name.
    Grants(Vec<GrantStatus>),
    /// Of the partitions.
    Availability(Availability),
    /// The server asked.
    Described {
        /// Its program.
        program: Program,
        /// Room in its data folder; None if it cannot say.
        room: Option<DataRoom>,
    },
    /// Servers and mounts.
    Members(Vec<Member>),
    /// Of chunk servers and disks.
    Weights(Vec<WeightStatus>),
    /// A new one.
    Token(Box<JoinToken>),
    /// All of them.
    Tokens(Vec<TokenStatus>),
    /// What the backup is of.
    BackupBegun(Box<BackupHead>),
    /// A part of a backup.
    BackupPage(Box<BackupPage>),
    /// Backups, oldest first, and how many blocks only they need.
    Backups(Vec<BackupStatus>, u64),
    /// Folders with a number of replicas of their own.
    Replicas(ReplicasReport),
    // From here on: cairn/3.
    /// A page of the access list.
    Identities(Identities),
    /// What is notable about the access list.
    AccessStatus(AccessStatus),
    /// What the repair of missing copies waits for.
    RepairOutlook(RepairOutlook),
    /// The names of the chunk servers whose partitions now go to others.
    RepairStarted(Vec<String>),
}
