//! The `Admin` service, which `cairnctl` uses. Any metadata server accepts these requests. If a request needs the
//! leader, other servers redirect the caller with `NotLeader`.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use super::cluster_status::*;
use super::folder_replicas::ReplicasReport;
pub use super::lease_report::{HeldLease, InodeLeaseStatus, LeaseReport, LeasesOf, SessionLeaseStatus};
use crate::block::BlockId;
use crate::clock::Timestamp;
use crate::ids::{BackupId, ChunkNodeId, DiskId, InodeId, MetadataNodeId, SessionId, TokenId};
use crate::name::Name;
use crate::pools::DiskLabel;
use crate::protocol::access::{GrantStatus, SessionOrigin};
use crate::protocol::access_list::{Identities, NamedKey};
use crate::protocol::account::SpaceAccount;
use crate::protocol::availability::Availability;
use crate::protocol::backups::{BackupHead, BackupPage, BackupStatus};
use crate::protocol::block_report::CheckedPage;
use crate::protocol::catalog::{
    Bucket, BucketCreation, BucketSettings, CatalogReply, CatalogRequest, CatalogSummary, KeyStatus,
};
use crate::protocol::classes::{ClassReport, StoredData};
use crate::protocol::client_condition::ClientCondition;
use crate::protocol::defrag::DefragStatus;
use crate::protocol::inspection::{InspectReply, InspectRequest};
use crate::protocol::join_token::JoinToken;
use crate::protocol::joining::TokenStatus;
pub use crate::protocol::locks::LockReport;
use crate::protocol::maintenance::Maintenance;
use crate::protocol::plan;
use crate::protocol::programs::{DataRoom, Program};
use crate::protocol::progress::{MemberProgress, Progress};
use crate::protocol::quotas::{DirectoryUsage, OwnerPage, QuotaReply, QuotaRequest, QuotaSummary};
use crate::protocol::redundancy::Redundancy;
use crate::protocol::refused_servers::RefusedServer;
use crate::protocol::revocation::Revocation;
use crate::protocol::slow_disks::SlowDisk;
use crate::protocol::snapshot_health::DirectoryHealth;
use crate::protocol::snapshots::{SnapshotDirectory, SnapshotReply, SnapshotRequest, SnapshotStatus, SnapshotSummary};
use crate::protocol::status_report::Details;
use crate::protocol::trash::{TrashAdminReply, TrashAdminRequest, TrashKey, TrashSummary};
use crate::protocol::weights::{Weighed, WeightStatus};
use crate::protocol::workers::WorkerStatus;
use crate::protocol::{Role, Service};
use crate::storage_class::StorageClass;

/// A request from an administrator. The response is an [`AdminReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Returns the state of the whole cluster (leader only).
    Status,
    /// Returns the status with its details (leader only).
    Report {
        /// A detail that takes longer than this is reported as missing.
        part_timeout_ms: u32,
    },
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
    /// Returns how many replicas blocks have (leader only).
    Redundancy,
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
    /// Reports whether the schedule of a directory, or a transfer into it, is overdue (leader only).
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
    /// Computes what a change of labels, classes or weights would do, without making it (leader only).
    Plan(plan::Change),
    /// Asks which failures the stored data tolerates (leader only).
    StoredData,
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
    /// Allows a known chunk server that waits with an empty data directory to format it (leader only).
    ConfirmWipe {
        /// The server's name.
        name: String,
    },
    /// Ends the suspension of access after a restore or a recovery without the missing access lists. Only the leader's
    /// own certificate may send this, because that of an administrator may have been revoked.
    EndSuspension,
}

crate::requests! {
    AdminRequest => AdminReply in Service::Admin;
    Status -> ClusterStatus: { Status(status) => *status }
    Report -> (ClusterStatus, Details): { Report(status, details) => (*status, *details) }
    Local -> LocalStatus: { Local(status) => status }
    ReplaceMetadata | EvictSession -> (): { Done => () }
    AllocateMetadataNode -> MetadataNodeId: { NodeId(node) => node }
    Leases -> LeaseReport: { Leases(report) => *report }
    Locks -> LockReport: { Locks(report) => *report }
    Revoke | Grant | SetWeight | RemoveChunkServer | AddMetadata | RemoveMetadata -> (): { Done => () }
    LeadMetadata | RemoveToken | EndBackup | ForgetBackup | SetReplicas -> (): { Done => () }
    Redundancy -> Redundancy: { Redundancy(redundancy) => *redundancy }
    Check -> CheckedPage: { Checked(page) => *page }
    Paths -> (Vec<(InodeId, Vec<u8>)>, Option<NamePosition>): { Paths { paths, next } => (paths, next) }
    SlowDisks -> Vec<SlowDisk>: { SlowDisks(disks) => disks }
    Sessions -> Vec<SessionOrigin>: { Sessions(sessions) => sessions }
    Revocations -> Vec<(Revocation, Timestamp)>: { Revocations(revocations) => revocations }
    Grants -> Vec<GrantStatus>: { Grants(grants) => grants }
    Availability -> Availability: { Availability(availability) => availability }
    Describe -> (Program, Option<DataRoom>): { Described { program, room } => (program, room) }
    Weights -> Vec<WeightStatus>: { Weights(weights) => weights }
    CreateToken -> JoinToken: { Token(token) => *token }
    Tokens -> Vec<TokenStatus>: { Tokens(tokens) => tokens }
    BeginBackup -> BackupHead: { BackupBegun(head) => *head }
    ReadBackup -> BackupPage: { BackupPage(page) => *page }
    Backups -> (Vec<BackupStatus>, u64): { Backups(backups, retained) => (backups, retained) }
    Replicas -> ReplicasReport: { Replicas(report) => report }
    AdmitKey | RequireKeyRecords | AppointManager -> (): { Done => () }
    Identities -> Identities: { Identities(page) => page }
    StartRepair -> Vec<String>: { RepairStarted(servers) => servers }
    Workers -> Vec<WorkerStatus>: { Workers(workers) => workers }
    Defrag -> DefragStatus: { Defrag(status) => status }
    Snapshot -> SnapshotReply: { Snapshot(reply) => reply }
    Quota -> QuotaReply: { Quota(reply) => reply }
    Catalog -> CatalogReply: { Catalog(reply) => reply }
    Managers -> Vec<String>: { Managers(names) => names }
    CreateManagerToken -> JoinToken: { Token(token) => *token }
    ManagerTokens -> Vec<TokenId>: { ManagerTokens(tokens) => tokens }
    DirectoryHealth | ExpectTransfers -> DirectoryHealth: { DirectoryHealth(health) => *health }
    SharedRanges -> u64: { SharedRanges(count) => count }
    SetClass | LabelDisks -> (): { Done => () }
    Inspect -> InspectReply: { Inspect(reply) => reply }
    Classes -> ClassReport: { Classes(report) => report }
    CheckParity -> CheckedPage: { Checked(page) => *page }
    Plan -> plan::Outcome: { Plan(outcome) => outcome }
    Disks -> Vec<plan::ListedDisk>: { Disks(disks) => disks }
    StoredData -> StoredData: { StoredData(stored) => stored }
    VerifyShards -> CheckedPage: { Checked(page) => *page }
    Trash -> TrashAdminReply: { Trash(reply) => reply }
    Account -> SpaceAccount: { Account(account) => *account }
    Progress -> Progress: { Progress(progress) => progress }
    GroupProgress -> Vec<MemberProgress>: { GroupProgress(members) => members }
    RefusedServers -> Vec<RefusedServer>: { RefusedServers(servers) => servers }
    ConfirmMove | ConfirmWipe -> (): { Done => () }
    Maintenance -> Vec<Maintenance>: { Maintenance(servers) => servers }
    BeginMaintenance -> Vec<String>: { Objections(reasons) => reasons }
    EndMaintenance | EndSuspension -> (): { Done => () }
    ClientConditions -> Vec<(SessionId, ClientCondition)>: { ClientConditions(clients) => clients }
    DiskPlaces -> Vec<plan::DiskPlace>: { DiskPlaces(places) => places }
}

crate::requests! {
    TrashAdminRequest => TrashAdminReply within AdminRequest::Trash => AdminReply;
    Set | Exclude | Purge -> (): { Done => () }
    Exclusions -> Vec<(InodeId, Option<Vec<u8>>)>: { Exclusions(page) => page }
    Summary -> TrashSummary: { Summary(summary) => summary }
    Older -> (u64, u64, Option<TrashKey>): { Older { entries, bytes, next } => (entries, bytes, next) }
    Browse -> (): { Done => () }
    Browsable -> bool: { Browsable(is_on) => is_on }
}

crate::requests! {
    SnapshotRequest => SnapshotReply within AdminRequest::Snapshot => AdminReply;
    Delete | Rename | SetSchedule -> (): { Done => () }
    Create -> SnapshotStatus: { Created(snapshot) => snapshot }
    List -> (SnapshotDirectory, Vec<SnapshotStatus>): { Snapshots(directory, snapshots) => (directory, snapshots) }
    Directories -> Vec<SnapshotDirectory>: { Directories(page) => page }
    Summary -> SnapshotSummary: { Summary(summary) => summary }
    Holds -> super::holds::HoldReply: { Holds(reply) => reply }
    Watch -> SnapshotStatus: { Created(status) => status }
}

crate::requests! {
    QuotaRequest => QuotaReply within AdminRequest::Quota => AdminReply;
    Set -> (): { Done => () }
    Usage -> DirectoryUsage: { Usage(usage) => usage }
    Subdirectories | List -> (Vec<DirectoryUsage>, Option<u64>): {
        Page { directories, next } => (directories, next)
    }
    Summary -> QuotaSummary: { Summary(summary) => summary }
    Owners -> OwnerPage: { Owners(page) => page }
}

crate::requests! {
    CatalogRequest => CatalogReply within AdminRequest::Catalog => AdminReply;
    CreateKey | RemoveKey | AddBucket | RemoveBucket | AppointGateway -> (): { Done => () }
    Keys -> Vec<KeyStatus>: { Keys(page) => page }
    Buckets -> Vec<(Bucket, Option<Vec<u8>>)>: { Buckets(page) => page }
    CreateToken -> JoinToken: { Token(token) => *token }
    Summary -> CatalogSummary: { Summary(summary) => summary }
    SetAnonymous | SetExpiry -> (): { Done => () }
    KeyCreations -> Vec<(String, BucketCreation)>: { KeyCreations(keys) => keys }
    Settings -> Vec<(String, BucketSettings)>: { Settings(page) => page }
}

/// A position in the sequence of all directory entries of the file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamePosition {
    /// The directory that contains the entry.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
}

/// The response to an [`AdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminReply {
    /// The state of the cluster.
    Status(Box<ClusterStatus>),
    /// The state of the cluster, and its details.
    Report(Box<ClusterStatus>, Box<Details>),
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
    /// The replica counts of blocks.
    Redundancy(Box<Redundancy>),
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
    /// A page of the access list.
    Identities(Identities),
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
    /// The state of the snapshots of one directory.
    DirectoryHealth(Box<DirectoryHealth>),
    /// The number of ranges that snapshots share, at most `MAX_COUNTED`.
    SharedRanges(u64),
    /// The directories that have their own storage class.
    Classes(ClassReport),
    /// The load, or the description of a file.
    Inspect(InspectReply),
    /// What a change would do.
    Plan(plan::Outcome),
    /// The failures that the stored data tolerates.
    StoredData(StoredData),
    /// The disks of all chunk servers.
    Disks(Vec<plan::ListedDisk>),
    /// The outcome of a request about the trash.
    Trash(TrashAdminReply),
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
}
