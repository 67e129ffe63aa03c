//! Tracks the time of each session's last request. These times are not replicated, so a new leader gives every session
//! the full timeout again.

use std::collections::HashMap;
use std::time::Duration;

use cairn_proto::ids::SessionId;
use cairn_proto::limits::{KEEP_ALIVE_INTERVAL, SHARED_LEASE};
use cairn_proto::spread::Spread;
use parking_lot::Mutex;

/// The timeout of a session that appears to be abandoned. A session appears abandoned if its client was restarted and
/// has opened a newer session. If the old client process is in fact still running, it renews the session within this
/// time. If the process is gone, this time is long enough for the session's shared leases to expire.
const SUPERSEDED_TIMEOUT: Duration = SHARED_LEASE.saturating_add(KEEP_ALIVE_INTERVAL);

/// The last request of each session, on the leader's monotonic clock.
#[derive(Default)]
pub(crate) struct SessionActivity {
    seen: Mutex<HashMap<SessionId, Activity>>,
}

#[derive(Clone, Copy)]
struct Activity {
    /// The time from which the session's timeout is measured. For an idle session, its next request is due then.
    at: Duration,
    /// True if the session has sent a request to this leader, and false if it is known only from the replicated state.
    heard: bool,
    /// The time at which the session's client was restarted. Such a session is assumed to belong to a dead process
    /// unless further requests arrive for the session.
    superseded: Option<Duration>,
    /// The leader has decided that the session expires, so further requests do not save it.
    is_expiring: bool,
}

/// A session whose time is over.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overdue {
    pub(crate) silence: Duration,
    pub(crate) is_superseded: bool,
}

impl Activity {
    fn new(at: Duration, heard: bool) -> Self {
        Self { at, heard, superseded: None, is_expiring: false }
    }

    fn renew(&mut self, now: Duration) {
        (self.at, self.heard) = (self.at.max(now), true);
        // A process that was only exiting would be gone by now.
        self.superseded.take_if(|since| now > *since + SUPERSEDED_TIMEOUT);
    }

    fn overdue(&self, timeout: Duration, now: Duration) -> Option<Overdue> {
        let (silence, is_superseded) = (now.saturating_sub(self.at), self.superseded.is_some());
        let timeout = if is_superseded { timeout.min(SUPERSEDED_TIMEOUT) } else { timeout };
        (self.is_expiring || silence > timeout).then_some(Overdue { silence, is_superseded })
    }
}

impl SessionActivity {
    /// Starts the timer of a session that is in the replicated state but is not tracked yet.
    pub(crate) fn learn(&self, session: SessionId, now: Duration) {
        self.seen.lock().entry(session).or_insert(Activity::new(now, false));
    }

    /// Restarts the timer for a request that claims to come from a session. Unknown sessions are ignored.
    pub(crate) fn renew_if_known(&self, session: SessionId, now: Duration) {
        if let Some(known) = self.seen.lock().get_mut(&session) {
            known.renew(now);
        }
    }

    /// Restarts the timer of a session that is known to exist.
    pub(crate) fn renew(&self, session: SessionId, now: Duration) {
        self.seen.lock().entry(session).or_insert(Activity::new(now, true)).renew(now);
    }

    /// Restarts the timer of a session that is known to exist, and whose next request is due after `pause`.
    pub(crate) fn renew_with_pause(&self, session: SessionId, now: Duration, pause: Duration) {
        let mut seen = self.seen.lock();
        let known = seen.entry(session).or_insert(Activity::new(now, true));
        known.renew(now);
        known.at = now + pause;
    }

    /// Starts afresh with a session that is being resumed.
    pub(crate) fn resume(&self, session: SessionId, now: Duration) {
        self.seen.lock().insert(session, Activity::new(now, true));
    }

    /// Records that the same client has opened a newer session.
    pub(crate) fn supersede(&self, session: SessionId, now: Duration) {
        if let Some(known) = self.seen.lock().get_mut(&session) {
            known.superseded = Some(now);
        }
    }

    /// Keeps a session overdue while its expiry is in progress, so that an interrupted one is repeated.
    pub(crate) fn set_expiring(&self, session: SessionId, is_expiring: bool) {
        if let Some(known) = self.seen.lock().get_mut(&session) {
            known.is_expiring = is_expiring;
        }
    }

    /// Returns the period over which idle clients spread their requests.
    pub(crate) fn spread(&self) -> Spread {
        Spread::of_sessions(self.seen.lock().len())
    }

    /// Returns whether there is no session.
    pub(crate) fn is_empty(&self) -> bool {
        self.seen.lock().is_empty()
    }

    /// Removes a session that has ended.
    pub(crate) fn forget(&self, session: SessionId) {
        self.seen.lock().remove(&session);
    }

    /// Returns the time since the session's last request, or None if it has sent none to this leader.
    pub(crate) fn silence(&self, session: SessionId, now: Duration) -> Option<Duration> {
        self.seen.lock().get(&session).filter(|known| known.heard).map(|known| now.saturating_sub(known.at))
    }

    /// Returns `Some` if the session has been idle for longer than `timeout`. A shorter timeout applies to a session
    /// whose client was restarted.
    pub(crate) fn overdue(&self, session: SessionId, timeout: Duration, now: Duration) -> Option<Overdue> {
        self.seen.lock().get(&session)?.overdue(timeout, now)
    }

    /// Returns the sessions that are [overdue](Self::overdue), in ascending order.
    pub(crate) fn silent(&self, timeout: Duration, now: Duration) -> Vec<SessionId> {
        let seen = self.seen.lock();
        let overdue = seen.iter().filter(|(_, known)| known.overdue(timeout, now).is_some());
        let mut silent: Vec<_> = overdue.map(|(session, _)| *session).collect();
        silent.sort_unstable();
        silent
    }

    /// Extends all deadlines by `gap`, the time until `now` in which this server could not serve any client.
    pub(crate) fn extend_deadlines(&self, gap: Duration, now: Duration) {
        self.seen.lock().values_mut().for_each(|known| known.at = (known.at + gap).min(now).max(known.at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn silence_expires_and_a_request_or_an_absent_leader_prolongs() {
        let activity = SessionActivity::default();
        let (a, b) = (SessionId(1), SessionId(2));
        activity.learn(a, SECOND * 100);
        activity.learn(b, SECOND * 100);
        activity.renew(b, SECOND * 125);
        assert_eq!(activity.silence(a, SECOND * 131), None, "never heard under this leader");
        assert_eq!(activity.silence(b, SECOND * 131), Some(SECOND * 6));
        assert_eq!(activity.silent(SECOND * 30, SECOND * 130), vec![]);
        assert_eq!(activity.silent(SECOND * 30, SECOND * 131), vec![a]);
        activity.extend_deadlines(SECOND * 60, SECOND * 190);
        assert_eq!(activity.silent(SECOND * 30, SECOND * 190), vec![], "the leader was away");
        activity.learn(b, SECOND * 500);
        assert_eq!(activity.silence(b, SECOND * 190), Some(SECOND * 5), "learning does not count as hearing");
    }

    #[test]
    fn a_superseded_session_expires_early_unless_it_sends_something() {
        let activity = SessionActivity::default();
        let (old, silent) = (SessionId(1), SessionId(2));
        activity.renew(old, SECOND * 100);
        activity.renew(silent, SECOND * 100);
        activity.supersede(old, SECOND * 100);
        activity.supersede(silent, SECOND * 100);
        activity.renew(old, SECOND * 104);
        activity.renew(silent, SECOND * 101);
        assert_eq!(activity.silent(SECOND * 30, SECOND * 102), vec![]);
        assert_eq!(activity.silent(SECOND * 30, SECOND * 106), vec![silent]);
    }

    #[test]
    fn only_a_resumption_saves_a_session_whose_expiry_is_decided() {
        let (activity, session) = (SessionActivity::default(), SessionId(1));
        activity.renew(session, SECOND * 100);
        activity.supersede(session, SECOND * 100);
        activity.set_expiring(session, true);
        activity.renew(session, SECOND * 101);
        assert_eq!(activity.silent(SECOND * 30, SECOND * 101), vec![session]);
        activity.resume(session, SECOND * 101);
        assert_eq!(activity.silent(SECOND * 30, SECOND * 131), vec![]);
    }
}
