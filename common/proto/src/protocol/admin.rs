//! The `Admin` service, which `cairnctl` uses. Any metadata server accepts these requests. If a request needs the
//! leader, other servers redirect the caller with `NotLeader`.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use super::cluster_status::{
    ChunkStatus, ClusterStatus, LocalStatus, MetadataMember, MetadataStatus, NodeState, SessionStatus,
};
use super::folder_replicas::ReplicasReport;
pub use super::lease_report::{HeldLease, InodeLeaseStatus, LeaseReport, LeasesOf, SessionLeaseStatus};
use crate::block::BlockId;
use crate::clock::Timestamp;
use crate::ids::{BackupId, ChunkNodeId, DiskId, InodeId, MetadataNodeId, SessionId, TokenId};
use crate::name::Name;
use crate::pools::DiskLabel;
use crate::protocol::access::{GrantStatus, SessionOrigin};
use crate::protocol::access_list::{AccessStatus, Identities, NamedKey};
use crate::protocol::account::SpaceAccount;
use crate::protocol::availability::Availability;
use crate::protocol::backups::{BackupHead, BackupPage, BackupStatus};
use crate::protocol::block_report::{CheckedPage, SpaceReport};
use crate::protocol::catalog::{
    Bucket, BucketCreation, BucketSettings, CatalogReply, CatalogRequest, CatalogSummary, KeyStatus,
};
use crate::protocol::certificates::CertificateStatus;
use crate::protocol::classes::{ClassReport, Compression, StoredData};
use crate::protocol::client_condition::ClientCondition;
use crate::protocol::defrag::DefragStatus;
use crate::protocol::inspection::{InspectReply, InspectRequest};
use crate::protocol::join_token::JoinToken;
use crate::protocol::joining::TokenStatus;
pub use crate::protocol::locks::LockReport;
use crate::protocol::losses::{RecordedLoss, SharedMapping};
use crate::protocol::maintenance::Maintenance;
use crate::protocol::metadata_space::MetadataSpace;
use crate::protocol::plan;
use crate::protocol::programs::{DataRoom, Member, Program};
use crate::protocol::progress::{MemberProgress, Progress};
use crate::protocol::quotas::{DirectoryUsage, OwnerPage, QuotaReply, QuotaRequest, QuotaSummary};
use crate::protocol::redundancy::Redundancy;
use crate::protocol::refused_servers::RefusedServer;
use crate::protocol::repair::RepairOutlook;
use crate::protocol::revocation::Revocation;
use crate::protocol::slow_disks::SlowDisk;
use crate::protocol::snapshot_health::{DirectoryHealth, SnapshotHealth};
use crate::protocol::snapshots::{SnapshotDirectory, SnapshotReply, SnapshotRequest, SnapshotStatus, SnapshotSummary};
use crate::protocol::stops::StoppedMount;
use crate::protocol::trash::{TrashAdminReply, TrashAdminRequest, TrashKey, TrashSummary};
use crate::protocol::trash_risk::TrashRisk;
use crate::protocol::waiting_work::WaitingWork;
use crate::protocol::weights::{Weighed, WeightStatus};
use crate::protocol::workers::{FailingWorker, WorkerStatus};
use crate::protocol::{Role, Service};
use crate::storage_class::StorageClass;

/// A request from an administrator. The response is an [`AdminReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Returns the state of the whole cluster (leader only).
    Status,
    /// Returns the state of the receiving server, which need not be the leader.
    Local,
    /// Replaces a lost metadata server with a formatted, empty one (leader only). The new server becomes a learner,
    /// receives a snapshot, and then takes over the lost server's vote.
    ReplaceMetadata {
        /// The lost member.
        lost: MetadataNodeId,
        /// The new member. Its ID must never have been used.
        new: MetadataMember,
    },
    /// Allocates an unused node ID for a new metadata server (leader only).
    AllocateMetadataNode,
    /// Returns the leases that the leader has recorded (leader only).
    Leases(LeasesOf),
    /// Forcibly ends a session (leader only). The leader stops renewing the session's leases and waits until they
    /// expire. The wait lasts at most as long as an exclusive lease. The leader then releases the session's open files
    /// and exclusive leases. Response: `Done`, or `Invalid` if there is no such session.
    EvictSession {
        /// The session.
        session: SessionId,
    },
    /// Lists file locks (leader only). Response: `Locks`, or `Invalid` if the path does not exist.
    Locks {
        /// The slash-separated path of one file, from the root of the file system. None selects all files.
        path: Option<Vec<u8>>,
    },
    // The following variants were added in cairn/2.
    /// Returns the capabilities of the receiving server, which need not be the leader.
    Abilities,
    /// Returns the cluster's feature level, and optionally raises it (leader only).
    FeatureLevel {
        /// Whether to raise the feature level to the newest level that all metadata servers support. If some members do
        /// not respond, the request fails with `Unavailable`, and the error lists those members.
        raise: bool,
    },
    /// Returns how many replicas blocks have (leader only).
    Redundancy,
    /// Returns the expiry times of certificates (leader only).
    Certificates,
    /// Returns the space that blocks occupy (leader only).
    Space,
    /// Compares a range of a disk's blocks with the blocks that files reference (leader only).
    Check {
        /// The disk.
        disk: DiskId,
        /// The comparison starts after this block.
        after: Option<BlockId>,
        /// Adds the missing and damaged replicas to the repair queue.
        repair: bool,
    },
    /// Finds the paths of files, from the root of the file system (leader only). Each request searches only a part of
    /// all directory entries.
    Paths {
        /// The files, at most `MAX_FINDINGS`.
        inodes: Vec<InodeId>,
        /// The position at which the previous response ended.
        after: Option<NamePosition>,
    },
    /// Lists the disks that are much slower than the others (leader only).
    SlowDisks,
    /// Lists the certificate and the address of each session (leader only).
    Sessions,
    /// Revokes certificates, which also affects existing connections (leader only).
    Revoke(Revocation),
    /// Lists the revoked certificates (leader only).
    Revocations,
    /// Sets the grant of a client's certificate and ends that certificate's sessions (leader only).
    Grant {
        /// The name in the certificate.
        certificate: String,
        /// The slash-separated path of a directory, from the root of the file system. None denies all access.
        folder: Option<Vec<u8>>,
        /// The client cannot change anything.
        read_only: bool,
        /// The first and the last user ID that the client may act as.
        users: (u32, u32),
    },
    /// Lists the grants of certificates (leader only).
    Grants,
    /// Returns whether files can be written and read (leader only).
    Availability {
        /// The chunk servers that the leader should assume to be down.
        without: Vec<ChunkNodeId>,
    },
    /// Returns the program version and the disk space of the receiving server, which need not be the leader.
    Describe,
    /// Returns the information of `Describe` for all servers and clients (leader only).
    Members,
    /// Sets how much of the capacity of chunk servers or disks is used for placement (leader only). Response: `Done`,
    /// or `Invalid` with the reason why the servers or disks cannot be drained.
    SetWeight {
        /// The servers or disks.
        of: Vec<Weighed>,
        /// The weight in percent. A weight of 0 moves all data from these servers or disks to other disks.
        percent: u32,
    },
    /// Lists the chunk servers and disks whose weight is reduced (leader only).
    Weights,
    /// Permanently removes a drained chunk server from the cluster (leader only). Response: `Done`, or `Invalid` with
    /// the reason why the server is still needed.
    RemoveChunkServer {
        /// The name of the chunk server.
        name: String,
    },
    /// Adds a formatted, empty metadata server to the Raft group (leader only). The server becomes a learner, catches
    /// up, and then becomes a voter. Response: `Done`, or `Unavailable` if the server has not caught up in time. The
    /// caller should retry after `Unavailable`.
    AddMetadata {
        /// The new member. Its ID must never have been used.
        new: MetadataMember,
    },
    /// Permanently removes a metadata server from the Raft group (leader only). If that server is the leader, it first
    /// transfers the leadership and returns `NotLeader`. Response: `Done`, or `Invalid` if the remaining servers could
    /// not continue after the removal.
    RemoveMetadata {
        /// The server's node ID.
        node: MetadataNodeId,
    },
    /// Transfers the leadership (leader only).
    LeadMetadata {
        /// The member that becomes the leader.
        node: MetadataNodeId,
    },
    /// Creates a token with which machines can join the cluster (leader only).
    CreateToken {
        /// The roles for which a joining machine gets certificates.
        roles: Vec<Role>,
        /// The number of machines that may join with the token.
        uses: u32,
        /// How long the token is valid, in seconds.
        valid_s: u32,
        /// The path of the directory that joining clients can access, as in `Grant`.
        folder: Vec<u8>,
        /// As in `Grant`.
        read_only: bool,
        /// As in `Grant`.
        users: (u32, u32),
    },
    /// Lists the tokens that can still be used (leader only).
    Tokens,
    /// Removes a token, so that no more machines can join with it (leader only).
    RemoveToken {
        /// The token.
        token: TokenId,
    },
    /// Starts a backup of the metadata (leader only).
    BeginBackup {
        /// How long the cluster retains the blocks that the backup references, in seconds.
        keep_s: u64,
    },
    /// Reads a page of a backup that this leader has started.
    ReadBackup {
        /// The ID of the backup.
        backup: BackupId,
        /// The position at which the page begins. It is empty for the first page.
        from: Bytes,
    },
    /// Records that the backup file is complete (leader only).
    EndBackup {
        /// The ID of the backup.
        backup: BackupId,
    },
    /// Lists the backups whose blocks the cluster retains (leader only).
    Backups,
    /// Stops retaining blocks for a backup (leader only).
    ForgetBackup {
        /// The ID of the backup.
        backup: BackupId,
    },
    /// Sets the replication factor of the files in a directory's subtree (leader only). Existing data is converted in
    /// the background.
    SetReplicas {
        /// The path of the directory.
        folder: Vec<u8>,
        /// The replication factor. `None` means that the directory inherits the replication factor of its parent.
        replicas: Option<u8>,
    },
    /// Lists the directories that have their own replication factor (leader only).
    Replicas,
    // The following variants were added in cairn/3.
    /// Fetches a page of the access list (leader only).
    Identities {
        /// The index of the first entry.
        from: u64,
    },
    /// Records a key, so that its certificate is admitted (leader only).
    AdmitKey {
        /// The key.
        key: NamedKey,
        /// The key's certificate was signed by the joining CA.
        has_joined: bool,
    },
    /// Stops admitting unknown keys on first use (leader only). Afterwards, the cluster admits a certificate from the
    /// joining CA only if the certificate's key has been recorded.
    RequireKeyRecords,
    /// Returns the revoked servers and the policy of the access list (leader only).
    AccessStatus,
    /// Returns what the repair of missing replicas is waiting for (leader only).
    RepairOutlook,
    /// Tells the leader to stop waiting for chunk servers that are down, and to assign their partitions to other
    /// servers (leader only). The request fails with `Invalid` if a listed server is unknown or up, or if too few other
    /// servers are up.
    StartRepair {
        /// The names of the servers. An empty list means all servers that are down.
        servers: Vec<String>,
    },
    /// Lists the background workers (leader only).
    Workers,
    /// Returns the state of defragmentation (leader only).
    Defrag {
        /// If given, defragmentation is first switched on or off.
        enable: Option<bool>,
    },
    /// Creates, deletes, schedules or lists snapshots of directories (leader only).
    Snapshot(SnapshotRequest),
    /// Reports the usage of directories, or sets or lists their quotas (leader only).
    Quota(QuotaRequest),
    /// Lets a certificate set quotas and create snapshots below its granted directory (leader only). Every later change
    /// of the certificate's grant withdraws this right.
    AppointManager {
        /// The name in the certificate. It needs a writable grant that includes the user root.
        certificate: String,
    },
    /// Lists the certificates that are managers (leader only).
    Managers,
    /// Manages the access keys, buckets and certificates of S3 gateways (leader only).
    Catalog(CatalogRequest),
    /// Creates a token with which clients join as managers of a directory (leader only).
    CreateManagerToken {
        /// As in `CreateToken`.
        uses: u32,
        /// As in `CreateToken`.
        valid_s: u32,
        /// As in `CreateToken`.
        folder: Vec<u8>,
    },
    /// Lists the tokens with which clients join as managers (leader only).
    ManagerTokens,
    // The following variants were added in cairn/4.
    /// Lists the losses that clients have recently reported to this leader (leader only).
    Losses,
    /// Reports the overdue schedules, and the directories that receive snapshots (leader only).
    SnapshotHealth,
    /// Reports the same for one directory (leader only).
    DirectoryHealth {
        /// The directory.
        directory: InodeId,
    },
    /// Sets how often a directory should receive snapshots, and returns its new state (leader only).
    ExpectTransfers {
        /// The path of the directory.
        path: Vec<u8>,
        /// The longest time between two transfers, in seconds. `None` means that no transfer is expected.
        within_s: Option<u64>,
    },
    /// Lists the background workers that keep failing (leader only).
    FailingWorkers,
    /// Counts the file ranges that are not defragmented because snapshots share them (leader only).
    SharedRanges,
    /// Sets the storage class of a directory, and converts its existing files.
    SetClass {
        /// The path of the directory.
        path: Vec<u8>,
        /// The class. `None` inherits it from the parent directory.
        class: Option<StorageClass>,
    },
    /// Lists the directories that have their own storage class.
    Classes,
    /// Sets or removes the label of disks.
    LabelDisks {
        /// The disks.
        disks: Vec<DiskId>,
        /// The label.
        label: Option<DiskLabel>,
    },
    /// Asks what compression saves on the chunk servers that are up.
    Compression,
    /// Like `Check`, but computes a page of the disk's parity shards again. Wrong parity is reported as damaged.
    CheckParity {
        /// The disk.
        disk: DiskId,
        /// The page starts after this shard.
        after: Option<BlockId>,
        /// Whether to replace wrong parity.
        repair: bool,
    },
    /// Shows the load, or describes a file.
    Inspect(InspectRequest),
    // The following variants were added in cairn/5.
    /// Lists the files that clients have recently reported to this leader as mapped and shared (leader only).
    SharedMappings,
    /// Computes what a change of labels, classes or weights would do, without making it (leader only).
    Plan(plan::Change),
    /// Asks which failures the stored data tolerates (leader only).
    StoredData,
    /// Lists the background work that cannot continue (leader only).
    WaitingWork,
    /// Lists the disks of all chunk servers (leader only).
    Disks,
    /// Like `Check`, but reads a page of the disk's shards. It skips the shards that are known to be damaged.
    VerifyShards {
        /// The disk.
        disk: DiskId,
        /// The page starts after this shard.
        after: Option<BlockId>,
    },
    /// Configures, purges or describes the trash (leader only).
    Trash(TrashAdminRequest),
    // The following variants were added in cairn/6.
    /// Lists the mounts on which a loss stops users right now (leader only).
    Stops,
    /// Asks how much the metadata may still grow (leader only).
    MetadataSpace,
    /// Asks how long the oldest entries of this server have waited. Every server responds.
    Progress,
    /// Asks the same about all members. Every server responds, but the leader knows most.
    GroupProgress,
    /// Asks how much can be written, and what takes the rest of the space (leader only).
    Account,
    /// Lists the running chunk servers that may not register (leader only).
    RefusedServers,
    /// Records the new address of a chunk server that is refused because it has moved (leader only).
    ConfirmMove {
        /// The server's name.
        name: String,
        /// Its new address.
        address: SocketAddr,
    },
    /// Lists the servers that are in maintenance (leader only).
    Maintenance,
    /// Begins or extends the maintenance of servers, if they may be stopped (leader only).
    BeginMaintenance {
        /// The names of the servers.
        servers: Vec<String>,
        /// The duration from now, in seconds.
        for_s: u64,
    },
    /// Ends the maintenance of servers (leader only).
    EndMaintenance {
        /// The names of the servers.
        servers: Vec<String>,
    },
    /// Lists the clients that cannot reach a running chunk server, or that have rate limits (leader only).
    ClientConditions,
    /// Asks the running chunk servers where their disks are (leader only).
    DiskPlaces,
    /// Asks what makes entries of the trash expire early, now or soon (leader only).
    TrashRisk,
}

crate::requests! {
    AdminRequest => AdminReply in Service::Admin;
    V1 Status -> ClusterStatus: { Status(status) => *status }
    V1 Local -> LocalStatus: { Local(status) => status }
    V1 ReplaceMetadata | EvictSession -> (): { Done => () }
    V1 AllocateMetadataNode -> MetadataNodeId: { NodeId(node) => node }
    V1 Leases -> LeaseReport: { Leases(report) => *report }
    V1 Locks -> LockReport: { Locks(report) => *report }
    V2 Revoke | Grant | SetWeight | RemoveChunkServer | AddMetadata | RemoveMetadata -> (): { Done => () }
    V2 LeadMetadata | RemoveToken | EndBackup | ForgetBackup | SetReplicas -> (): { Done => () }
    V2 Abilities -> Abilities: { Abilities(abilities) => abilities }
    V2 FeatureLevel -> FeatureLevelStatus: { FeatureLevel(status) => status }
    V2 Redundancy -> Redundancy: { Redundancy(redundancy) => *redundancy }
    V2 Certificates -> Vec<CertificateStatus>: { Certificates(certificates) => certificates }
    V2 Space -> SpaceReport: { Space(report) => report }
    V2 Check -> CheckedPage: { Checked(page) => *page }
    V2 Paths -> (Vec<(InodeId, Vec<u8>)>, Option<NamePosition>): { Paths { paths, next } => (paths, next) }
    V2 SlowDisks -> Vec<SlowDisk>: { SlowDisks(disks) => disks }
    V2 Sessions -> Vec<SessionOrigin>: { Sessions(sessions) => sessions }
    V2 Revocations -> Vec<(Revocation, Timestamp)>: { Revocations(revocations) => revocations }
    V2 Grants -> Vec<GrantStatus>: { Grants(grants) => grants }
    V2 Availability -> Availability: { Availability(availability) => availability }
    V2 Describe -> (Program, Option<DataRoom>): { Described { program, room } => (program, room) }
    V2 Members -> Vec<Member>: { Members(members) => members }
    V2 Weights -> Vec<WeightStatus>: { Weights(weights) => weights }
    V2 CreateToken -> JoinToken: { Token(token) => *token }
    V2 Tokens -> Vec<TokenStatus>: { Tokens(tokens) => tokens }
    V2 BeginBackup -> BackupHead: { BackupBegun(head) => *head }
    V2 ReadBackup -> BackupPage: { BackupPage(page) => *page }
    V2 Backups -> (Vec<BackupStatus>, u64): { Backups(backups, retained) => (backups, retained) }
    V2 Replicas -> ReplicasReport: { Replicas(report) => report }
    V3 AdmitKey | RequireKeyRecords | AppointManager -> (): { Done => () }
    V3 Identities -> Identities: { Identities(page) => page }
    V3 AccessStatus -> AccessStatus: { AccessStatus(status) => status }
    V3 RepairOutlook -> RepairOutlook: { RepairOutlook(outlook) => outlook }
    V3 StartRepair -> Vec<String>: { RepairStarted(servers) => servers }
    V3 Workers -> Vec<WorkerStatus>: { Workers(workers) => workers }
    V3 Defrag -> DefragStatus: { Defrag(status) => status }
    V3 Snapshot[0: SnapshotRequest] -> SnapshotReply: { Snapshot(reply) => reply }
    V3 Quota[0: QuotaRequest] -> QuotaReply: { Quota(reply) => reply }
    V3 Catalog[0: CatalogRequest] -> CatalogReply: { Catalog(reply) => reply }
    V3 Managers -> Vec<String>: { Managers(names) => names }
    V3 CreateManagerToken -> JoinToken: { Token(token) => *token }
    V3 ManagerTokens -> Vec<TokenId>: { ManagerTokens(tokens) => tokens }
    V4 Losses -> Vec<RecordedLoss>: { Losses(losses) => losses }
    V4 SnapshotHealth -> SnapshotHealth: { SnapshotHealth(health) => health }
    V4 DirectoryHealth | ExpectTransfers -> DirectoryHealth: { DirectoryHealth(health) => *health }
    V4 FailingWorkers -> Vec<FailingWorker>: { FailingWorkers(workers) => workers }
    V4 SharedRanges -> u64: { SharedRanges(count) => count }
    V4 SetClass | LabelDisks -> (): { Done => () }
    V4 Inspect[0: InspectRequest] -> InspectReply: { Inspect(reply) => reply }
    V4 Classes -> ClassReport: { Classes(report) => report }
    V4 Compression -> Compression: { Compression(compression) => compression }
    V4 CheckParity -> CheckedPage: { Checked(page) => *page }
    V5 SharedMappings -> Vec<SharedMapping>: { SharedMappings(files) => files }
    V5 Plan -> plan::Outcome: { Plan(outcome) => outcome }
    V5 Disks -> Vec<plan::ListedDisk>: { Disks(disks) => disks }
    V5 StoredData -> StoredData: { StoredData(stored) => stored }
    V5 WaitingWork -> Vec<WaitingWork>: { WaitingWork(work) => work }
    V5 VerifyShards -> CheckedPage: { Checked(page) => *page }
    V5 Trash[0: TrashAdminRequest] -> TrashAdminReply: { Trash(reply) => reply }
    V6 MetadataSpace -> MetadataSpace: { MetadataSpace(space) => space }
    V6 Account -> SpaceAccount: { Account(account) => *account }
    V6 Stops -> Vec<StoppedMount>: { Stops(mounts) => mounts }
    V6 Progress -> Progress: { Progress(progress) => progress }
    V6 GroupProgress -> Vec<MemberProgress>: { GroupProgress(members) => members }
    V6 RefusedServers -> Vec<RefusedServer>: { RefusedServers(servers) => servers }
    V6 ConfirmMove -> (): { Done => () }
    V6 Maintenance -> Vec<Maintenance>: { Maintenance(servers) => servers }
    V6 BeginMaintenance -> Vec<String>: { Objections(reasons) => reasons }
    V6 EndMaintenance -> (): { Done => () }
    V6 ClientConditions -> Vec<(SessionId, ClientCondition)>: { ClientConditions(clients) => clients }
    V6 DiskPlaces -> Vec<plan::DiskPlace>: { DiskPlaces(places) => places }
    V6 TrashRisk -> TrashRisk: { TrashRisk(risk) => *risk }
}

crate::requests! {
    TrashAdminRequest => TrashAdminReply within AdminRequest::Trash => AdminReply;
    V5 Set | Exclude | Purge -> (): { Done => () }
    V5 Exclusions -> Vec<(InodeId, Option<Vec<u8>>)>: { Exclusions(page) => page }
    V5 Summary -> TrashSummary: { Summary(summary) => summary }
    V6 Older -> (u64, u64, Option<TrashKey>): { Older { entries, bytes, next } => (entries, bytes, next) }
    V6 Browse -> (): { Done => () }
    V6 Browsable -> bool: { Browsable(is_on) => is_on }
}

crate::requests! {
    SnapshotRequest => SnapshotReply within AdminRequest::Snapshot => AdminReply;
    V3 Delete | Rename | SetSchedule -> (): { Done => () }
    V3 Create -> SnapshotStatus: { Created(snapshot) => snapshot }
    V3 List -> (SnapshotDirectory, Vec<SnapshotStatus>): { Snapshots(directory, snapshots) => (directory, snapshots) }
    V3 Directories -> Vec<SnapshotDirectory>: { Directories(page) => page }
    V3 Summary -> SnapshotSummary: { Summary(summary) => summary }
    V4 Holds -> super::holds::HoldReply: { Holds(reply) => reply }
    V5 Watch -> SnapshotStatus: { Created(status) => status }
}

crate::requests! {
    QuotaRequest => QuotaReply within AdminRequest::Quota => AdminReply;
    V3 Set -> (): { Done => () }
    V3 Usage -> (DirectoryUsage, bool): { Usage { usage, is_counting } => (usage, is_counting) }
    V3 Subdirectories | List -> (Vec<DirectoryUsage>, Option<u64>): {
        Page { directories, next } => (directories, next)
    }
    V3 Summary -> QuotaSummary: { Summary(summary) => summary }
    V6 Owners -> OwnerPage: { Owners(page) => page }
}

crate::requests! {
    CatalogRequest => CatalogReply within AdminRequest::Catalog => AdminReply;
    V3 CreateKey | RemoveKey | AddBucket | RemoveBucket | AppointGateway -> (): { Done => () }
    V3 Keys -> Vec<KeyStatus>: { Keys(page) => page }
    V3 Buckets -> Vec<(Bucket, Option<Vec<u8>>)>: { Buckets(page) => page }
    V3 CreateToken -> JoinToken: { Token(token) => *token }
    V3 Summary -> CatalogSummary: { Summary(summary) => summary }
    V4 CreateKeyWith | SetAnonymous | SetExpiry -> (): { Done => () }
    V4 KeyCreations -> Vec<(String, BucketCreation)>: { KeyCreations(keys) => keys }
    V4 Settings -> Vec<(String, BucketSettings)>: { Settings(page) => page }
}

/// A position in the sequence of all directory entries of the file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamePosition {
    /// The directory that contains the entry.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
}

/// The capabilities of a metadata server's program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abilities {
    /// The responding server.
    pub node: MetadataNodeId,
    /// The newest feature level that the server supports.
    pub feature_level: u32,
    /// The version of the program, for display.
    pub program: String,
}

/// The feature level of a cluster, and the members that block an upgrade to the newest level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureLevelStatus {
    /// The current level.
    pub level: u32,
    /// The newest level that the leader supports.
    pub newest: u32,
    /// The members that do not support the leader's newest feature level. Each item is the member's name and the newest
    /// level that the member supports. The level is `None` if the member does not respond.
    pub older: Vec<(String, Option<u32>)>,
}

/// The response to an [`AdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminReply {
    /// The state of the cluster.
    Status(Box<ClusterStatus>),
    /// The state of one server.
    Local(LocalStatus),
    /// A new node ID.
    NodeId(MetadataNodeId),
    /// The request succeeded and has no result.
    Done,
    /// A report of leases.
    Leases(Box<LeaseReport>),
    /// A report of file locks.
    Locks(Box<LockReport>),
    // The following variants were added in cairn/2.
    /// The capabilities of the server.
    Abilities(Abilities),
    /// The current feature level.
    FeatureLevel(FeatureLevelStatus),
    /// The replica counts of blocks.
    Redundancy(Box<Redundancy>),
    /// The certificates of the servers, and the certificates of clients and administrators that expire soon.
    Certificates(Vec<CertificateStatus>),
    /// The space that blocks occupy.
    Space(SpaceReport),
    /// The result of checking a range of a disk's blocks.
    Checked(Box<CheckedPage>),
    /// Paths of files.
    Paths {
        /// The slash-separated paths that were found. A file may have several paths.
        paths: Vec<(InodeId, Vec<u8>)>,
        /// The position at which the next request should continue, or None if the search is complete.
        next: Option<NamePosition>,
    },
    /// The slow disks, slowest first.
    SlowDisks(Vec<SlowDisk>),
    /// The sessions, ordered by ID.
    Sessions(Vec<SessionOrigin>),
    /// The revocations, each with the time at which it was made.
    Revocations(Vec<(Revocation, Timestamp)>),
    /// The grants, ordered by certificate name.
    Grants(Vec<GrantStatus>),
    /// The availability of the partitions.
    Availability(Availability),
    /// The description of the responding server.
    Described {
        /// The server's program version.
        program: Program,
        /// The disk space for the server's data directory, or `None` if the server cannot determine the space.
        room: Option<DataRoom>,
    },
    /// All servers and clients.
    Members(Vec<Member>),
    /// The reduced weights of chunk servers and disks.
    Weights(Vec<WeightStatus>),
    /// The new token.
    Token(Box<JoinToken>),
    /// All tokens that can still be used.
    Tokens(Vec<TokenStatus>),
    /// The header of the new backup.
    BackupBegun(Box<BackupHead>),
    /// A page of a backup.
    BackupPage(Box<BackupPage>),
    /// The backups, oldest first, and the number of blocks that are retained only because a backup references them.
    Backups(Vec<BackupStatus>, u64),
    /// The directories that have their own replication factor.
    Replicas(ReplicasReport),
    // The following variants were added in cairn/3.
    /// A page of the access list.
    Identities(Identities),
    /// The policy of the access list, and the revoked servers.
    AccessStatus(AccessStatus),
    /// What the repair of missing replicas is waiting for.
    RepairOutlook(RepairOutlook),
    /// The names of the chunk servers whose partitions are now being reassigned.
    RepairStarted(Vec<String>),
    /// The leader's background workers.
    Workers(Vec<WorkerStatus>),
    /// The state of defragmentation.
    Defrag(DefragStatus),
    /// The response to a request about snapshots.
    Snapshot(SnapshotReply),
    /// The response to a request about usage and quotas.
    Quota(QuotaReply),
    /// The names in the certificates of the managers.
    Managers(Vec<String>),
    /// The response to a request about S3 gateways.
    Catalog(CatalogReply),
    /// The tokens with which clients join as managers.
    ManagerTokens(Vec<TokenId>),
    // The following variants were added in cairn/4.
    /// The recent losses, newest first.
    Losses(Vec<RecordedLoss>),
    /// The state of the schedules, and of the directories that receive snapshots.
    SnapshotHealth(SnapshotHealth),
    /// The same for one directory.
    DirectoryHealth(Box<DirectoryHealth>),
    /// The workers that keep failing.
    FailingWorkers(Vec<FailingWorker>),
    /// The number of ranges that snapshots share, at most `MAX_COUNTED`.
    SharedRanges(u64),
    /// The directories that have their own storage class.
    Classes(ClassReport),
    /// What compression saves.
    Compression(Compression),
    /// The load, or the description of a file.
    Inspect(InspectReply),
    // The following variants were added in cairn/5.
    /// The mapped and shared files, newest first.
    SharedMappings(Vec<SharedMapping>),
    /// What a change would do.
    Plan(plan::Outcome),
    /// The failures that the stored data tolerates.
    StoredData(StoredData),
    /// The background work that cannot continue.
    WaitingWork(Vec<WaitingWork>),
    /// The disks of all chunk servers.
    Disks(Vec<plan::ListedDisk>),
    /// The outcome of a request about the trash.
    Trash(TrashAdminReply),
    // The following variants were added in cairn/6.
    /// The mounts with stopped users.
    Stops(Vec<StoppedMount>),
    /// The space of the metadata.
    MetadataSpace(MetadataSpace),
    /// The waits of the responding server.
    Progress(Progress),
    /// The waits of all members.
    GroupProgress(Vec<MemberProgress>),
    /// The account of the space.
    Account(Box<SpaceAccount>),
    /// The servers in maintenance.
    Maintenance(Vec<Maintenance>),
    /// The reasons against a maintenance. It has begun if there are none.
    Objections(Vec<String>),
    /// The conditions that clients have reported.
    ClientConditions(Vec<(SessionId, ClientCondition)>),
    /// Where the disks are.
    DiskPlaces(Vec<plan::DiskPlace>),
    /// The chunk servers that may not register.
    RefusedServers(Vec<RefusedServer>),
    /// What endangers the trash.
    TrashRisk(Box<TrashRisk>),
}
