//! Bugs that a simulation can have planted, to show that it would find them. Each is a decorator around
//! a seam: the product's code has no trace of them, but for the Raft log in memory, which only
//! simulations use.

use clap::ValueEnum;

use crate::story::kind::Story;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Planted {
    /// A chunk server's disk says that an fdatasync is done and does it with the next write.
    AckBeforeSync,
    /// A metadata server says that entries of its log are durable before they are.
    LogAckBeforeSync,
    /// A snapshot that a follower installs has no slots: it has forgotten which changes were made.
    SnapshotWithoutSlots,
    /// A commit of a session that was ended is carried out all the same.
    FencedFlushAccepted,
    /// The leader grants a shared lease on what a change under way has pinned.
    GrantBetweenCheckAndApply,
    /// A new leader changes things while mounts have leases of the leader before.
    NoWaitAfterFailover,
    /// The kernel believes what it was told for longer than the lease lasts.
    TtlLongerThanLease,
    /// A mount answers a recall before it has flushed.
    RecallAnsweredEarly,
    /// The leader forgets the lease of the sender of a change that it does not grant it again, without a
    /// recall (fixed in `LeaseTable::finish`).
    LeaseEndsSilently,
    /// After a failed writeback a metadata server goes on with the log that it reads from the page cache.
    LogTrustsCache,
    /// The same of a chunk server with its segments.
    DiskTrustsCache,
    /// An empty disk that replaces another one has its identity, and is believed to hold what that held.
    EmptyDiskBelieved,
    /// No metadata server is remembered by the others: one that was wiped takes part again.
    PastForgotten,
    /// Metadata servers do not compare their clocks.
    ClocksNotCompared,
    /// Chunk servers delete every replica of a condemned block, also those that were put since.
    DeleteWithoutGeneration,
    /// A chunk server says of a condemned replica that it is as new as was asked for, and does not make it so.
    CondemnedIsHeld,
    /// A commit is carried out however old the replicas are that it counts.
    CommitSkipsFloor,
    /// Space is given back before the index has durably forgotten the block.
    SpaceBeforeIndex,
    /// Copies that repair makes are as new as what writers put, so that deletes spare them.
    RepairRevives,
    /// A leader that gives its leadership away answers reads for as long as its lease would have lasted.
    HandoverKeepsLease,
    /// A mount tells of its own changes in another order than it has made them in.
    NamesBeforeCreates,
    /// A batch of changes that a mount has made by itself is carried out twice.
    BatchTwice,
    /// A mount gives inodes numbers that it has used already.
    NumbersGivenTwice,
    /// A directory is removed without a recall of the leases on it and on its parent.
    RemovedUnderHolder,
    /// Defragmentation replaces extents without checking that they still hold the bytes that it has copied.
    DefragWithoutComparison,
    /// The leader recalls no shared leases for a writer that waits for its turn.
    TurnWithoutRecalls,
}

impl Planted {
    /// Whether it is in what a mount tells of its own changes.
    pub(crate) fn is_in_log(self) -> bool {
        matches!(self, Self::NamesBeforeCreates | Self::BatchTwice | Self::NumbersGivenTwice)
    }

    /// The story that shows it.
    pub(crate) fn story(self) -> Story {
        match self {
            Self::LogTrustsCache | Self::DiskTrustsCache => Story::FailedWriteback,
            Self::EmptyDiskBelieved | Self::RepairRevives => Story::ReplacedDisks,
            Self::TurnWithoutRecalls => Story::StreamingWriters,
            Self::DefragWithoutComparison => Story::Defragmentation,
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
