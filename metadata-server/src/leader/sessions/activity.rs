//! Tracks the time of each session's last request. These times are not replicated, so a new leader gives every session
//! the full timeout again.

use std::collections::HashMap;
use std::time::Duration;

use cairn_proto::ids::SessionId;
use parking_lot::Mutex;

/// The last request of each session, on the leader's monotonic clock.
#[derive(Default)]
pub(crate) struct SessionActivity {
    seen: Mutex<HashMap<SessionId, Activity>>,
}

#[derive(Clone, Copy)]
struct Activity {
    /// The time from which the session's timeout is measured.
    at: Duration,
    /// True if the session has sent a request to this leader, and false if it is known only from the replicated state.
    heard: bool,
    /// Whether the session's client was restarted. Such a session is assumed to belong to a dead process unless further
    /// requests arrive for the session.
    superseded: bool,
}

impl SessionActivity {
    /// Starts the timer of a session that is in the replicated state but is not tracked yet.
    pub(crate) fn learn(&self, session: SessionId, now: Duration) {
        self.seen.lock().entry(session).or_insert(Activity { at: now, heard: false, superseded: false });
    }

    /// Restarts the timer for a request that claims to come from a session. Unknown sessions are ignored.
    pub(crate) fn renew_if_known(&self, session: SessionId, now: Duration) {
        if let Some(known) = self.seen.lock().get_mut(&session) {
            (known.at, known.heard) = (now, true);
        }
    }

    /// Restarts the timer of a session that is known to exist.
    pub(crate) fn renew(&self, session: SessionId, now: Duration) {
        let mut seen = self.seen.lock();
        let known = seen.entry(session).or_insert(Activity { at: now, heard: true, superseded: false });
        (known.at, known.heard) = (now, true);
    }

    /// Records that the same client has opened a newer session.
    pub(crate) fn supersede(&self, session: SessionId) {
        if let Some(known) = self.seen.lock().get_mut(&session) {
            known.superseded = true;
        }
    }

    /// Removes a session that has ended.
    pub(crate) fn forget(&self, session: SessionId) {
        self.seen.lock().remove(&session);
    }

    /// Returns the time since the session's last request, or None if it has sent none to this leader.
    pub(crate) fn silence(&self, session: SessionId, now: Duration) -> Option<Duration> {
        self.seen.lock().get(&session).filter(|known| known.heard).map(|known| now.saturating_sub(known.at))
    }

    /// Returns the sessions that have been idle for longer than `timeout`, each with its idle time.
    /// `superseded_timeout` applies instead to sessions whose client was restarted.
    pub(crate) fn expired(
        &self,
        timeout: Duration,
        superseded_timeout: Duration,
        now: Duration,
    ) -> Vec<(SessionId, Duration)> {
        let seen = self.seen.lock();
        let mut expired: Vec<_> = seen
            .iter()
            .map(|(session, known)| (*session, known.superseded, now.saturating_sub(known.at)))
            .filter(|(_, superseded, silence)| *silence > if *superseded { superseded_timeout } else { timeout })
            .map(|(session, _, silence)| (session, silence))
            .collect();
        expired.sort_unstable();
        expired
    }

    /// Extends all deadlines by `gap`. This server was stopped or starved of CPU for that time, so no client could
    /// reach the server.
    pub(crate) fn extend_deadlines(&self, gap: Duration) {
        self.seen.lock().values_mut().for_each(|known| known.at += gap);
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
        assert_eq!(activity.expired(SECOND * 30, SECOND * 5, SECOND * 130), vec![]);
        assert_eq!(activity.expired(SECOND * 30, SECOND * 5, SECOND * 131), vec![(a, SECOND * 31)]);
        activity.extend_deadlines(SECOND * 60);
        assert_eq!(activity.expired(SECOND * 30, SECOND * 5, SECOND * 190), vec![], "the leader was away");
        activity.learn(b, SECOND * 500);
        assert_eq!(activity.silence(b, SECOND * 190), Some(SECOND * 5), "learning does not count as hearing");
    }

    #[test]
    fn a_superseded_session_expires_early_unless_it_sends_something() {
        let activity = SessionActivity::default();
        let (old, silent) = (SessionId(1), SessionId(2));
        activity.renew(old, SECOND * 100);
        activity.renew(silent, SECOND * 100);
        activity.supersede(old);
        activity.supersede(silent);
        activity.renew(old, SECOND * 104);
        assert_eq!(activity.expired(SECOND * 30, SECOND * 5, SECOND * 106), vec![(silent, SECOND * 6)]);
    }
}
