//! The usage of directories, and the space that their quotas leave, as applications see them.

use cairn_proto::protocol::metadata::Statfs;
use cairn_proto::protocol::quotas::TightestLimits;

/// The number of free inodes outside a quota. The file system has no limit of its own, but the statfs(2) of a 32-bit
/// program fails unless the total is below 2^32.
const FREE_INODES: u64 = 1 << 31;

/// The result of statfs(2) for one inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The byte limit of the tightest quota, or the capacity of the cluster.
    pub total_bytes: u64,
    /// The part of the total that is not used.
    pub free_bytes: u64,
    /// The part of the free bytes for which the cluster has room.
    pub available_bytes: u64,
    /// The inode limit of the tightest quota, or a very large number.
    pub total_inodes: u64,
    /// The number of inodes that can still be created.
    pub free_inodes: u64,
}

impl Space {
    /// Returns the space of the cluster as it appears within these limits.
    pub(super) fn within(cluster: Statfs, TightestLimits { bytes, inodes }: TightestLimits) -> Self {
        let free_bytes = bytes.map_or(cluster.free_bytes, |bytes| bytes.free());
        Self {
            total_bytes: bytes.map_or(cluster.total_bytes, |bytes| bytes.limit),
            free_bytes,
            available_bytes: free_bytes.min(cluster.free_bytes),
            total_inodes: inodes.map_or(cluster.inodes.saturating_add(FREE_INODES), |inodes| inodes.limit),
            free_inodes: inodes.map_or(FREE_INODES, |inodes| inodes.free()),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::quotas::Limit;

    use super::*;

    #[test]
    fn a_quota_replaces_the_totals_but_promises_no_more_than_the_cluster_has() {
        let cluster = Statfs { total_bytes: 1000, free_bytes: 300, inodes: 7 };
        let shown = |limit: Option<Limit>| {
            let space = Space::within(cluster, TightestLimits { bytes: limit, inodes: limit });
            [space.total_bytes, space.free_bytes, space.available_bytes, space.total_inodes, space.free_inodes]
        };
        assert_eq!(shown(None), [1000, 300, 300, FREE_INODES + 7, FREE_INODES]);
        assert_eq!(shown(Some(Limit { limit: 100, used: 40 })), [100, 60, 60, 100, 60]);
        assert_eq!(shown(Some(Limit { limit: 100, used: 140 })), [100, 0, 0, 100, 0]);
        assert_eq!(shown(Some(Limit { limit: 5000, used: 40 })), [5000, 4960, 300, 5000, 4960]);
    }
}
