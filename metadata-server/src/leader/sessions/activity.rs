//! Tracks the time of each session's last request. These times are not replicated, so a new leader gives every session
//! the full timeout again.
//!
//! Clients that were cut off together return at slightly different times, and must not lose anything to each other. A
//! client that has just returned therefore takes nothing from a silent one, and sessions that fell silent together last
//! longer.

use std::collections::HashMap;
use std::time::Duration;

use cairn_proto::ids::SessionId;
use cairn_proto::limits::{KEEP_ALIVE_INTERVAL, SHARED_LEASE};
use cairn_proto::spread::Spread;
use parking_lot::Mutex;

use crate::leader::options::ServiceTimings;

/// The timeout of a session that appears to be abandoned. A session appears abandoned if its client was restarted and
/// has opened a newer session. If the old client process is in fact still running, it renews the session within this
/// time. If the process is gone, this time is long enough for the session's shared leases to expire.
const SUPERSEDED_TIMEOUT: Duration = SHARED_LEASE.saturating_add(KEEP_ALIVE_INTERVAL);
/// A client that has been silent for longer than this has been away. A working client sends four requests a second.
const ABSENCE: Duration = Duration::from_secs(5);
/// Sessions that fell silent together last for this many session timeouts.
const TIMEOUTS_IN_COMMON_SILENCE: u32 = 12;

/// Returns the time within which the clients behind one failed switch fall silent, and within which they return.
fn margin(timings: &ServiceTimings) -> Duration {
    timings.lease_timeout() / 4
}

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
    /// The time at which the client's last absence ended.
    returned: Option<Duration>,
    /// Another session fell silent at about the same time.
    is_in_company: bool,
}

/// A session whose client has been silent for the lease timeout, or has been restarted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overdue {
    pub(crate) silence: Duration,
    pub(crate) is_superseded: bool,
    /// An expiry has begun, and must be completed.
    pub(crate) is_expiring: bool,
    /// The time of the whole session is over too.
    pub(crate) ends_session: bool,
}

impl Activity {
    fn new(at: Duration, heard: bool) -> Self {
        Self { at, heard, superseded: None, is_expiring: false, returned: None, is_in_company: false }
    }

    fn renew(&mut self, now: Duration) {
        if now > self.at + ABSENCE {
            self.returned = Some(now);
        }
        (self.at, self.heard, self.is_in_company) = (self.at.max(now), true, false);
        // A process that was only exiting would be gone by now.
        self.superseded.take_if(|since| now > *since + SUPERSEDED_TIMEOUT);
    }

    fn overdue(&self, timings: &ServiceTimings, now: Duration) -> Option<Overdue> {
        let (silence, is_superseded) = (now.saturating_sub(self.at), self.superseded.is_some());
        let timeout = if is_superseded { SUPERSEDED_TIMEOUT } else { timings.lease_timeout() };
        let timeouts = if self.is_in_company { TIMEOUTS_IN_COMMON_SILENCE } else { 1 };
        let ends_session = is_superseded || silence > timings.session_timeout * timeouts;
        let is_expiring = self.is_expiring;
        (is_expiring || silence > timeout).then_some(Overdue { silence, is_superseded, is_expiring, ends_session })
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
        let mut seen = self.seen.lock();
        // A session that has expired is no longer known.
        let known = seen.entry(session).or_insert(Activity { returned: Some(now), ..Activity::new(now, true) });
        known.renew(now);
        *known = Activity { returned: known.returned, ..Activity::new(now, true) };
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

    /// Returns whether the clients that were away together with this one have had time to return. Until then, its
    /// requests take nothing from a silent client. A request without a session always may.
    pub(crate) fn is_settled(&self, session: SessionId, timings: &ServiceTimings, now: Duration) -> bool {
        let returned = self.seen.lock().get(&session).and_then(|known| known.returned);
        returned.is_none_or(|returned| now >= returned + margin(timings))
    }

    /// Marks the sessions that have fallen silent together under this leader. The mark lasts until the session's next
    /// request, so it does not depend on which of them returns first.
    pub(crate) fn note_common_silence(&self, timings: &ServiceTimings, now: Duration) {
        let (mut seen, margin) = (self.seen.lock(), margin(timings));
        let is_away = |known: &Activity| known.heard && known.superseded.is_none() && now > known.at + 2 * margin;
        let mut away: Vec<&mut Activity> = seen.values_mut().filter(|known| is_away(known)).collect();
        away.sort_unstable_by_key(|known| known.at);
        for next in 1..away.len() {
            if away[next].at <= away[next - 1].at + margin {
                away[next - 1].is_in_company = true;
                away[next].is_in_company = true;
            }
        }
    }

    /// Returns `Some` if the session has been silent for longer than the lease timeout. A shorter timeout applies to a
    /// session whose client was restarted.
    pub(crate) fn overdue(&self, session: SessionId, timings: &ServiceTimings, now: Duration) -> Option<Overdue> {
        self.seen.lock().get(&session)?.overdue(timings, now)
    }

    /// Returns the sessions that are [overdue](Self::overdue), in ascending order.
    pub(crate) fn silent(&self, timings: &ServiceTimings, now: Duration) -> Vec<SessionId> {
        let seen = self.seen.lock();
        let overdue = seen.iter().filter(|(_, known)| known.overdue(timings, now).is_some());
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

    /// The margin is 7.5 s.
    fn timings() -> ServiceTimings {
        ServiceTimings { lease_timeout: SECOND * 30, ..ServiceTimings::default() }
    }

    #[test]
    fn a_client_that_was_away_takes_nothing_until_the_margin_has_passed() {
        let (activity, session) = (SessionActivity::default(), SessionId(1));
        let is_settled = |seconds: u32| activity.is_settled(session, &timings(), SECOND * seconds);
        activity.renew(session, SECOND * 100);
        activity.renew(session, SECOND * 105);
        assert!(is_settled(105), "neither a new session nor a short pause counts");
        activity.renew(session, SECOND * 111);
        activity.resume(session, SECOND * 112);
        assert_eq!([118, 119].map(is_settled), [false, true]);
        activity.forget(session);
        assert!(is_settled(500));
        activity.resume(session, SECOND * 500);
        assert_eq!([507, 508].map(is_settled), [false, true]);
    }

    #[test]
    fn sessions_that_fall_silent_together_last_twelve_times_as_long() {
        for (apart, is_heard, lasts) in [(7, true, 3600), (8, true, 300), (0, false, 300)] {
            let (activity, first, second) = (SessionActivity::default(), SessionId(1), SessionId(2));
            activity.renew(first, Duration::ZERO);
            match is_heard {
                true => activity.renew(second, SECOND * apart),
                false => activity.learn(second, SECOND * apart),
            }
            activity.note_common_silence(&timings(), SECOND * 30);
            activity.renew(second, SECOND * 31);
            let ends = |seconds: u32| activity.overdue(first, &timings(), SECOND * seconds).unwrap().ends_session;
            assert_eq!([lasts, lasts + 1].map(ends), [false, true], "{apart} s apart");
            assert!(activity.overdue(second, &timings(), SECOND * 332).unwrap().ends_session, "it has returned");
        }
    }

    #[test]
    fn silence_expires_and_a_request_or_an_absent_leader_prolongs() {
        let activity = SessionActivity::default();
        let (a, b) = (SessionId(1), SessionId(2));
        activity.learn(a, SECOND * 100);
        activity.learn(b, SECOND * 100);
        activity.renew(b, SECOND * 125);
        assert_eq!(activity.silence(a, SECOND * 131), None, "never heard under this leader");
        assert_eq!(activity.silence(b, SECOND * 131), Some(SECOND * 6));
        assert_eq!(activity.silent(&timings(), SECOND * 130), vec![]);
        assert_eq!(activity.silent(&timings(), SECOND * 131), vec![a]);
        activity.extend_deadlines(SECOND * 60, SECOND * 190);
        assert_eq!(activity.silent(&timings(), SECOND * 190), vec![], "the leader was away");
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
        assert_eq!(activity.silent(&timings(), SECOND * 102), vec![]);
        assert_eq!(activity.silent(&timings(), SECOND * 106), vec![silent]);
    }

    #[test]
    fn only_a_resumption_saves_a_session_whose_expiry_is_decided() {
        let (activity, session) = (SessionActivity::default(), SessionId(1));
        activity.renew(session, SECOND * 100);
        activity.supersede(session, SECOND * 100);
        activity.set_expiring(session, true);
        activity.renew(session, SECOND * 101);
        assert_eq!(activity.silent(&timings(), SECOND * 101), vec![session]);
        activity.resume(session, SECOND * 101);
        assert_eq!(activity.silent(&timings(), SECOND * 131), vec![]);
    }
}
