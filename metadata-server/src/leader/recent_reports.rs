//! What clients have reported to this leader, such as losses. The list and the log are bounded, and a client that sends
//! many reports displaces only its own.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

/// The maximum number of reports in the list. Even if all have the maximum size, they fit into one message.
const MAX_REPORTS: usize = 128;
/// The time for which a report stays in the list.
const RETENTION: Duration = Duration::from_secs(7 * 86_400);
/// The maximum number of reports of one certificate that are logged within [`LOG_PERIOD`].
const MAX_LOGGED: u32 = 20;
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// What [`RecentReports::add`] did with a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Added {
    /// The list already had the report.
    Repeated,
    /// The report is new. `may_log` is false if its certificate has sent too many reports recently.
    New { may_log: bool },
}

struct Entry<T> {
    certificate: String,
    id: u64,
    received: Duration,
    report: T,
}

struct State<T> {
    /// The reports, oldest first.
    entries: VecDeque<Entry<T>>,
    /// The start of each certificate's current period, and the number of its reports since then.
    logged: BTreeMap<String, (Duration, u32)>,
}

/// The recent reports. All times are readings of the monotonic clock.
pub(crate) struct RecentReports<T>(Mutex<State<T>>);

impl<T> Default for RecentReports<T> {
    fn default() -> Self {
        Self(Mutex::new(State { entries: VecDeque::new(), logged: BTreeMap::new() }))
    }
}

impl<T: Clone> RecentReports<T> {
    /// Adds a report. If the list is full, the certificate with the most reports loses its oldest one.
    pub(crate) fn add(&self, certificate: &str, id: u64, report: T, now: Duration) -> Added {
        let State { entries, logged } = &mut *self.0.lock();
        entries.retain(|entry| now.saturating_sub(entry.received) < RETENTION);
        if entries.iter().any(|entry| entry.id == id && entry.certificate == certificate) {
            return Added::Repeated;
        }
        logged.retain(|_, (start, _)| now.saturating_sub(*start) < LOG_PERIOD);
        let (_, count) = logged.entry(certificate.to_owned()).or_insert((now, 0));
        *count = count.saturating_add(1);
        entries.push_back(Entry { certificate: certificate.to_owned(), id, received: now, report });
        if entries.len() > MAX_REPORTS {
            let mut shares = BTreeMap::<&str, usize>::new();
            entries.iter().for_each(|entry| *shares.entry(&entry.certificate).or_default() += 1);
            let largest = shares.values().max();
            let oldest = entries.iter().position(|entry| shares.get(entry.certificate.as_str()) == largest);
            entries.remove(oldest.unwrap_or_default());
        }
        Added::New { may_log: *count <= MAX_LOGGED }
    }

    /// Returns the reports, newest first.
    pub(crate) fn list(&self, now: Duration) -> Vec<T> {
        let state = self.0.lock();
        let recent = state.entries.iter().rev().filter(|entry| now.saturating_sub(entry.received) < RETENTION);
        recent.map(|entry| entry.report.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::Timestamp;
    use cairn_proto::codec;
    use cairn_proto::ids::SessionId;
    use cairn_proto::limits::MAX_HEADER_BYTES;
    use cairn_proto::protocol::losses::{LossKind, MAX_LOSS_TEXT_BYTES, MAX_NAMED_LOSSES, RecordedLoss};

    use super::*;

    fn loss(certificate: &str, count: u64) -> RecordedLoss {
        let text = "x".repeat(MAX_LOSS_TEXT_BYTES);
        RecordedLoss {
            time: Timestamp::default(),
            session: SessionId(1),
            certificate: certificate.to_owned(),
            client: Some(text.clone()),
            reason: text.clone(),
            recovery: Some(text.clone()),
            count,
            lost_bytes: 0,
            named: vec![(LossKind::Data, text.into_bytes()); MAX_NAMED_LOSSES],
        }
    }

    #[test]
    fn a_flood_displaces_only_the_reports_of_its_sender() {
        let (losses, now) = (RecentReports::default(), Duration::ZERO);
        losses.add("quiet", 0, loss("quiet", 0), now);
        for id in 1..MAX_REPORTS as u64 {
            losses.add("loud", id, loss("loud", id), now);
        }
        let counts = || losses.list(now).iter().map(|loss| loss.count).collect::<Vec<_>>();
        assert_eq!(counts(), (0..MAX_REPORTS as u64).rev().collect::<Vec<_>>());
        losses.add("loud", 1000, loss("loud", 1000), now);
        losses.add("late", 1000, loss("late", 1001), now);
        assert_eq!(
            counts(),
            [1001, 1000].into_iter().chain((3..MAX_REPORTS as u64).rev()).chain([0]).collect::<Vec<_>>()
        );
        assert!(codec::encode(&losses.list(now)).unwrap().len() < MAX_HEADER_BYTES);
    }

    #[test]
    fn a_report_is_recorded_once_and_expires() {
        let losses = RecentReports::default();
        assert_eq!(losses.add("a", 1, loss("a", 1), Duration::ZERO), Added::New { may_log: true });
        assert_eq!(losses.add("a", 1, loss("a", 1), Duration::from_secs(1)), Added::Repeated);
        assert_eq!([RETENTION - Duration::from_secs(1), RETENTION].map(|now| losses.list(now).len()), [1, 0]);
    }

    #[test]
    fn each_certificate_has_its_own_share_of_the_log() {
        let (losses, almost) = (RecentReports::default(), LOG_PERIOD - Duration::from_secs(1));
        for id in 0..MAX_LOGGED {
            assert_eq!(losses.add("a", id.into(), loss("a", 1), Duration::ZERO), Added::New { may_log: true });
        }
        assert_eq!(losses.add("a", 100, loss("a", 1), almost), Added::New { may_log: false });
        assert_eq!(losses.add("b", 101, loss("b", 1), almost), Added::New { may_log: true });
        assert_eq!(losses.add("a", 102, loss("a", 1), LOG_PERIOD), Added::New { may_log: true });
    }
}
