//! The space and the inodes that directories use, and the quotas that limit them.

use serde::{Deserialize, Serialize};

use crate::ids::InodeId;
use crate::protocol::statfs::Statfs;

/// A quota counts as nearly full once this percentage of one of its limits is used.
pub const NEARLY_FULL_PERCENT: u64 = 90;
/// The maximum number of directories in [`QuotaSummary::fullest`].
pub const MAX_FULLEST: usize = 10;

/// What lies below a directory. The directory itself and its snapshots are not included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The sum of `st_blocks` in bytes, before replication and deduplication. A file with several links counts once.
    pub bytes: u64,
    /// The number of inodes.
    pub inodes: u64,
}

impl Usage {
    /// Returns the sum, which stops at the largest numbers.
    pub fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_add(other.bytes), inodes: self.inodes.saturating_add(other.inodes) }
    }
}

/// The limits of a directory. The default value limits nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The limit on [`Usage::bytes`].
    pub bytes: Option<u64>,
    /// The limit on [`Usage::inodes`].
    pub inodes: Option<u64>,
}

impl Quota {
    /// Returns whether the quota limits anything.
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }

    /// Returns the higher of the two used shares, in percent and rounded down. A limit of zero is always full.
    pub fn used_percent(&self, used: Usage) -> u64 {
        let percent = |limit: Option<u64>, used: u64| {
            let share = (u128::from(used) * 100).checked_div(limit?.into()).unwrap_or(100);
            Some(u64::try_from(share).unwrap_or(u64::MAX))
        };
        percent(self.bytes, used.bytes).max(percent(self.inodes, used.inodes)).unwrap_or(0)
    }
}

/// One limit of a quota, and how much of it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// The limit.
    pub limit: u64,
    /// The usage, which may exceed the limit.
    pub used: u64,
}

impl Limit {
    /// Returns how much can still be used.
    pub fn free(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// The limits that leave the least room, among the quotas of a directory and its ancestors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TightestLimits {
    /// The limit on bytes, if there is one.
    pub bytes: Option<Limit>,
    /// The limit on inodes, if there is one.
    pub inodes: Option<Limit>,
}

impl TightestLimits {
    /// Returns the space of the file system as it appears within these limits.
    pub fn apply_to(&self, cluster: Statfs) -> Statfs {
        let Some(bytes) = self.bytes else { return cluster };
        Statfs { total_bytes: bytes.limit, free_bytes: bytes.free().min(cluster.free_bytes), ..cluster }
    }
}

/// The usage of an inode as a client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeUsage {
    /// What lies below the inode. It is `None` if the inode is not a directory, or if the cluster has not counted its
    /// files yet.
    pub used: Option<Usage>,
    /// The quota that is set on the inode itself.
    pub quota: Quota,
    /// The limits that apply to the inode.
    pub tightest: TightestLimits,
}

/// The usage of a directory as administrators see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryUsage {
    /// The directory.
    pub directory: InodeId,
    /// The absolute path, or `None` if the directory is nested too deeply.
    pub path: Option<Vec<u8>>,
    /// What lies below the directory.
    pub used: Usage,
    /// The quota that is set on the directory.
    pub quota: Quota,
}

/// The totals over all quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaSummary {
    /// The number of directories with a quota.
    pub quotas: u64,
    /// The number of quotas that are nearly full or full.
    pub nearly_full: u64,
    /// The number of quotas that have reached a limit.
    pub full: u64,
    /// The fullest of the quotas that are nearly full or full, in descending order.
    pub fullest: Vec<DirectoryUsage>,
}

/// Which of an inode's two owners a count goes by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnerKind {
    /// The user.
    User,
    /// The group.
    Group,
}

/// What a range of the cluster's inodes adds to the usage of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerPage {
    /// The IDs of the owners, each with its usage in this range.
    pub owners: Vec<(u32, Usage)>,
    /// The number of inodes in the range, including those outside the directory.
    pub examined: u64,
    /// The number of inodes in the cluster.
    pub all: u64,
    /// The position of the next page, or `None` after the last page.
    pub next: Option<u64>,
}

/// A request from an administrator about usage and quotas (leader only).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaRequest {
    /// Replaces the quota of a directory. A quota without limits removes it.
    Set {
        /// The path of the directory.
        path: Vec<u8>,
        /// The quota.
        quota: Quota,
    },
    /// Returns the usage of the directory with this path.
    Usage(Vec<u8>),
    /// Returns a page of the subdirectories of a directory.
    Subdirectories {
        /// The directory.
        directory: InodeId,
        /// 0, or the position from the previous page.
        after: u64,
    },
    /// Returns a page of the directories that have a quota.
    List {
        /// 0, or the position from the previous page.
        after: u64,
    },
    /// Returns the totals. Metadata servers may also send this request.
    Summary,
    /// Counts a page of the cluster's inodes by owner. The leader keeps nothing between two pages.
    Owners {
        /// The directory whose usage is divided.
        directory: InodeId,
        /// Whether users or groups are counted.
        by: OwnerKind,
        /// 0, or the position from the previous page.
        after: u64,
    },
}

/// The response to a [`QuotaRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaReply {
    /// The request succeeded and has no result.
    Done,
    /// The usage of one directory.
    Usage(DirectoryUsage),
    /// A page of directories, which may be empty even if more pages follow.
    Page {
        /// The directories.
        directories: Vec<DirectoryUsage>,
        /// The position of the next page, or `None` after the last page.
        next: Option<u64>,
    },
    /// The totals.
    Summary(QuotaSummary),
    /// A page of a count by owner.
    Owners(OwnerPage),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fuller_limit_decides_how_full_a_quota_is() {
        let percent = |bytes, inodes| Quota { bytes, inodes }.used_percent(Usage { bytes: 899, inodes: u64::MAX });
        assert_eq!(percent(None, None), 0);
        assert_eq!(percent(Some(1000), None), 89);
        assert_eq!(percent(Some(1000), Some(u64::MAX)), 100);
        assert_eq!(percent(Some(0), None), 100);
        assert_eq!(percent(None, Some(1)), u64::MAX);
    }
}
