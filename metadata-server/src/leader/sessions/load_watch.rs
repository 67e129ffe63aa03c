//! Keeps the latest load reports of the clients and the recent recalls, for as long as a viewer is watching them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::load::{Load, LoadSource};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A viewer that has not asked for this long has stopped watching.
const WATCH_TIME: Duration = Duration::from_secs(4);
/// The time from the start of a watch until the first reports have arrived.
const FIRST_REPORTS: Duration = Duration::from_millis(1500);
/// A report that has no successor after this time is from a client that has ended or hangs.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);
/// The period in which recalls are counted.
const RECALL_PERIOD: Duration = Duration::from_secs(1);

/// The entries of a report.
pub(crate) type Entries = Arc<[(LoadSource, Load)]>;

/// The watches during one leader's term.
#[derive(Default)]
pub(crate) struct LoadWatch {
    state: Mutex<State>,
    begun: Notify,
}

#[derive(Default)]
struct State {
    /// The first and the latest request of each client certificate, and of the administrators (`None`).
    viewers: BTreeMap<Option<String>, (Duration, Duration)>,
    reports: BTreeMap<SessionId, (Duration, Entries)>,
    recalls: VecDeque<(Duration, SessionId, InodeId)>,
    /// The time of each session's latest poll.
    polls: BTreeMap<SessionId, Duration>,
}

/// What the leader knows at one moment, about all clients that anybody watches.
pub(crate) struct Sample {
    pub(crate) ready_in: Duration,
    pub(crate) reports: Vec<(SessionId, Entries)>,
    pub(crate) recalls: Vec<(SessionId, InodeId)>,
}

impl State {
    fn expire(&mut self, now: Duration) {
        self.viewers.retain(|_, (_, latest)| now < *latest + WATCH_TIME);
        while self.recalls.pop_front_if(|(time, ..)| *time + RECALL_PERIOD <= now).is_some() {}
        if self.viewers.is_empty() {
            *self = Self::default();
        }
    }
}

impl LoadWatch {
    /// Starts or continues to watch the clients of one certificate, or all clients.
    pub(crate) fn sample(&self, certificate: Option<&str>, now: Duration) -> Sample {
        let mut state = self.state.lock();
        state.expire(now);
        let (first, latest) = state.viewers.entry(certificate.map(str::to_owned)).or_insert_with(|| {
            self.begun.notify_waiters();
            (now, now)
        });
        *latest = now;
        let ready_in = (*first + FIRST_REPORTS).saturating_sub(now);
        state.reports.retain(|_, (time, _)| now < *time + REPORT_LIFETIME);
        state.polls.retain(|_, time| now < *time + REPORT_LIFETIME);
        Sample {
            ready_in,
            reports: state.reports.iter().map(|(session, (_, entries))| (*session, entries.clone())).collect(),
            recalls: state.recalls.iter().map(|(_, session, inode)| (*session, *inode)).collect(),
        }
    }

    /// Returns whether anybody watches the clients of this certificate.
    pub(crate) fn covers(&self, certificate: &str, now: Duration) -> bool {
        let mut state = self.state.lock();
        state.expire(now);
        state.viewers.keys().any(|viewer| viewer.as_deref().is_none_or(|own| own == certificate))
    }

    /// Waits until a viewer starts to watch the clients of this certificate.
    pub(crate) async fn begins(&self, certificate: &str, now: impl Fn() -> Duration) {
        loop {
            self.begun.notified().await;
            if self.covers(certificate, now()) {
                return;
            }
        }
    }

    /// Records a poll of a session that is being watched. Returns whether the client is new or has been idle.
    pub(crate) fn is_first_poll(&self, session: SessionId, now: Duration) -> bool {
        self.state.lock().polls.insert(session, now).is_none_or(|last| now >= last + REPORT_LIFETIME)
    }

    /// Replaces the report of a session that is being watched.
    pub(crate) fn report(&self, session: SessionId, entries: Entries, now: Duration) {
        self.state.lock().reports.insert(session, (now, entries));
    }

    /// Records the recalls of a session that is being watched.
    pub(crate) fn recalled(&self, session: SessionId, inodes: impl Iterator<Item = InodeId>, now: Duration) {
        self.state.lock().recalls.extend(inodes.map(|inode| (now, session, inode)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    #[test]
    fn recalls_reports_and_the_watch_itself_expire() {
        let watch = LoadWatch::default();
        assert!(!watch.covers("a", Duration::ZERO));
        assert_eq!(watch.sample(Some("a"), Duration::ZERO).ready_in, FIRST_REPORTS);
        assert_eq!([watch.covers("a", TICK), watch.covers("b", TICK)], [true, false]);
        watch.report(SessionId(1), Entries::default(), Duration::ZERO);
        watch.recalled(SessionId(1), [InodeId(5)].into_iter(), Duration::ZERO);
        let times = [RECALL_PERIOD - TICK, RECALL_PERIOD, REPORT_LIFETIME - TICK, REPORT_LIFETIME];
        let left = times.map(|now| watch.sample(None, now)).map(|sample| (sample.recalls.len(), sample.reports.len()));
        assert_eq!(left, [(1, 1), (0, 1), (0, 1), (0, 0)]);
        let polls = [TICK, REPORT_LIFETIME, 2 * REPORT_LIFETIME].map(|now| watch.is_first_poll(SessionId(1), now));
        assert_eq!(polls, [true, false, true]);
        let end = REPORT_LIFETIME + WATCH_TIME;
        assert_eq!([watch.covers("b", end - TICK), watch.covers("b", end)], [true, false]);
    }
}
