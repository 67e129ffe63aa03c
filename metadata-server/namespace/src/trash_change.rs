//! The commands that configure the trash or destroy its entries. Like all commands, they are only ever appended.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::trash::{TrashKey, TrashPressure};
use serde::{Deserialize, Serialize};

/// A change of the trash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashChange {
    /// Sets the retention time, also for the existing entries.
    Set {
        /// The time in seconds. With 0, the trash is off and all entries are due.
        keep_s: u64,
    },
    /// Decides whether later removals in a subtree bypass the trash. The outcome is `NotApplicable` without the
    /// directory.
    Exclude {
        /// The top of the subtree.
        directory: InodeId,
        /// Whether to add the exclusion or to remove it.
        excluded: bool,
    },
    /// Takes one step of destroying entries and everything below them. The leader repeats it while any of them exists.
    Purge {
        /// The entries.
        entries: Vec<TrashKey>,
        /// The most entries that the step destroys. It also ends after a file that it leaves to `CollectGarbage`.
        limit: u32,
    },
    /// Takes one step of destroying the entries that are due.
    Expire {
        /// The time that decides what is due. The time of a command may be far ahead after a clock was wrong.
        now: Timestamp,
        /// As in `Purge`.
        limit: u32,
        /// If given, further entries expire for this reason until the step has released this many bytes.
        early: Option<(TrashPressure, u64)>,
    },
    /// Decides whether mounts show `.cairn-trash`.
    Browse {
        /// Whether they do.
        on: bool,
    },
    /// Lets entries expire early, out of the order of their age.
    Evict {
        /// As in `Expire`.
        now: Timestamp,
        /// The entries. Those that are gone, or that other entries depend on, are ignored.
        entries: Vec<TrashKey>,
        /// For space, a file keeps its entry and loses its data. For their number, entries merge into a gap.
        pressure: TrashPressure,
    },
}
