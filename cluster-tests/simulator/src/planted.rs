//! Bugs that can be planted in a simulation, to show that the simulation detects them. Each is a decorator around an
//! interface, so the production code contains none of them. The exception is the in-memory Raft log, which only
//! simulations use.

use clap::ValueEnum;

use crate::story::kind::Story;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Planted {
    /// A chunk server's disk acknowledges an fdatasync, but performs it only with the next write.
    AckBeforeSync,
    /// A metadata server acknowledges log entries before they are durable.
    LogAckBeforeSync,
    /// A follower installs a Raft snapshot without the slots, so it forgets which mutations were applied.
    SnapshotWithoutSlots,
    /// A commit is applied although its session has ended.
    FlushAfterSessionEnd,
    /// The leader grants a shared lease on an inode that an in-flight mutation has pinned.
    GrantBetweenCheckAndApply,
    /// A new leader applies mutations while clients still hold leases from the previous leader.
    NoWaitAfterFailover,
    /// The kernel caches names and attributes for longer than the lease lasts.
    TtlLongerThanLease,
    /// A client acknowledges a recall before it has flushed.
    RecallAnsweredEarly,
    /// If the leader does not renew the lease of a mutation's sender, it drops the lease without a recall.
    /// `LeaseTable::finish` prevents this.
    LeaseEndsSilently,
    /// After a failed writeback, a metadata server continues with the log that it reads from the page cache.
    LogTrustsCache,
    /// After a failed writeback, a chunk server continues with the segments that it reads from the page cache.
    DiskTrustsCache,
    /// An empty replacement disk takes the old disk's identity, and is assumed to hold its blocks.
    EmptyDiskBelieved,
    /// Metadata servers do not remember each other, so a wiped server rejoins under its old identity.
    PastForgotten,
    /// Metadata servers do not compare their clocks.
    ClocksNotCompared,
    /// Chunk servers delete every replica of a condemned block, also those that were put since.
    DeleteWithoutGeneration,
    /// A chunk server reports that a condemned replica has the requested generation, but does not raise it.
    CondemnedIsHeld,
    /// A commit is applied regardless of how old its replicas are.
    CommitSkipsFloor,
    /// Space is reclaimed before the block's removal from the index is durable.
    SpaceBeforeIndex,
    /// Repair gives its replicas the current generation, so deletes spare them.
    RepairRevives,
    /// A leader that transfers its leadership keeps answering reads until its lease would have expired.
    HandoverKeepsLease,
    /// A client sends its delegated mutations in the wrong order.
    NamesBeforeCreates,
    /// A batch of delegated mutations is applied twice.
    BatchTwice,
    /// A client reuses inode numbers.
    NumbersGivenTwice,
    /// A directory is removed without a recall of the leases on it and on its parent.
    RemovedUnderHolder,
    /// Defragmentation replaces extents without checking that they still hold the bytes that it has copied.
    DefragWithoutComparison,
    /// The leader recalls no shared leases for a writer that waits for its turn.
    TurnWithoutRecalls,
    /// A client serves requests although their user has lost a lock or a name.
    GateSkipped,
    /// A close takes its place in the operation log only after the names that follow it.
    CloseOutOfOrder,
    /// The truncation of `open` with O_TRUNC is stored at once.
    TruncationAtOnce,
    /// The leader lets the leases of a silent client expire before the lease timeout.
    ExpiryBeforeTimeout,
    /// A client stores its buffered appends as writes at their offsets, which conflict with the appends of others.
    AppendsAtOffsets,
}

impl Planted {
    /// Returns whether the bug is in a client's operation log.
    pub(crate) fn is_in_log(self) -> bool {
        matches!(self, Self::NamesBeforeCreates | Self::BatchTwice | Self::NumbersGivenTwice | Self::AppendsAtOffsets)
    }

    /// Returns the story that exposes the bug.
    pub(crate) fn story(self) -> Story {
        match self {
            Self::LogTrustsCache | Self::DiskTrustsCache => Story::FailedWriteback,
            Self::EmptyDiskBelieved | Self::RepairRevives => Story::ReplacedDisks,
            Self::TurnWithoutRecalls => Story::StreamingWriters,
            Self::DefragWithoutComparison => Story::Defragmentation,
            Self::FlushAfterSessionEnd => Story::SilentClient,
            Self::GateSkipped => Story::ContestedFiles,
            Self::CloseOutOfOrder | Self::TruncationAtOnce | Self::ExpiryBeforeTimeout | Self::AppendsAtOffsets => {
                Story::Jobs
            }
            Self::PastForgotten => Story::WipedMetadata,
            Self::ClocksNotCompared => Story::WrongClocks,
            Self::LeaseEndsSilently | Self::RemovedUnderHolder => Story::WatchedNames,
            Self::HandoverKeepsLease => Story::SlowServers,
            Self::DeleteWithoutGeneration | Self::CondemnedIsHeld | Self::CommitSkipsFloor | Self::SpaceBeforeIndex => {
                Story::FewContents
            }
            _ => Story::Plain,
        }
    }
}
