//! Detects inodes whose leases move back and forth between clients. An inode is contended when its leases were recalled
//! several times within a short window. The leader then grants no lease on the inode until a whole window has passed
//! without conflicting accesses. The module keeps one entry in memory for each inode that was recalled within the
//! window.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};

use super::rules::LeaseRules;

/// Expired entries are removed only when there are at least this many entries.
const SWEEP_MIN: usize = 1024;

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
    contended_until: Option<Duration>,
    last_change: Option<(SessionId, Duration)>,
    last_change_in_turn: Option<(SessionId, Duration)>,
    last_query: Option<(SessionId, Duration)>,
}

/// The ways in which a session uses an inode.
#[derive(Clone, Copy, Debug)]
pub(super) enum Access {
    Query,
    Change,
    /// A change by a streaming writer (a client that writes continuously and is willing to wait for its turn). Two such
    /// changes do not conflict, because their senders can take turns.
    ChangeInTurn,
}

impl Contention {
    /// Records that leases on the inode are being recalled.
    pub(super) fn recalled(&mut self, inode: InodeId, now: Duration, rules: &LeaseRules) {
        if self.inodes.len() >= SWEEP_MIN.max(self.swept * 2) {
            self.sweep(now, rules);
        }
        let heat = self.inodes.entry(inode).or_default();
        heat.recalls.retain(|at| now.saturating_sub(*at) < rules.hot_window);
        heat.recalls.push(now);
        if heat.recalls.len() >= rules.hot_recalls {
            heat.recalls.clear();
            heat.contended_until = Some(now + rules.hot_window);
        }
    }

    /// Records that a session reads or changes the inode. If the inode is contended and the access conflicts with a
    /// recent access by another session, the inode stays contended for longer.
    pub(super) fn access(
        &mut self,
        inode: InodeId,
        session: SessionId,
        access: Access,
        now: Duration,
        rules: &LeaseRules,
    ) {
        let Some(heat) = self.inodes.get_mut(&inode) else { return };
        if heat.contended_until.is_none_or(|until| now >= until) {
            return;
        }
        let other = |seen: Option<(SessionId, Duration)>| {
            seen.is_some_and(|(who, at)| who != session && now.saturating_sub(at) < rules.hot_window)
        };
        let (changed, changed_in_turn, queried) =
            (other(heat.last_change), other(heat.last_change_in_turn), other(heat.last_query));
        let (conflicts, seen) = match access {
            Access::Query => (changed || changed_in_turn, &mut heat.last_query),
            Access::Change => (changed || changed_in_turn || queried, &mut heat.last_change),
            Access::ChangeInTurn => (changed || queried, &mut heat.last_change_in_turn),
        };
        *seen = Some((session, now));
        if conflicts {
            heat.contended_until = Some(now + rules.hot_window);
        }
    }

    pub(super) fn is_contended(&self, inode: InodeId, now: Duration) -> bool {
        self.inodes.get(&inode).and_then(|heat| heat.contended_until).is_some_and(|until| now < until)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.inodes.len()
    }

    fn sweep(&mut self, now: Duration, rules: &LeaseRules) {
        self.inodes.retain(|_, heat| {
            heat.contended_until.is_some_and(|until| now < until)
                || heat.recalls.last().is_some_and(|at| now.saturating_sub(*at) < rules.hot_window)
        });
        self.swept = self.inodes.len();
    }
}
