//! Detects inodes whose leases move back and forth between clients. An inode is contended when its leases were recalled
//! several times within a short window. The leader then grants no lease on the inode for one window, and for twice as
//! long each time that the contention recurs. The module keeps one entry in memory for each inode that was recently
//! recalled, contended or locked locally.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};

use super::rules::LeaseRules;

/// Expired entries are removed only when there are at least this many entries.
const SWEEP_MIN: usize = 1024;
/// The longest time for which an inode is contended before the leader tries leases again.
const LONGEST: Duration = Duration::from_secs(1);
/// A contention recurs if it begins within this many windows after the previous one. Shared leases return after one
/// window, and their recalls need another.
const RECURS_WITHIN_WINDOWS: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Contention {
    inodes: BTreeMap<InodeId, Heat>,
    /// The number of entries that remained when expired entries were last removed.
    swept: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Heat {
    /// The times of the most recent recalls. The list has at most `LeaseRules::hot_recalls` elements.
    recalls: Vec<Duration>,
    /// The end and the length of the latest contention.
    latest: Option<(Duration, Duration)>,
    /// The holder of the exclusive lease, if it has begun to grant locks.
    locker: Option<SessionId>,
}

impl Heat {
    /// Returns the length of the latest contention, if one that began now would be its recurrence.
    fn recent_length(&self, now: Duration, rules: &LeaseRules) -> Option<Duration> {
        self.latest.filter(|(end, _)| now < *end + RECURS_WITHIN_WINDOWS * rules.hot_window).map(|(_, length)| length)
    }
}

impl Contention {
    /// Records that leases on the inode are being recalled.
    pub(super) fn recalled(&mut self, inode: InodeId, now: Duration, rules: &LeaseRules) {
        if self.is_contended(inode, now) {
            return;
        }
        let heat = self.heat(inode, now, rules);
        heat.recalls.retain(|at| now.saturating_sub(*at) < rules.hot_window);
        heat.recalls.push(now);
        if heat.recalls.len() >= rules.hot_recalls {
            heat.recalls.clear();
            let length = heat.recent_length(now, rules).map_or(rules.hot_window, |length| LONGEST.min(2 * length));
            heat.latest = Some((now + length, length));
        }
    }

    /// Records that a session grants the inode's locks. A sweep forgets that, and one recall too many is then counted.
    pub(super) fn set_locker(&mut self, inode: InodeId, session: SessionId, now: Duration, rules: &LeaseRules) {
        self.heat(inode, now, rules).locker = Some(session);
    }

    pub(super) fn take_locker(&mut self, inode: InodeId) -> Option<SessionId> {
        self.inodes.get_mut(&inode)?.locker.take()
    }

    pub(super) fn is_contended(&self, inode: InodeId, now: Duration) -> bool {
        self.inodes.get(&inode).and_then(|heat| heat.latest).is_some_and(|(end, _)| now < end)
    }

    /// Returns whether shared leases may be granted. They return one window after the exclusive lease, because writers
    /// need that long to request it again. Their unbuffered calls would otherwise cause the next contention before then.
    pub(super) fn allows_shared(&self, inode: InodeId, now: Duration, rules: &LeaseRules) -> bool {
        self.inodes.get(&inode).and_then(|heat| heat.latest).is_none_or(|(end, _)| now >= end + rules.hot_window)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.inodes.len()
    }

    fn heat(&mut self, inode: InodeId, now: Duration, rules: &LeaseRules) -> &mut Heat {
        if self.inodes.len() >= SWEEP_MIN.max(self.swept * 2) {
            self.sweep(now, rules);
        }
        self.inodes.entry(inode).or_default()
    }

    fn sweep(&mut self, now: Duration, rules: &LeaseRules) {
        self.inodes.retain(|_, heat| {
            heat.recent_length(now, rules).is_some()
                || heat.recalls.last().is_some_and(|at| now.saturating_sub(*at) < rules.hot_window)
        });
        self.swept = self.inodes.len();
    }
}
