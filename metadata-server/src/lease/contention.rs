//! Decides when a lease is not worth its recall, for files and directories alike. The rules count work, so that they
//! behave the same on fast and slow clusters. Time only shows that an inode has become quiet, which ends every hold-off.
//!
//! - An inode is *busy* after several changes that have recalled leases. A session then gets a shared lease only if it
//!   has made enough queries between two changes by other sessions, or if it is the inode's only user.
//! - An inode is *contended* after several wasted exclusive leases in a row. Nobody then gets the exclusive lease for a
//!   number of mutations, which doubles each time that the contention recurs.
//!
//! The module keeps one entry in memory for each inode that was recently recalled or locked locally.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};

use super::rules::LeaseRules;

/// Expired entries are removed only when there are at least this many entries.
const SWEEP_MIN: usize = 1024;
/// The number of queries between other sessions' changes from which a shared lease pays for its recall. It must exceed
/// the queries that Linux needs for one create.
pub(super) const PAYING_QUERIES: u32 = 10;
/// The leader cannot see the calls that a lease serves. A session that has made enough queries is therefore trusted for
/// some changes, and must then make them again. The number of changes doubles each time, within these limits.
pub(super) const TRUSTED_CHANGES: (u32, u32) = (2, 32);
/// The number of mutations for which an inode is contended at first, and at most.
pub(super) const CONTENDED_MUTATIONS: (u32, u32) = (64, 1024);
/// A contention ends after this many mutations of one session, if no other session has used the inode in between.
pub(super) const LONE_MUTATIONS: u32 = 32;
/// Wasted leases are forgotten after this many times `LeaseRules::quiet` without a mutation or a release.
const FORGOTTEN_AFTER: u32 = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Contention {
    inodes: BTreeMap<InodeId, Heat>,
    /// The number of entries that remained when expired entries were last removed.
    swept: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Heat {
    /// The time of the latest mutation or release.
    active: Duration,
    /// The number of mutations that have recalled other sessions' leases since the inode was last quiet.
    conflicts: u32,
    /// The sessions that have queried the inode while it was busy.
    readers: BTreeMap<SessionId, Reader>,
    /// The latest mutations, which all came from one session.
    run: Option<Run>,
    /// The number of exclusive leases in a row that were wasted.
    wasted: u32,
    /// The time at which a recalled exclusive lease last ended.
    released: Option<Duration>,
    /// The length of the latest contention, in mutations.
    length: u32,
    /// The mutations that remain of that contention.
    remaining: u32,
    /// The holder of the exclusive lease, if it has begun to grant locks.
    locker: Option<SessionId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Reader {
    /// The session's queries since the latest change by another session.
    queries: u32,
    /// The number of further changes for which it gets leases at once.
    trusted: u32,
    /// The number of changes for which it was last trusted. It shrinks while the session is absent.
    earned: u32,
}

impl Reader {
    /// Records another session's change, and returns whether the record is still of use.
    fn outlasts_change(&mut self) -> bool {
        match (self.trusted, std::mem::take(&mut self.queries)) {
            (1.., _) => self.trusted -= 1,
            (0, 0) => self.earned = self.earned.saturating_sub(1),
            (0, _) => self.earned = 0,
        }
        self.earned > 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Run {
    session: SessionId,
    /// The number of its mutations since another session's latest query.
    alone: u32,
}

impl Heat {
    fn is_quiet(&self, now: Duration, rules: &LeaseRules) -> bool {
        now >= self.active + rules.quiet
    }

    fn is_forgotten(&self, now: Duration, rules: &LeaseRules) -> bool {
        now >= self.active + FORGOTTEN_AFTER * rules.quiet
    }

    fn is_busy(&self, now: Duration, rules: &LeaseRules) -> bool {
        self.conflicts >= rules.hot_recalls && !self.is_quiet(now, rules)
    }

    fn run_of(&self, session: SessionId) -> Option<Run> {
        self.run.filter(|run| run.session == session)
    }

    /// Records activity, after ending what the pause before it has ended.
    fn touch(&mut self, now: Duration, rules: &LeaseRules) {
        if self.is_forgotten(now, rules) {
            (self.wasted, self.length) = (0, 0);
        }
        if self.is_quiet(now, rules) {
            self.end_hold_offs();
        }
        self.active = self.active.max(now);
    }

    fn end_hold_offs(&mut self) {
        (self.conflicts, self.remaining) = (0, 0);
        self.readers.clear();
    }
}

impl Contention {
    /// Records a mutation, which either changes the inode or only depends on it, as a lock request does.
    pub(super) fn mutated(&mut self, inode: InodeId, by: SessionId, changes: bool, now: Duration, rules: &LeaseRules) {
        let Some(heat) = self.inodes.get_mut(&inode) else { return };
        heat.touch(now, rules);
        let run = Run { session: by, alone: heat.run_of(by).map_or(1, |run| run.alone.saturating_add(1)) };
        heat.run = Some(run);
        heat.remaining = if run.alone >= LONE_MUTATIONS { 0 } else { heat.remaining.saturating_sub(1) };
        if changes {
            heat.readers.retain(|session, reader| *session == by || reader.outlasts_change());
        }
    }

    /// Records that a mutation recalls leases of other sessions.
    pub(super) fn recalled(&mut self, inode: InodeId, now: Duration, rules: &LeaseRules) {
        if let Some(heat) = self.heat(inode, now, rules) {
            heat.conflicts = heat.conflicts.saturating_add(1);
        }
    }

    /// Records that a session's query asks for a shared lease.
    pub(super) fn queried(&mut self, inode: InodeId, session: SessionId, now: Duration, rules: &LeaseRules) {
        let Some(heat) = self.inodes.get_mut(&inode).filter(|heat| heat.is_busy(now, rules)) else { return };
        if let Some(run) = heat.run.as_mut().filter(|run| run.session != session) {
            run.alone = 0;
        }
        let reader = heat.readers.entry(session).or_default();
        reader.queries = reader.queries.saturating_add(1);
        if reader.queries == PAYING_QUERIES {
            reader.earned = (2 * reader.earned).clamp(TRUSTED_CHANGES.0, TRUSTED_CHANGES.1);
            reader.trusted = reader.earned;
        }
    }

    /// Records the end of a recalled exclusive lease. One that has paid for its recall ends every hold-off.
    pub(super) fn lease_ended(&mut self, inode: InodeId, is_wasted: bool, now: Duration, rules: &LeaseRules) {
        let Some(heat) = self.heat(inode, now, rules) else { return };
        heat.released = Some(now);
        if !is_wasted {
            (heat.wasted, heat.length) = (0, 0);
            return heat.end_hold_offs();
        }
        heat.wasted += 1;
        if heat.wasted >= rules.hot_recalls {
            heat.length = (2 * heat.length).clamp(CONTENDED_MUTATIONS.0, CONTENDED_MUTATIONS.1);
            (heat.wasted, heat.remaining, heat.run) = (0, heat.length, None);
            heat.conflicts = heat.conflicts.max(rules.hot_recalls);
        }
    }

    /// Returns the time at which a recalled exclusive lease last ended. The current one is younger than that.
    pub(super) fn last_release(&self, inode: InodeId) -> Option<Duration> {
        self.inodes.get(&inode)?.released
    }

    /// Records that a session grants the inode's locks. A sweep forgets that, and one wasted turn too many is then counted.
    pub(super) fn set_locker(&mut self, inode: InodeId, session: SessionId, now: Duration, rules: &LeaseRules) {
        if let Some(heat) = self.heat(inode, now, rules) {
            heat.locker = Some(session);
        }
    }

    pub(super) fn take_locker(&mut self, inode: InodeId) -> Option<SessionId> {
        self.inodes.get_mut(&inode)?.locker.take()
    }

    /// Returns whether any lease on the inode may be refused. A contended inode is also busy.
    pub(super) fn is_busy(&self, inode: InodeId, now: Duration, rules: &LeaseRules) -> bool {
        self.busy(inode, now, rules).is_some()
    }

    /// Returns whether a writer that has waited for its turn may have the exclusive lease.
    pub(super) fn allows_turn(&self, inode: InodeId, now: Duration, rules: &LeaseRules) -> bool {
        self.busy(inode, now, rules).is_none_or(|heat| heat.remaining == 0)
    }

    /// Returns whether a session may have the exclusive lease although it does not wait for a turn. Another session
    /// that is using the inode would recall that lease at once.
    pub(super) fn allows_exclusive(
        &self,
        inode: InodeId,
        session: SessionId,
        now: Duration,
        rules: &LeaseRules,
    ) -> bool {
        let is_alone = |heat: &Heat| heat.run_of(session).is_some_and(|run| run.alone >= rules.hot_recalls);
        self.busy(inode, now, rules).is_none_or(|heat| heat.remaining == 0 && is_alone(heat))
    }

    /// Returns whether a session may have a shared lease.
    pub(super) fn allows_shared(&self, inode: InodeId, session: SessionId, now: Duration, rules: &LeaseRules) -> bool {
        self.busy(inode, now, rules).is_none_or(|heat| {
            heat.readers.get(&session).is_some_and(|reader| reader.trusted > 0)
                || heat.run_of(session).is_some_and(|run| run.alone >= rules.hot_recalls)
        })
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.inodes.len()
    }

    fn busy(&self, inode: InodeId, now: Duration, rules: &LeaseRules) -> Option<&Heat> {
        self.inodes.get(&inode).filter(|heat| heat.is_busy(now, rules))
    }

    /// Returns the entry of an inode that is active now. If inodes are quiet at once, there is nothing to remember.
    fn heat(&mut self, inode: InodeId, now: Duration, rules: &LeaseRules) -> Option<&mut Heat> {
        if rules.quiet.is_zero() {
            return None;
        }
        if self.inodes.len() >= SWEEP_MIN.max(self.swept * 2) {
            // Most entries come from a single recall, and have nothing to keep once the inode is quiet.
            let has_history = |heat: &Heat| (heat.wasted > 0 || heat.length > 0) && !heat.is_forgotten(now, rules);
            self.inodes.retain(|_, heat| !heat.is_quiet(now, rules) || has_history(heat));
            self.swept = self.inodes.len();
        }
        let heat = self.inodes.entry(inode).or_default();
        heat.touch(now, rules);
        Some(heat)
    }
}
