//! The `Metadata` service, through which clients access the metadata servers. Every read is linearizable. Every
//! mutation carries a session slot and a sequence number, and is applied exactly once.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

pub use super::attributes::{AccessRule, Attributes, DirectoryEntry, NodeKind};
pub use super::lease_grant::{
    ChangeEffects, Covered, LeaseGrant, LeaseRecall, RecallOptions, RecallScope, SessionEvent,
};
pub use super::mutation::{LoggedOperation, Mutation, MutationResult, NewNode, TakenFor};
pub use super::mutation_options::{
    AllocateMode, AttributeChanges, OpenMode, Placement, RenameMode, TimeChange, XattrMode,
};
pub use super::query::{Query, QueryResult};
pub use super::statfs::Statfs;
pub use super::xattr_presence::XattrPresence;
use crate::block::BlockId;
use crate::clock::Timestamp;
use crate::ids::{
    ChunkNodeId, CommitSequence, DiskId, InodeId, LeaseGeneration, PoolId, SessionEpoch, SessionId, SlotId, SnapshotId,
    TableEpoch,
};
use crate::name::Name;
use crate::protocol::access::KnownGrant;
use crate::protocol::catalog::{GatewayReply, GatewayRequest};
use crate::protocol::client_condition::ClientCondition;
use crate::protocol::holds::{HoldReply, HoldRequest};
use crate::protocol::idleness::Woken;
use crate::protocol::inspection::{InspectReply, InspectRequest};
use crate::protocol::load::{Load, LoadSource};
use crate::protocol::locks::{LockRequest, LockWait};
use crate::protocol::losses::{LossReceipt, LossReport};
use crate::protocol::management::{ManageReply, ManageRequest};
use crate::protocol::programs::Program;
use crate::protocol::quotas::InodeUsage;
use crate::protocol::restores::{RestoreReply, RestoreRequest};
use crate::protocol::resumption::{Holding, Resumed};
use crate::protocol::snapshot_changes::{ChangeCursor, ChangePage, Comparison, Location};
use crate::protocol::snapshots::VisibleSnapshot;
use crate::protocol::stops::{FileFate, Stop};
use crate::protocol::trash::{TrashReply, TrashRequest};
use crate::protocol::write_reserve::{ReserveReport, ReserveShare};
use crate::protocol::{FsError, Service};
use crate::spread::Spread;
use crate::table_changes::TableUpdate;

/// A request from a client. The response is a [`MetadataReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataRequest {
    /// Opens a session.
    OpenSession {
        /// The client's host and mount point, for display.
        client: String,
    },
    /// Renews a session and its leases.
    KeepAlive {
        /// The session.
        session: SessionId,
        /// The session's epoch.
        epoch: SessionEpoch,
        /// The generation of the client's shared leases. When the leader assigns a new generation, the client drops the
        /// leases of previous generations and requests new leases on its open files. Only then does the client send the
        /// new generation in this field.
        leases: LeaseGeneration,
        /// The client's use of the write reserve.
        reserve: ReserveReport,
    },
    /// Closes a session and releases its open files.
    CloseSession {
        /// The session.
        session: SessionId,
        /// The session's epoch.
        epoch: SessionEpoch,
    },
    /// Applies a mutation. Response: `Mutated`, `NotCovered` or `Busy`.
    Mutate {
        /// The user who asks for the mutation, for the audit log.
        user: Option<u32>,
        /// The session, slot and sequence number.
        stamp: Stamp,
        /// The mutation to apply.
        mutation: Mutation,
        /// The inodes whose cached state the client has suspended until the response arrives. The leader does not need
        /// to recall this client's leases on these inodes.
        covered: Vec<Covered>,
        /// For each name in the mutation that the client's kernel has cached as a directory, the directory that the
        /// kernel expects. If one of these names now refers to another directory, the mutation fails with `Stale` and
        /// changes nothing. It also fails with `Stale` if one of these names is the target of a rename and no longer
        /// exists. An item that names a removed or replaced file states `LoggedOperation::ALL_STORED` for it.
        taken_for: Vec<TakenFor>,
    },
    /// Performs a linearizable read.
    Query {
        /// The session.
        session: SessionId,
        /// The read to perform.
        query: Query,
        /// Requests shared leases on the inodes that the response describes.
        lease: bool,
    },
    /// Requests shared leases on the client's open files after the lease generation has changed.
    Reclaim {
        /// The session.
        session: SessionId,
        /// The files, at most `MAX_LEASES_PER_MESSAGE`.
        inodes: Vec<InodeId>,
    },
    /// Releases shared leases that the client no longer needs. The leader ignores the request if `generation` is not
    /// the session's lease generation. It also ignores the request if it has already processed an equal or larger
    /// `number` in this generation. A duplicate that arrives late therefore cannot release a lease that was granted in
    /// the meantime.
    ReturnLeases {
        /// The session.
        session: SessionId,
        /// The generation of the leases.
        generation: LeaseGeneration,
        /// A number that starts at 1 and increases with each `ReturnLeases` of the session. A retry uses the same
        /// number.
        number: u64,
        /// The inodes, at most `MAX_LEASES_PER_MESSAGE`.
        inodes: Vec<InodeId>,
    },
    /// Waits for events that the client must handle. Response: `Events`, which is empty if no event occurred within
    /// `wait_ms`.
    PollEvents {
        /// The session.
        session: SessionId,
        /// The maximum time to wait, in milliseconds.
        wait_ms: u32,
    },
    /// Acknowledges recalls and release checks. The client no longer serves a recalled inode from its cache. If the
    /// recall was for an exclusive lease, the client has also flushed all changes and released that lease.
    RecallsDone {
        /// The session.
        session: SessionId,
        /// The ticket of each event, at most `MAX_LEASES_PER_MESSAGE`, and a flag. For a release check, the flag says
        /// that the client cannot pass on its retained locks.
        ///
        /// For a recall, it says that an application on the client has the file open, even if the open is not registered
        /// with the cluster. The leader remembers this, and asks the client again when the file's last link is removed
        /// ([`LeaseRecall::last_name`]). If the file is still open at that point, the leader registers one additional
        /// read-only open for the client, so that the file stays readable. The client releases that registration after
        /// the file is closed.
        recalls: Vec<(u64, bool)>,
    },
    /// Fetches the newest partition table, or its differences from the sender's.
    Table {
        /// The epoch that the sender has. With 0, the response never consists of differences.
        known: TableEpoch,
    },
    /// Reports replicas that are corrupt or missing, so that the cluster repairs them.
    ReportDamage {
        /// The blocks, each with the disk that failed to return it.
        damaged: Vec<(BlockId, DiskId)>,
    },
    /// After a lock request was denied, waits until no other lock conflicts with the requested lock. The client then
    /// requests the lock again. Waiting clients are served in order of arrival. The queue is not persistent, so a new
    /// leader learns of a waiting client only when the client repeats this request. Response: `LockWait`, after at most
    /// `wait_ms`.
    AwaitLock {
        /// The session.
        session: SessionId,
        /// The ID of the wait, which is at least 1 and unique within the session. The client sends the same ID for as
        /// long as the wait continues.
        ticket: u64,
        /// The lock to wait for.
        lock: LockRequest,
        /// The maximum time to wait, in milliseconds.
        wait_ms: u32,
    },
    /// Cancels a wait for a lock.
    LeaveLockQueue {
        /// The session.
        session: SessionId,
        /// The ID of the wait.
        ticket: u64,
    },
    /// Reports blocks that the client has stored but will never commit. The leader treats them as candidates for
    /// garbage collection.
    Discard {
        /// The session.
        session: SessionId,
        /// The blocks, at most `MAX_DELETES`.
        blocks: Vec<BlockId>,
    },
    /// Reports the client's program version, which is shown to administrators.
    Describe {
        /// The session.
        session: SessionId,
        /// The client's program version.
        program: Program,
    },
    /// Asks which pool the new blocks of a file belong in. The result is advisory, because blocks stored in another
    /// pool are converted later.
    PoolOf {
        /// The session.
        session: SessionId,
        /// The file, followed by its ancestor directories. The leader may not know where each of these inodes is in the
        /// directory tree. It returns the pool for the first inode that it can locate.
        inodes: Vec<InodeId>,
    },
    /// Fetches the complete grant of the client's certificate.
    Grant {
        /// The session.
        session: SessionId,
    },
    /// Lists the snapshots that a client shows in the `.snapshots` directory of a directory.
    Snapshots {
        /// The session.
        session: SessionId,
        /// The directory.
        directory: InodeId,
        /// Whether to add the snapshots of the directory's ancestors that contain the directory. A client sets this
        /// flag for its root. If several snapshots have the same name, that of the nearest directory is returned.
        of_ancestors: bool,
        /// If given, only the snapshot with this name is returned.
        name: Option<Name>,
    },
    /// Performs a read in a snapshot, without a lease. Every access time in the result equals the modification time.
    /// The result is `Stale` if the snapshot has been deleted, or if the inode is not part of the snapshot within the
    /// client's grant. The directory of the snapshot is its own parent. Queries that concern no inode, and lock
    /// queries, are invalid.
    QueryAt {
        /// The session.
        session: SessionId,
        /// The snapshot.
        snapshot: SnapshotId,
        /// The read to perform.
        query: Query,
    },
    /// Returns a page of the differences between two snapshots. The grant must include the user root. The error is
    /// `Stale` as for `QueryAt`, or `Invalid` if the snapshots cannot be compared.
    SnapshotChanges {
        /// The session.
        session: SessionId,
        /// What to compare.
        comparison: Comparison,
        /// The position of the page.
        from: ChangeCursor,
    },
    /// Finds inodes in a subtree of a snapshot. The grant must include the user root. The error is `Stale` as for
    /// `QueryAt`.
    Locate {
        /// The session.
        session: SessionId,
        /// The snapshot.
        snapshot: SnapshotId,
        /// The top of the subtree.
        top: InodeId,
        /// The inodes, at most `MAX_LEASES_PER_MESSAGE`.
        inodes: Vec<InodeId>,
    },
    /// Returns the usage of an inode and the quotas that apply to it. The request recalls no lease, so the usage lacks
    /// what clients have buffered. The error is `Stale` if the leader does not know the inode.
    Usage {
        /// The session.
        session: SessionId,
        /// The inode.
        inode: InodeId,
    },
    /// Performs a request that only a manager may send.
    Manage {
        /// The session.
        session: SessionId,
        /// The request.
        request: ManageRequest,
    },
    /// Performs a request that only an S3 gateway may send.
    Gateway {
        /// The session.
        session: SessionId,
        /// The request.
        request: GatewayRequest,
    },
    /// Continues a session in the next epoch, even if the session has expired. The session keeps its exclusive leases,
    /// claims, registrations and locks, but loses its shared leases. The client must no longer use those. A repeated
    /// request receives the same epoch. Response: `Resumed`, or `SessionEnded` if the session was closed or evicted.
    ResumeSession {
        /// The session.
        session: SessionId,
        /// The session's epoch so far.
        epoch: SessionEpoch,
    },
    /// Lists what the cluster has recorded for the session, ordered by inode.
    Holdings {
        /// The session.
        session: SessionId,
        /// The last inode of the previous page.
        after: Option<InodeId>,
    },
    /// Reports acknowledged changes that the client could not store, so that administrators see them.
    ReportLosses {
        /// The session.
        session: SessionId,
        /// The losses.
        report: LossReport,
    },
    /// Places, releases or lists the holds of the client's certificate on snapshots.
    SnapshotHolds {
        /// The session.
        session: SessionId,
        /// The request.
        request: HoldRequest,
    },
    /// Prepares or completes a rollback, or a transfer into a directory.
    Restore {
        /// The session.
        session: SessionId,
        /// The request.
        request: RestoreRequest,
    },
    /// Renews a session without its leases. The client declares that its leases have run out, that it has no open
    /// file, and that it will not renew its leases except through `Wake`. It repeats the request regularly.
    Idle {
        /// The session.
        session: SessionId,
        /// The session's epoch.
        epoch: SessionEpoch,
        /// The generation of the client's shared leases.
        leases: LeaseGeneration,
        /// The next number in the sequence of [`ReserveReport::number`], which orders this request among keep-alives.
        number: u64,
        /// As in `Describe`.
        program: Program,
    },
    /// A `KeepAlive` from a client that has sent `Idle`.
    Wake {
        /// As in `KeepAlive`.
        session: SessionId,
        /// As in `KeepAlive`.
        epoch: SessionEpoch,
        /// As in `KeepAlive`.
        leases: LeaseGeneration,
        /// As in `KeepAlive`.
        reserve: ReserveReport,
    },
    /// Shows the load, or describes a file.
    Inspect {
        /// The session.
        session: SessionId,
        /// The request.
        request: InspectRequest,
    },
    /// Reports what the client's applications have done since its last report.
    ReportLoad {
        /// The session.
        session: SessionId,
        /// The loads per second, at most `MAX_ENTRIES`.
        entries: Vec<(LoadSource, Load)>,
    },
    /// Reports that the client writes a file through a shared mapping, in turn with another client's changes. The
    /// receipt has the path of the file.
    ReportSharedMapping {
        /// The session.
        session: SessionId,
        /// The file.
        inode: InodeId,
        /// As in [`LossReport`].
        top: InodeId,
    },
    /// Reads the trash, or restores the settings of a directory in it.
    Trash {
        /// The session.
        session: SessionId,
        /// The request.
        request: TrashRequest,
    },
    /// Asks what has become of files that the session has used. The response has one fate for each inode.
    FileFates {
        /// The session.
        session: SessionId,
        /// As in [`LossReport`].
        top: InodeId,
        /// At most `MAX_FATES` inodes.
        inodes: Vec<InodeId>,
    },
    /// Replaces the list of the losses that stop users on the client's mount.
    ReportStops {
        /// The session.
        session: SessionId,
        /// The number of stops.
        count: u64,
        /// The first of them, at most `MAX_REPORTED_STOPS`.
        stops: Vec<Stop>,
    },
    /// Asks whether full disks are about to have space again, because the trash yields it.
    SpaceReturns {
        /// The session.
        session: SessionId,
    },
    /// Replaces the client's list of unreachable chunk servers, and its rate limits.
    ReportCondition {
        /// The session.
        session: SessionId,
        /// The new condition.
        condition: ClientCondition,
    },
}

crate::requests! {
    MetadataRequest => MetadataReply in Service::Metadata;
    OpenSession -> (SessionId, SessionEpoch, u16, Vec<SocketAddr>): {
        Session { session, epoch, slots, servers, .. } => (session, epoch, slots, servers)
    }
    KeepAlive -> (Timestamp, TableEpoch, Vec<SocketAddr>, LeaseGeneration, (u32, u32), Option<ReserveShare>): {
        KeptAlive { time, table, servers, leases, shared_lease_ms, exclusive_lease_ms, reserve } => {
            (time, table, servers, leases, (shared_lease_ms, exclusive_lease_ms), reserve)
        }
    }
    CloseSession | ReturnLeases | RecallsDone | ReportDamage | LeaveLockQueue -> (): { Done => () }
    Mutate -> MutationAttempt: {
        Mutated { result, effects } => MutationAttempt::Settled(result, effects),
        NotCovered { inodes } => MutationAttempt::NotCovered(inodes),
        Busy => MutationAttempt::Busy,
    }
    Query -> Option<(Result<QueryResult, FsError>, CommitSequence, Option<LeaseGrant>)>: {
        Answered { answer, sequence, grant } => Some((answer, sequence, grant)),
        Busy => None,
    }
    Reclaim -> (Vec<Attributes>, CommitSequence, LeaseGeneration): {
        Reclaimed { held, sequence, generation } => (held, sequence, generation)
    }
    PollEvents -> Vec<SessionEvent>: { Events(events) => events }
    Table -> TableUpdate: { Table(update) => update }
    AwaitLock -> LockWait: { LockWait(wait) => wait }
    Discard | Describe -> (): { Done => () }
    PoolOf -> PoolId: { Pool(pool) => pool }
    Grant -> KnownGrant: { Grant(grant) => grant }
    Snapshots -> Vec<VisibleSnapshot>: { Snapshots(snapshots) => snapshots }
    QueryAt -> Result<QueryResult, FsError>: { Answered { answer, .. } => answer }
    SnapshotChanges -> Result<ChangePage, FsError>: { Changes(page) => page }
    Locate -> Result<Vec<Option<Location>>, FsError>: { Located(locations) => locations }
    Usage -> Result<InodeUsage, FsError>: { Usage(usage) => usage }
    Manage -> Result<ManageReply, FsError>: { Managed(reply) => reply }
    Gateway -> Result<GatewayReply, FsError>: { Gateway(reply) => reply }
    ResumeSession -> Resumed: { Resumed(resumed) => resumed }
    SnapshotHolds -> HoldReply: { SnapshotHolds(reply) => reply }
    Holdings -> Vec<Holding>: { Holdings(page) => page }
    Restore -> Result<RestoreReply, FsError>: { Restore(reply) => reply }
    ReportLosses -> LossReceipt: { Losses(receipt) => receipt }
    Idle -> (Option<Spread>, Vec<SocketAddr>): { Idle { accepted, servers } => (accepted, servers) }
    Inspect -> InspectReply: { Inspect(reply) => reply }
    ReportLoad -> (): { Done => () }
    Wake -> Woken: { Woken(woken) => woken }
    Trash -> Result<TrashReply, FsError>: { Trash(reply) => reply }
    ReportSharedMapping -> LossReceipt: { Losses(receipt) => receipt }
    FileFates -> Vec<FileFate>: { FileFates(fates) => fates }
    SpaceReturns -> bool: { SpaceReturns(returns) => returns }
    ReportStops -> (): { Done => () }
    ReportCondition -> Vec<ChunkNodeId>: { ServersDown(servers) => servers }
}

/// The outcome of one attempt to send a mutation. The variants are explained in [`MetadataReply`].
#[derive(Debug)]
pub enum MutationAttempt {
    /// The mutation has a result, and these effects.
    Settled(Result<MutationResult, FsError>, ChangeEffects),
    /// The client must add these files to `covered`.
    NotCovered(Vec<InodeId>),
    /// The mutation must wait for another client.
    Busy,
}

/// Identifies the sender of a mutation and the session slot that the mutation uses. The slot ensures that the mutation
/// is applied exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The session.
    pub session: SessionId,
    /// The session's epoch. A mutation with an outdated epoch changes nothing.
    pub epoch: SessionEpoch,
    /// The slot. Each slot carries one mutation at a time.
    pub slot: SlotId,
    /// The sequence number, which is 1 for the slot's first mutation and increases by one for each further mutation. A
    /// retry uses the same number.
    pub sequence: u64,
}

/// The response to a [`MetadataRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataReply {
    /// A new session.
    Session {
        /// The session ID.
        session: SessionId,
        /// The session's epoch.
        epoch: SessionEpoch,
        /// The number of slots that the session has.
        slots: u16,
        /// The session expires if the client is unresponsive for this many milliseconds.
        timeout_ms: u32,
        /// Addresses of all metadata servers.
        servers: Vec<SocketAddr>,
    },
    /// The session was renewed.
    KeptAlive {
        /// The wall-clock time according to the majority of the metadata servers.
        time: Timestamp,
        /// The epoch of the newest partition table.
        table: TableEpoch,
        /// Addresses of all metadata servers.
        servers: Vec<SocketAddr>,
        /// The generation of the shared leases that this leader grants to the session. If this value differs from the
        /// client's lease generation, the keep-alive has renewed no leases. The client then drops all its shared
        /// leases.
        leases: LeaseGeneration,
        /// How long shared leases are valid, in milliseconds from the time at which the keep-alive was *sent*.
        shared_lease_ms: u32,
        /// How long the client may use exclusive leases, in milliseconds from the time at which the keep-alive was
        /// sent.
        exclusive_lease_ms: u32,
        /// The client's new share of the write reserve. None leaves the share unchanged.
        reserve: Option<ReserveShare>,
    },
    /// The outcome of a mutation.
    Mutated {
        /// The result of the mutation.
        result: Result<MutationResult, FsError>,
        /// The effects of the mutation on the client's caches.
        effects: ChangeEffects,
    },
    /// The mutation was not applied, because it would affect files that are missing from `covered`. The sender's
    /// session holds exclusive leases on these files, or may acquire them before the mutation is applied. The client
    /// must add the files to `covered` and send the same mutation again with the same stamp.
    NotCovered {
        /// The files.
        inodes: Vec<InodeId>,
    },
    /// The outcome of a query.
    Answered {
        /// The result of the query.
        answer: Result<QueryResult, FsError>,
        /// The last commit that the result reflects.
        sequence: CommitSequence,
        /// The shared leases that the session now holds on the inodes that the result describes. None if the client
        /// requested no leases or the leader granted none.
        grant: Option<LeaseGrant>,
    },
    /// Shared leases on open files.
    Reclaimed {
        /// The attributes of the files on which the session now has a lease.
        held: Vec<Attributes>,
        /// The last commit that the attributes reflect.
        sequence: CommitSequence,
        /// The generation of these leases.
        generation: LeaseGeneration,
    },
    /// The events that the client must handle.
    Events(Vec<SessionEvent>),
    /// What the sender lacks of the newest partition table.
    Table(TableUpdate),
    /// The request succeeded and has no result.
    Done,
    /// The outcome of waiting for a lock.
    LockWait(LockWait),
    /// The pool of a file.
    Pool(PoolId),
    /// The grant of the certificate.
    Grant(KnownGrant),
    /// Snapshots in the order of their IDs. The list is empty if the directory has none or does not exist.
    Snapshots(Vec<VisibleSnapshot>),
    /// A page of the differences between two snapshots.
    Changes(Result<ChangePage, FsError>),
    /// The location of each requested inode, or `None` if the inode does not lie in the subtree.
    Located(Result<Vec<Option<Location>>, FsError>),
    /// The usage of an inode.
    Usage(Result<InodeUsage, FsError>),
    /// The outcome of a manager's request.
    Managed(Result<ManageReply, FsError>),
    /// The outcome of a gateway's request.
    Gateway(Result<GatewayReply, FsError>),
    /// The session continues.
    Resumed(Resumed),
    /// A page of what the cluster has recorded for a session. Only the last page is empty.
    Holdings(Vec<Holding>),
    /// The leader has recorded the losses.
    Losses(LossReceipt),
    /// This attempt of a `Query` or a mutation has had no effect, because it would have to wait for another client's
    /// exclusive lease. The leader keeps the request's place for a short time. The client repeats the request under the
    /// same request ID when it receives a [`SessionEvent::Wake`] with that ID, or after one attempt timeout.
    Busy,
    /// The outcome of a request about holds on snapshots.
    SnapshotHolds(HoldReply),
    /// The outcome of a request about a restore.
    Restore(Result<RestoreReply, FsError>),
    /// The session of an idle client was renewed.
    Idle {
        /// The pace of further requests if the leader treats the session as idle. If not, the client must send `Wake`.
        accepted: Option<Spread>,
        /// Addresses of all metadata servers.
        servers: Vec<SocketAddr>,
    },
    /// The session is no longer idle.
    Woken(Woken),
    /// The load, or the description of a file.
    Inspect(InspectReply),
    /// The outcome of a request about the trash.
    Trash(Result<TrashReply, FsError>),
    /// What has become of the files.
    FileFates(Vec<FileFate>),
    /// Whether space is about to return.
    SpaceReturns(bool),
    /// The reported chunk servers that are down for the leader too.
    ServersDown(Vec<ChunkNodeId>),
}

impl MetadataRequest {
    /// Returns the session that the request belongs to, if there is one.
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Self::KeepAlive { session, .. }
            | Self::CloseSession { session, .. }
            | Self::Query { session, .. }
            | Self::Reclaim { session, .. }
            | Self::ReturnLeases { session, .. }
            | Self::PollEvents { session, .. }
            | Self::AwaitLock { session, .. }
            | Self::LeaveLockQueue { session, .. }
            | Self::RecallsDone { session, .. }
            | Self::Discard { session, .. }
            | Self::Grant { session }
            | Self::Snapshots { session, .. }
            | Self::QueryAt { session, .. }
            | Self::SnapshotChanges { session, .. }
            | Self::Locate { session, .. }
            | Self::Usage { session, .. }
            | Self::Manage { session, .. }
            | Self::Gateway { session, .. }
            | Self::PoolOf { session, .. }
            | Self::Describe { session, .. }
            | Self::ResumeSession { session, .. }
            | Self::Holdings { session, .. }
            | Self::SnapshotHolds { session, .. }
            | Self::ReportLosses { session, .. }
            | Self::Restore { session, .. }
            | Self::Idle { session, .. }
            | Self::Inspect { session, .. }
            | Self::ReportLoad { session, .. }
            | Self::Trash { session, .. }
            | Self::ReportSharedMapping { session, .. }
            | Self::FileFates { session, .. }
            | Self::ReportStops { session, .. }
            | Self::SpaceReturns { session }
            | Self::ReportCondition { session, .. }
            | Self::Wake { session, .. } => Some(*session),
            Self::Mutate { stamp, .. } => Some(stamp.session),
            Self::OpenSession { .. } | Self::Table { .. } | Self::ReportDamage { .. } => None,
        }
    }
}
