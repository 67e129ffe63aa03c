//! The load that applications put on their clients, for `cairnctl top`. Clients measure it only while the leader asks
//! them to, which it does only while a viewer is watching.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, SessionId};

/// The interval between the reports of a client.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The most entries in a report.
pub const MAX_ENTRIES: usize = 129;
/// The longest name of a process, in bytes. Linux has at most 15.
pub const MAX_PROCESS_NAME: usize = 64;

/// The totals of some calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The number of calls.
    pub operations: u64,
    /// The bytes that they have read.
    pub read_bytes: u64,
    /// The bytes that they have written.
    pub written_bytes: u64,
    /// The sum of their durations, in nanoseconds.
    pub total_ns: u64,
    /// The longest duration, in nanoseconds.
    pub slowest_ns: u64,
}

impl Load {
    /// Adds further calls.
    pub fn include(&mut self, other: Self) {
        self.operations = self.operations.saturating_add(other.operations);
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(other.written_bytes);
        self.total_ns = self.total_ns.saturating_add(other.total_ns);
        self.slowest_ns = self.slowest_ns.max(other.slowest_ns);
    }

    /// Converts the totals of a period into totals per second, which are rounded up.
    #[must_use]
    pub fn per_second(self, period: Duration) -> Self {
        let rate = |total: u64| (total as f64 / period.as_secs_f64()).ceil() as u64;
        let Self { operations, read_bytes, written_bytes, total_ns, slowest_ns } = self;
        let [operations, read_bytes, written_bytes, total_ns] =
            [operations, read_bytes, written_bytes, total_ns].map(rate);
        Self { operations, read_bytes, written_bytes, total_ns, slowest_ns }
    }

    /// Returns the figure by which loads are compared.
    pub fn rank(&self, order: LoadOrder) -> u64 {
        match order {
            LoadOrder::Time => self.total_ns,
            LoadOrder::Operations => self.operations,
            LoadOrder::Bytes => self.read_bytes.saturating_add(self.written_bytes),
        }
    }
}

/// What makes one load larger than another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoadOrder {
    /// The time that applications spend in calls.
    Time,
    /// The number of calls.
    Operations,
    /// The bytes that are read and written.
    Bytes,
}

/// A process on a client's machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Process {
    /// The ID in the client's PID namespace.
    pub pid: u32,
    /// The name, or an empty text if the client cannot read it.
    pub name: String,
}

/// The origin of calls. A field is `None` if it is unknown, or if the entry combines several values.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LoadSource {
    /// The user.
    pub user: Option<u32>,
    /// The process.
    pub process: Option<Process>,
    /// The file, or the directory whose entries the calls concern.
    pub inode: Option<InodeId>,
}

/// The load of one client, user, process or file. The other fields describe the largest contribution to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadRow {
    /// The session.
    pub session: SessionId,
    /// The client's host and mount point.
    pub client: String,
    /// The origin.
    pub source: LoadSource,
    /// The path of the inode, if it has one that the viewer may see.
    pub path: Option<Vec<u8>>,
    /// The load per second.
    pub load: Load,
}

/// An inode for whose leases clients compete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContendedInode {
    /// The inode.
    pub inode: InodeId,
    /// As in [`LoadRow`].
    pub path: Option<Vec<u8>>,
    /// The number of recalls in the last second.
    pub recalls: u64,
    /// The number of clients that use the inode or have received a recall.
    pub clients: u64,
    /// Whether the leader has stopped granting leases on the inode.
    pub is_uncached: bool,
}

/// The largest loads among the clients that a viewer may see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadOverview {
    /// How long it takes until the clients can have sent their first reports, in milliseconds.
    pub ready_in_ms: u32,
    /// The load of all these clients per second.
    pub total: Load,
    /// The number of clients that have any load.
    pub busy_clients: u64,
    /// The loads by client.
    pub clients: Vec<LoadRow>,
    /// The loads by user.
    pub users: Vec<LoadRow>,
    /// The loads by process.
    pub processes: Vec<LoadRow>,
    /// The loads by file or directory.
    pub paths: Vec<LoadRow>,
    /// The inodes with the most recalls.
    pub contended: Vec<ContendedInode>,
}
