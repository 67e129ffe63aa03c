//! Tracks the inodes whose leases were recalled recently. A recent recall indicates that another client is also using
//! the inode, so the client avoids the kernel's pages, which could show zeros beside that client's changes of the size.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

/// The time for which a recall counts as recent.
const RECENT: Duration = Duration::from_secs(3);
/// Expired entries are not removed until the table has at least this many entries.
const PRUNE_AT: usize = 1024;

/// The time of each inode's last recall, on the lease clock.
#[derive(Debug, Default)]
pub(crate) struct RecentRecalls {
    at: Mutex<HashMap<InodeId, Duration>>,
    /// The number of entries that the last sweep kept. The next sweep waits for twice as many entries, so that the
    /// cost of a recall does not grow with the number of recent recalls.
    kept: AtomicUsize,
}

impl RecentRecalls {
    /// Records a recall.
    pub(crate) fn note(&self, inode: InodeId, now: Duration) {
        let mut at = self.at.lock();
        if at.len() >= PRUNE_AT.max(2 * self.kept.load(Ordering::Relaxed)) {
            at.retain(|_, recalled| now.saturating_sub(*recalled) < RECENT);
            self.kept.store(at.len(), Ordering::Relaxed);
        }
        at.insert(inode, now);
    }

    /// Returns whether the inode was recalled within the last three seconds.
    pub(crate) fn contains(&self, inode: InodeId, now: Duration) -> bool {
        self.at.lock().get(&inode).is_some_and(|recalled| now.saturating_sub(*recalled) < RECENT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_recent_recalls_cause_few_sweeps() {
        let recalls = RecentRecalls::default();
        let mut sweeps: Vec<usize> = Vec::new();
        for inode in 0..8 * PRUNE_AT as u64 {
            recalls.note(InodeId(inode), Duration::ZERO);
            sweeps.push(recalls.kept.load(Ordering::Relaxed));
        }
        sweeps.dedup();
        assert_eq!(sweeps, [0, PRUNE_AT, 2 * PRUNE_AT, 4 * PRUNE_AT]);
    }

    #[test]
    fn a_recall_counts_for_a_while_and_is_not_remembered_for_ever() {
        let recalls = RecentRecalls::default();
        let second = Duration::from_secs;
        recalls.note(InodeId(1), second(10));
        assert!(recalls.contains(InodeId(1), second(12)) && !recalls.contains(InodeId(2), second(12)));
        assert!(!recalls.contains(InodeId(1), second(13)));
        (0..2 * PRUNE_AT as u64).for_each(|inode| recalls.note(InodeId(inode), second(20 + inode / 100)));
        assert!(recalls.at.lock().len() <= PRUNE_AT + 300);
    }
}
