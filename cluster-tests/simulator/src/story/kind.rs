//! The list of stories, how a seed selects one, and the machines that each needs.

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::layout::Layout;

/// A story.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Story {
    /// Only the random faults occur.
    Plain,
    /// One chunk server after another gets an empty disk, as soon as no block lacks a replica.
    ReplacedDisks,
    /// A disk fails while in use, or is missing at the next start.
    MissingDisk,
    /// A chunk server stays off permanently while leaders change. Then another one fails.
    LostServer,
    /// Two machines have one chunk server's identity.
    ClonedServer,
    /// A metadata server loses its disks and is formatted with its original command. Then it is replaced.
    WipedMetadata,
    /// A sync fails once, and the pages are clean afterwards.
    FailedWriteback,
    /// A server's or a client's clock is wrong by hours or years.
    WrongClocks,
    /// Servers run at a tenth of their speed for a while, the leader among them.
    SlowServers,
    /// A client, a chunk server and the leader have little bandwidth, one after another.
    ThinLinks,
    /// The same few contents are written, removed and written again, and the power of chunk servers fails.
    FewContents,
    /// The replication factor of all files changes repeatedly, and a disk is replaced.
    FolderReplicas,
    /// All files are given the class 2+1 and other classes in turn, and a disk is replaced.
    StorageClasses,
    /// Files are defragmented while programs use them, and leaders are killed.
    Defragmentation,
    /// Programs repeatedly look up the same few names, and occasionally change one.
    WatchedNames,
    /// Nothing goes wrong, so no session may end and no call may wait for long.
    Calm,
    /// Nothing goes wrong, but all programs take files from each other at the same moment.
    SwappedFiles,
    /// Files that other clients have open are removed while one leader after another is killed.
    RemovalsAtFailover,
    /// All programs write to one file in quick succession.
    StreamingWriters,
    /// A client is frozen or cut off for longer than its leases or its session last.
    SilentClient,
    /// A supervised client is killed repeatedly.
    CrashedClient,
    /// A majority of the metadata servers or of the chunk servers stops for a long time, and nothing else goes wrong.
    ServerOutage,
    /// A quota is repeatedly set, lowered and removed.
    Quotas,
    /// The disks of the metadata servers are filled and freed again. No seed selects this story.
    FullMetadataDisks,
    /// Every client repeatedly hands its session over to a successor. No seed selects this story.
    Handovers,
    /// Programs lock a file to which others write, while clients or leaders fail. No seed selects this story.
    FileLocks,
    /// Programs take over the files, names and locks of an absent client, which then returns. No seed selects this
    /// story.
    ContestedFiles,
    /// Programs remove and restore trees while the trash expires and leaders are killed.
    Trash,
    /// The disks of metadata servers hang one after another, beginning with that of the leader.
    HangingMetadata,
    /// Programs create markers, rewrite files and append to a log, while clients pause or crash.
    Jobs,
}

/// The stories that a seed can select without `--story`, besides `Jobs`. The product must survive all of them.
const DRAWN: &[Story] = &[
    Story::ReplacedDisks,
    Story::MissingDisk,
    Story::LostServer,
    Story::ClonedServer,
    Story::WipedMetadata,
    Story::FailedWriteback,
    Story::WrongClocks,
    Story::SlowServers,
    Story::ThinLinks,
    Story::FewContents,
    Story::FolderReplicas,
    Story::Defragmentation,
    Story::WatchedNames,
    Story::Calm,
    Story::SwappedFiles,
    Story::RemovalsAtFailover,
    Story::StreamingWriters,
    Story::SilentClient,
    Story::CrashedClient,
    Story::ServerOutage,
    Story::Quotas,
    Story::StorageClasses,
    Story::Trash,
    Story::HangingMetadata,
];

impl Story {
    /// Returns the story of a seed. A fifth of all seeds get `Jobs`, and half of the others get `Plain`.
    pub(crate) fn of(seed: u64) -> Self {
        let mut dice = StdRng::seed_from_u64(seed ^ 0x7a1e);
        let drawn = DRAWN.choose(&mut dice).copied().unwrap_or(Self::Plain);
        let story = if dice.random_bool(0.5) { drawn } else { Self::Plain };
        if dice.random_bool(0.2) { Self::Jobs } else { story }
    }

    /// Returns the story's name for statistics and for `--story`.
    pub(crate) fn name(self) -> String {
        // Every variant has a name.
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Decides whether the run has no random faults. Only then is there a known bound on how long programs wait.
    pub(crate) fn is_alone(self, dice: &mut StdRng) -> bool {
        match self {
            Self::Calm | Self::SwappedFiles | Self::ServerOutage => true,
            Self::SlowServers
            | Self::HangingMetadata
            | Self::ThinLinks
            | Self::StreamingWriters
            | Self::SilentClient
            | Self::CrashedClient
            | Self::Quotas => dice.random_bool(0.5),
            _ => false,
        }
    }

    /// Whether the story makes programs wait until a timeout has passed.
    pub(crate) fn has_long_waits(self) -> bool {
        matches!(self, Self::SilentClient | Self::CrashedClient | Self::ServerOutage)
    }

    /// Whether the story leaves the servers and their links alone.
    pub(crate) fn spares_servers(self) -> bool {
        !matches!(self, Self::SlowServers | Self::HangingMetadata | Self::ThinLinks | Self::ServerOutage)
    }

    /// Returns the machines that the story needs.
    pub(crate) fn layout(self, dice: &mut StdRng) -> Layout {
        let chunk = match self {
            Self::ReplacedDisks | Self::Defragmentation => dice.random_range(3..=4),
            Self::MissingDisk | Self::LostServer | Self::ClonedServer | Self::FolderReplicas | Self::StorageClasses => {
                4
            }
            _ => 3,
        };
        Layout { metadata: 3, chunk, clients: 3, has_twin: self == Self::ClonedServer }
    }
}
