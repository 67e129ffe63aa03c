//! Service `Metadata`: what a mount asks of the metadata group. Every read is linearizable; every
//! change is stamped with a session slot and happens exactly once.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use super::attributes::{Attributes, NodeKind};
pub use super::lease_grant::{ChangeEffects, Covered, LeaseGrant};
pub use super::mutation::{
    AllocateMode, AttributeChanges, LoggedOperation, Mutation, MutationResult, NewNode, OpenMode, RenameMode, TakenFor,
    TimeChange, XattrMode,
};
pub use super::xattr_presence::XattrPresence;
use crate::block::BlockId;
use crate::clock::Timestamp;
use crate::extent::Extent;
use crate::ids::{
    CommitSequence, DataVersion, DiskId, InodeId, LeaseGeneration, PoolId, SessionEpoch, SessionId, SlotId, TableEpoch,
};
use crate::name::Name;
use crate::partition_table::{PartitionTable, WholeTable};
use crate::protocol::access::KnownGrant;
use crate::protocol::locks::{HeldLock, LockRequest, LockWait};
use crate::protocol::programs::Program;
use crate::protocol::write_reserve::{ReserveReport, ReserveShare};
use crate::protocol::{FsError, Versioned, WireVersion};

/// A request of a mount. Answered by [`MetadataReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataRequest {
    /// Begins a session. Answer: `Session`.
    OpenSession {
        /// Host and mount point, for people.
        client: String,
    },
    /// Renews a session and its leases. Answer: `KeptAlive`.
    KeepAlive {
        /// The session.
        session: SessionId,
        /// Its epoch.
        epoch: SessionEpoch,
        /// Generation of the shared leases that the mount holds. The leader's own generation in it
        /// says: what earlier ones granted is dropped, and leases of open files are reclaimed.
        leases: LeaseGeneration,
        /// Its part of the write reserve.
        reserve: ReserveReport,
    },
    /// Ends a session; its open files are released. Answer: `Done`.
    CloseSession {
        /// The session.
        session: SessionId,
        /// Its epoch.
        epoch: SessionEpoch,
    },
    /// A change. Answer: `Mutated` or `NotCovered`.
    Mutate {
        /// Who, and which slot.
        stamp: Stamp,
        /// What.
        mutation: Mutation,
        /// Inodes whose cached state the mount has put aside until the answer comes: its own leases
        /// on them need no recall.
        covered: Vec<Covered>,
        /// What the mount's kernel takes names of the change for. If one is another directory by now, or is gone
        /// and something is to be renamed to it, nothing is changed: `Stale`.
        taken_for: Vec<TakenFor>,
    },
    /// A linearizable read. Answer: `Answered`.
    Query {
        /// Who asks.
        session: SessionId,
        /// What.
        query: Query,
        /// Ask for shared leases on what the answer tells about.
        lease: bool,
    },
    /// Asks for shared leases on files that the mount has open, after a change of the generation.
    /// Answer: `Reclaimed`.
    Reclaim {
        /// The session.
        session: SessionId,
        /// The files, at most `MAX_LEASES_PER_MESSAGE`.
        inodes: Vec<InodeId>,
    },
    /// Gives shared leases back that the mount does not need any more. Answer: `Done`. Ignored if the
    /// session has another generation, or was answered a `number` at least as large under this one: a
    /// copy that comes late must not take a lease that was granted since.
    ReturnLeases {
        /// The session.
        session: SessionId,
        /// The generation of the leases.
        generation: LeaseGeneration,
        /// Ascends with every return of a session, from 1; a repeated attempt repeats it.
        number: u64,
        /// At most `MAX_LEASES_PER_MESSAGE`.
        inodes: Vec<InodeId>,
    },
    /// Waits for something that the mount must do. Answer: `Events` (maybe empty after `wait_ms`).
    PollEvents {
        /// The session.
        session: SessionId,
        /// Longest wait, in milliseconds.
        wait_ms: u32,
    },
    /// The mount has done what a recall asked for: it answers nothing about the inode from memory
    /// any more, and (exclusive) everything was flushed and given up. Answer: `Done`.
    RecallDone {
        /// The session.
        session: SessionId,
        /// The event's ticket.
        ticket: u64,
        /// A program on the mount has the file open, registered or not. The leader remembers it and asks
        /// again when the last name goes (`SessionEvent::Recall::last_name`): a mount that says yes then
        /// counts as registered for reading once more, and releases that when it has closed the file.
        open: bool,
    },
    /// The partition table, unless the mount has it. Answer: `Table`.
    PartitionTable {
        /// The epoch that the mount has.
        known: TableEpoch,
    },
    /// A replica gave wrong bytes, or none where it should have them: work for repair.
    /// Answer: `Done`.
    ReportDamage {
        /// Blocks and the disks that failed to give them.
        damaged: Vec<(BlockId, DiskId)>,
    },
    /// Waits until nothing is in the way of a lock that was refused; it is then asked for again. Those who
    /// wait go in the order of their coming. Volatile: a new leader learns of a wait when it is told again.
    /// Answer: `LockWait`, after `wait_ms` at the latest.
    AwaitLock {
        /// The session.
        session: SessionId,
        /// Names the wait: 1 or more, never used twice by a session. Repeated while the wait goes on.
        ticket: u64,
        /// What is waited for.
        lock: LockRequest,
        /// Longest wait, in milliseconds.
        wait_ms: u32,
    },
    /// A wait is given up. Answer: `Done`.
    LeaveLockQueue {
        /// The session.
        session: SessionId,
        /// The wait.
        ticket: u64,
    },
    // From here on: cairn/2.
    /// Blocks that the mount has put and will not commit: nobody may ever refer to them. Answer: `Done`.
    Discard {
        /// The session.
        session: SessionId,
        /// The blocks, at most `MAX_DELETES`.
        blocks: Vec<BlockId>,
    },
    /// File data that a recall waits for has moved since the mount last said so. Answer: `Done`.
    StillSending {
        /// The session.
        session: SessionId,
    },
    /// How long a packet to each metadata server and its answer take, as the mount has measured it now and then.
    /// Answer: `Done`.
    Distances {
        /// The session.
        session: SessionId,
        /// Questions and changes of the mount since it last said so.
        asked: u32,
        /// To the leader, in microseconds.
        leader_us: u32,
        /// To others; none if the leader is near.
        others_us: Vec<(SocketAddr, u32)>,
    },
    /// A `Mutate` that says for whom, as the audit log wants to know.
    MutateFor {
        /// The user.
        user: u32,
        /// As in `Mutate`.
        stamp: Stamp,
        /// As in `Mutate`.
        mutation: Mutation,
        /// As in `Mutate`.
        covered: Vec<Covered>,
        /// As in `Mutate`.
        taken_for: Vec<TakenFor>,
    },
    /// What the mount's certificate opens. Answer: `Rights`.
    Rights {
        /// The session.
        session: SessionId,
    },
    /// The program that the mount runs, for administrators. Answer: `Done`.
    Describe {
        /// The session.
        session: SessionId,
        /// Its program.
        program: Program,
    },
    /// As `PartitionTable`, with the rows of folder pools. Answer: `WholeTable`, or `Table(None)`.
    WholeTable {
        /// The epoch that the sender has.
        known: TableEpoch,
    },
    /// To which pool new blocks of a file belong. It is advice: blocks of another pool are converted. Answer: `Pool`.
    PoolOf {
        /// Who asks.
        session: SessionId,
        /// The file, then directories above it: the first that the cluster knows the place of decides.
        inodes: Vec<InodeId>,
    },
    // From here on: cairn/3.
    /// The whole grant of the client's certificate. Answer: `Grant`.
    Grant {
        /// The session.
        session: SessionId,
    },
}

/// Who changes something, and the slot that makes the change happen exactly once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The session.
    pub session: SessionId,
    /// Its fencing epoch.
    pub epoch: SessionEpoch,
    /// The slot; one change at a time.
    pub slot: SlotId,
    /// 1 for the slot's first change, then one more for each. A retry repeats the number.
    pub sequence: u64,
}

/// A read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The inode of a name. Answer: `Attributes`.
    Lookup {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
    },
    /// Attributes of an inode. Answer: `Attributes`.
    Attributes {
        /// The inode.
        inode: InodeId,
    },
    /// Target of a symlink. Answer: `Bytes`.
    ReadLink {
        /// The symlink.
        inode: InodeId,
    },
    /// Entries of a directory behind a cookie. Every entry that stays is seen exactly once while
    /// others come and go. Answer: `Entries`.
    ReadDirectory {
        /// The directory.
        inode: InodeId,
        /// 0, or the cookie of the last entry seen.
        after: u64,
        /// Entries with a larger cookie are not shown (newer than the opendir); u64::MAX shows all.
        up_to: u64,
        /// Most entries to answer, 1 to 4096.
        limit: u32,
        /// Answer attributes, too.
        attributes: bool,
    },
    /// The extents that touch `[from, to)`, whole, ascending, from the first one on. Answer: `Extents`.
    Extents {
        /// The file.
        inode: InodeId,
        /// First offset.
        from: u64,
        /// End, exclusive.
        to: u64,
    },
    /// Value of an extended attribute. Answer: `Bytes`; `NoAttribute`.
    Xattr {
        /// The inode.
        inode: InodeId,
        /// Full name.
        name: Bytes,
    },
    /// Names of all extended attributes. Answer: `Names`.
    Xattrs {
        /// The inode.
        inode: InodeId,
    },
    /// Space and inodes. Answer: `Statfs`.
    Statfs,
    /// The parent of a directory (for `..` and NFS-style handles). Answer: `Attributes`.
    Parent {
        /// The directory.
        inode: InodeId,
    },
    /// A lock that is in the way of one that a session could ask for: the one with the lowest start.
    /// Answer: `Lock`.
    LockInTheWay {
        /// The session; its own locks of the same owner are not in the way.
        session: SessionId,
        /// What it could ask for.
        lock: LockRequest,
    },
    /// Files that a session is registered for as a reader, by number. It may not know: while it does not answer, it
    /// becomes a reader of every file whose last name goes. Answer: `Inodes`.
    KeptForReaders {
        /// The session.
        session: SessionId,
        /// Those behind this one.
        after: InodeId,
        /// At most so many.
        limit: u32,
    },
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DirectoryEntry {
    /// Its name.
    pub name: Name,
    /// Its inode.
    pub inode: InodeId,
    /// The inode's kind.
    pub kind: NodeKind,
    /// Position of the entry, at least 3 and below 2^63: never changes while the entry stays. `.`
    /// and `..` are not answered; 1 and 2 are theirs.
    pub cookie: u64,
    /// Attributes if asked for.
    pub attributes: Option<Attributes>,
}

/// Space and inodes of the file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statfs {
    /// Capacity in bytes, replicas counted once.
    pub total_bytes: u64,
    /// Free bytes, replicas counted once.
    pub free_bytes: u64,
    /// Inodes in use.
    pub inodes: u64,
}

impl Query {
    /// The inode that it is about.
    pub fn inode(&self) -> Option<InodeId> {
        match self {
            Self::Lookup { parent, .. } => Some(*parent),
            Self::Attributes { inode }
            | Self::ReadLink { inode }
            | Self::ReadDirectory { inode, .. }
            | Self::Extents { inode, .. }
            | Self::Xattr { inode, .. }
            | Self::Xattrs { inode }
            | Self::Parent { inode } => Some(*inode),
            Self::LockInTheWay { lock, .. } => Some(lock.inode),
            Self::Statfs | Self::KeptForReaders { .. } => None,
        }
    }
}

/// Answer of a read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryResult {
    /// Attributes.
    Attributes(Attributes),
    /// Raw bytes.
    Bytes(Bytes),
    /// Entries of a directory.
    Entries {
        /// The entries, in the order of their cookies.
        entries: Vec<DirectoryEntry>,
        /// No entry is behind these.
        end: bool,
        /// The largest cookie that the directory has given out.
        last_cookie: u64,
    },
    /// Extents.
    Extents {
        /// Ascending; gaps are holes.
        extents: Vec<Extent>,
        /// Every extent below this offset was answered; u64::MAX when all were.
        complete_to: u64,
        /// The file's length.
        size: u64,
        /// The version that the extents are of.
        data_version: DataVersion,
    },
    /// Names of extended attributes.
    Names(Vec<Bytes>),
    /// Space.
    Statfs(Statfs),
    /// A lock that somebody holds, if there is one.
    Lock(Option<HeldLock>),
    /// Inodes.
    Inodes(Vec<InodeId>),
}

/// Something that a mount must do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEvent {
    /// Give up the leases on an inode, then answer `RecallDone`: another mount waits for it.
    Recall {
        /// The inode.
        inode: InodeId,
        /// To be given back.
        ticket: u64,
        /// The exclusive lease, too: flush first, then `GiveUpExclusive`, then answer.
        exclusive: bool,
        /// The inode's last name goes: answer whether a program has it open.
        last_name: bool,
    },
}

/// Answer to a [`MetadataRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataReply {
    /// A new session.
    Session {
        /// Its id.
        session: SessionId,
        /// Its epoch.
        epoch: SessionEpoch,
        /// Slots that it has.
        slots: u16,
        /// It ends when silent for so long, in milliseconds.
        timeout_ms: u32,
        /// Addresses of all metadata servers.
        servers: Vec<SocketAddr>,
    },
    /// The session goes on.
    KeptAlive {
        /// The time of day, as most metadata servers have it.
        time: Timestamp,
        /// The newest partition table.
        table: TableEpoch,
        /// Addresses of all metadata servers.
        servers: Vec<SocketAddr>,
        /// Generation of shared leases that this leader grants to the session. If the mount has another,
        /// it drops every shared lease, and the keep-alive has renewed nothing.
        leases: LeaseGeneration,
        /// Shared leases are valid so long after the keep-alive was *sent*, in milliseconds.
        shared_lease_ms: u32,
        /// Exclusive ones: the mount acts on them no longer than this after it was sent.
        exclusive_lease_ms: u32,
        /// The mount's part of the write reserve from now on; None: what it has stays.
        reserve: Option<ReserveShare>,
    },
    /// Result of a change.
    Mutated {
        /// Result of the change.
        result: Result<MutationResult, FsError>,
        /// What else it did, as far as caches are concerned.
        effects: ChangeEffects,
    },
    /// Nothing was changed by this attempt: it would touch files that the session holds exclusively, or may
    /// by then, and has not covered. The same change, with the same stamp, is to be sent again with these.
    NotCovered {
        /// The files.
        inodes: Vec<InodeId>,
    },
    /// Answer of a read.
    Answered {
        /// The answer.
        answer: Result<QueryResult, FsError>,
        /// State that it shows: everything up to this commit.
        sequence: CommitSequence,
        /// Shared leases that the session holds now on what the answer tells about; None if it asked
        /// for none, or gets none.
        grant: Option<LeaseGrant>,
    },
    /// Shared leases on open files.
    Reclaimed {
        /// Files that the session has a lease on now, with their attributes.
        held: Vec<Attributes>,
        /// State that the attributes show.
        sequence: CommitSequence,
        /// The generation of these leases.
        generation: LeaseGeneration,
    },
    /// Things to do.
    Events(Vec<SessionEvent>),
    /// The table, or None if the mount has the newest.
    Table(Option<PartitionTable>),
    /// Nothing to tell.
    Done,
    /// What has become of waiting for a lock.
    LockWait(LockWait),
    // From here on: cairn/2.
    /// What the certificate opens.
    Rights {
        /// Nothing can be changed.
        read_only: bool,
    },
    /// A newer partition table.
    WholeTable(Box<WholeTable>),
    /// The pool of a file.
    Pool(PoolId),
    // From here on: cairn/3.
    /// The grant of the certificate.
    Grant(KnownGrant),
}

impl MetadataRequest {
    /// The same as a `Mutate`, and for whom it is.
    pub fn without_user(self) -> (Self, Option<u32>) {
        match self {
            Self::MutateFor { user, stamp, mutation, covered, taken_for } => {
                (Self::Mutate { stamp, mutation, covered, taken_for }, Some(user))
            }
            other => (other, None),
        }
    }

    /// The session that it is of, if it is of one.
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
            | Self::RecallDone { session, .. }
            | Self::Discard { session, .. }
            | Self::Distances { session, .. }
            | Self::Rights { session }
            | Self::Grant { session }
            | Self::PoolOf { session, .. }
            | Self::Describe { session, .. }
            | Self::StillSending { session } => Some(*session),
            Self::Mutate { stamp, .. } | Self::MutateFor { stamp, .. } => Some(stamp.session),
            Self::OpenSession { .. }
            | Self::PartitionTable { .. }
            | Self::WholeTable { .. }
            | Self::ReportDamage { .. } => None,
        }
    }
}

impl Versioned for MetadataRequest {
    fn wire_version(&self) -> WireVersion {
        match self {
            Self::Mutate { mutation, .. } => mutation.wire_version(),
            Self::Discard { .. }
            | Self::StillSending { .. }
            | Self::Distances { .. }
            | Self::MutateFor { .. }
            | Self::Rights { .. }
            | Self::WholeTable { .. }
            | Self::PoolOf { .. }
            | Self::Describe { .. } => WireVersion::V2,
            Self::Grant { .. } => WireVersion::V3,
            _ => WireVersion::V1,
        }
    }
}
