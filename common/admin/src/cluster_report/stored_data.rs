//! Reports how many failures the stored data tolerates, as text and as JSON. The JSON field names are a stable
//! interface: fields may be added but never renamed.

use std::fmt;

use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::classes::{StoredData, StoredPool};
use serde::Serialize;

use crate::cluster_report::text::counted;

/// The failures that all data of files, snapshots and metadata backups tolerates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StoredDataView {
    /// How many more chunk servers may fail, or null if that is not known at the moment.
    pub tolerated_servers: Option<u8>,
    /// The same for failure domains.
    pub tolerated_domains: Option<u8>,
    /// At least this many blocks that only metadata backups use cannot be read.
    pub lost_backup_blocks: u64,
    /// The pools that have blocks or belong to a class.
    #[serde(skip)]
    pub pools: Vec<StoredPool>,
    #[serde(skip)]
    default: u8,
}

/// Returns the lowest numbers of servers and of failure domains, or `None` if any of the figures is unknown.
pub fn least_tolerated(all: impl IntoIterator<Item = Option<(u8, u8)>>) -> Option<(u8, u8)> {
    all.into_iter().reduce(|one, other| Some((one?.0.min(other?.0), one?.1.min(other?.1))))?
}

impl StoredDataView {
    /// Summarizes the pools. `default` is the replication factor of the default pool.
    pub fn of(data: &StoredData, default: u8) -> Self {
        let pools = Vec::from_iter(data.pools.iter().filter(|stored| stored.has_blocks || stored.has_class).cloned());
        // The empty pool of a class counts too, because a write or a conversion may use it at any moment.
        let all = pools.iter().map(|stored| stored.tolerated);
        let (tolerated_servers, tolerated_domains) = least_tolerated(all).filter(|_| data.have_reported).unzip();
        Self { tolerated_servers, tolerated_domains, lost_backup_blocks: data.lost_backup_blocks, pools, default }
    }

    /// Returns how many more chunk servers are needed to store every shard.
    pub fn missing_servers(&self) -> u32 {
        self.pools
            .iter()
            .filter(|stored| stored.has_blocks)
            .map(|stored| stored.missing_servers)
            .max()
            .map_or(0, u32::from)
    }

    /// Returns whether blocks have one replica although no directory asks for that.
    pub(super) fn retains_one_replica(&self) -> bool {
        self.pools.iter().any(|stored| !stored.has_class && stored.pool.copies(self.default) == 1)
    }

    /// Describes a pool that its label confines to few failure domains, as a clause.
    pub fn confinement(&self, stored: &StoredPool) -> Option<String> {
        let (tolerated, possible) = stored.confined_domains?;
        Some(format!(
            "{} tolerates the loss of {} instead of {possible}, because too few domains have such disks",
            self.title(stored),
            counted(tolerated.into(), "failure domain")
        ))
    }

    /// Names the data of a pool.
    pub(super) fn title(&self, StoredPool { pool, .. }: &StoredPool) -> String {
        let form =
            pool.code().map_or_else(|| counted(pool.copies(self.default).into(), "replica"), |code| code.to_string());
        match pool.label() {
            None => format!("data stored as {form} on the disks without a label"),
            label => format!("data stored as {form} on the disks labelled {}", DiskLabel::word(label)),
        }
    }
}

/// A phrase such as "2 chunk servers, or 1 failure domain".
impl fmt::Display for StoredDataView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tolerated_servers.zip(self.tolerated_domains) {
            Some((servers, domains)) => {
                write!(
                    f,
                    "{}, or {}",
                    counted(servers.into(), "chunk server"),
                    counted(domains.into(), "failure domain")
                )
            }
            None if self.pools.iter().any(|stored| stored.tolerated.is_none()) => {
                write!(f, "unknown while so many blocks await repair; ask `cairnctl node may-stop`")
            }
            None => write!(f, "unknown until the chunk servers have reported"),
        }
    }
}
