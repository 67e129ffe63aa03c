//! Reports the usage of directories and their quotas, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added but never renamed.

use std::fmt;

use cairn_proto::printable::{Printable, escape_invalid};
use cairn_proto::protocol::quotas::{DirectoryUsage, QuotaSummary};
use serde::Serialize;

use crate::cluster_report::text::{bytes, counted};

/// The usage and the quota of one directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UsageView {
    /// The inode number of the directory.
    pub inode: u64,
    /// The path, or null if the directory is nested too deeply.
    pub path: Option<String>,
    /// The allocated bytes of the files below the directory, before replication.
    pub used_bytes: u64,
    /// The number of inodes below the directory.
    pub used_inodes: u64,
    /// The limit on bytes, or null.
    pub limit_bytes: Option<u64>,
    /// The limit on inodes, or null.
    pub limit_inodes: Option<u64>,
    /// The used share of the fuller limit, or null if the directory has no quota.
    pub used_percent: Option<u64>,
}

impl UsageView {
    /// Converts the leader's description of a directory.
    pub fn of(DirectoryUsage { directory, path, used, quota }: &DirectoryUsage) -> Self {
        Self {
            inode: directory.0,
            path: path.as_deref().map(escape_invalid),
            used_bytes: used.bytes,
            used_inodes: used.inodes,
            limit_bytes: quota.bytes,
            limit_inodes: quota.inodes,
            used_percent: quota.is_set().then(|| quota.used_percent(*used)),
        }
    }

    /// Returns the path, or the inode number if there is no path. The result is not escaped.
    pub fn title(&self) -> String {
        self.path.clone().unwrap_or_else(|| format!("directory {}", self.inode))
    }

    /// Returns whether the usage has reached a limit.
    pub fn is_full(&self) -> bool {
        self.used_percent.is_some_and(|percent| percent >= 100)
    }
}

impl fmt::Display for UsageView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", Printable(&self.title()), bytes(self.used_bytes))?;
        if let Some(limit) = self.limit_bytes {
            write!(f, " of {}", bytes(limit))?;
        }
        match self.limit_inodes {
            Some(limit) => write!(f, ", {} of {}", self.used_inodes, counted(limit, "inode"))?,
            None => write!(f, ", {}", counted(self.used_inodes, "inode"))?,
        }
        match self.used_percent {
            Some(_) if self.is_full() => write!(f, " (full)"),
            Some(percent) => write!(f, " ({percent}% used)"),
            None => Ok(()),
        }
    }
}

/// The totals over all quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct QuotasView {
    /// The number of directories with a quota.
    pub count: u64,
    /// The number of quotas that are nearly full, including the full ones.
    pub nearly_full: u64,
    /// The number of quotas that have reached a limit.
    pub full: u64,
    /// The fullest of the quotas that are nearly full or full, in descending order.
    pub fullest: Vec<UsageView>,
    /// Always false. Scripts wait for that before they trust the usage.
    pub counting: bool,
}

impl QuotasView {
    /// Converts the leader's summary.
    pub fn of(QuotaSummary { quotas, nearly_full, full, fullest }: &QuotaSummary) -> Self {
        let fullest = fullest.iter().map(UsageView::of).collect();
        Self { count: *quotas, nearly_full: *nearly_full, full: *full, fullest, counting: false }
    }
}

/// Writes nothing for a cluster that does not use quotas.
impl fmt::Display for QuotasView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return Ok(());
        }
        write!(f, "quotas    {}", self.count)?;
        for (count, state) in [(self.full, "full"), (self.nearly_full.saturating_sub(self.full), "nearly full")] {
            if count > 0 {
                write!(f, ", {count} {state}")?;
            }
        }
        writeln!(f)?;
        self.fullest.iter().try_for_each(|directory| writeln!(f, "          {directory}"))
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::quotas::{Quota, Usage};

    use super::*;

    fn usage(path: Option<&str>, bytes: Option<u64>, inodes: Option<u64>) -> DirectoryUsage {
        let (path, used) = (path.map(Vec::from), Usage { bytes: 2048, inodes: 9 });
        DirectoryUsage { directory: InodeId(17), path, used, quota: Quota { bytes, inodes } }
    }

    #[test]
    fn a_directory_is_printed_with_the_limits_that_it_has() {
        let text = |usage| UsageView::of(&usage).to_string();
        assert_eq!(text(usage(Some("/a\nb"), None, None)), "/a\\nb: 2.0 KiB, 9 inodes");
        assert_eq!(text(usage(Some("/a"), Some(4096), None)), "/a: 2.0 KiB of 4.0 KiB, 9 inodes (50% used)");
        assert_eq!(text(usage(None, None, Some(9))), "directory 17: 2.0 KiB, 9 of 9 inodes (full)");
    }

    #[test]
    fn quotas_are_reported_only_if_they_are_used() {
        let text = |summary| QuotasView::of(&summary).to_string();
        assert_eq!(text(QuotaSummary::default()), "");
        let fullest = vec![usage(Some("/a"), None, Some(10))];
        let used = QuotaSummary { quotas: 5, nearly_full: 3, full: 1, fullest };
        assert_eq!(
            text(used),
            "quotas    5, 1 full, 2 nearly full\n          /a: 2.0 KiB, 9 of 10 inodes (90% used)\n"
        );
    }
}
