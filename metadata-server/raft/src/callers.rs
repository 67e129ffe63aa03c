//! The round-trip times from the clients to each metadata server, which the clients report periodically.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_proto::ids::SessionId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a client's report remains valid. This is a few times the reporting interval.
const MEMORY: Duration = Duration::from_secs(70);
/// A report is weighted by its request count, up to this maximum. The limit prevents a single client from deciding
/// which server is the leader.
const MAX_WEIGHT: u32 = 10_000;

/// The report of one client.
#[derive(Clone, Debug)]
pub struct CallerReport {
    /// The number of queries and mutations since the client's previous report.
    pub asked: u32,
    /// The round-trip time to the leader.
    pub leader: Duration,
    /// The round-trip times to the other metadata servers.
    pub others: HashMap<SocketAddr, Duration>,
}

/// The latest report of each client.
#[derive(Debug, Default)]
pub struct Callers(Mutex<HashMap<SessionId, (Instant, CallerReport)>>);

impl Callers {
    /// Records a client's report.
    pub fn told(&self, session: SessionId, told: CallerReport) {
        let now = Instant::now();
        let mut all = self.0.lock();
        all.retain(|_, (when, _)| now.duration_since(*when) < MEMORY);
        all.insert(session, (now, told));
    }

    /// Returns the clients' mean round-trip times to this leader and to the server `other`, weighted by request count.
    /// `between` is the round-trip time between the two servers. Returns `None` if no client has reported any requests.
    pub(super) fn distances(&self, other: SocketAddr, between: Duration) -> Option<(Duration, Duration)> {
        let now = Instant::now();
        let all = self.0.lock();
        let (mut asked, mut here, mut there) = (0, Duration::ZERO, Duration::ZERO);
        for (_, told) in all.values().filter(|(when, _)| now.duration_since(*when) < MEMORY) {
            let weight = told.asked.min(MAX_WEIGHT);
            // A client near the leader does not measure its round-trip times to the other servers. For such a client,
            // the time to `other` is estimated as the client's time to the leader plus the leader's time to `other`.
            let other = told.others.get(&other).copied().unwrap_or(between + told.leader);
            asked += weight;
            here += told.leader * weight;
            there += other * weight;
        }
        (asked > 0).then(|| (here / asked, there / asked))
    }

    /// Discards all reports. Reports from an earlier period of leadership do not describe the current leader.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn other() -> SocketAddr {
        ([192, 0, 2, 2], 7000).into()
    }

    fn told(asked: u32, leader: u32, others: Option<u32>) -> CallerReport {
        let others = others.map(|distance| (other(), distance * MILLISECOND)).into_iter().collect();
        CallerReport { asked, leader: leader * MILLISECOND, others }
    }

    #[tokio::test(start_paused = true)]
    async fn who_asks_more_weighs_more_and_who_is_silent_nothing() {
        let callers = Callers::default();
        assert_eq!(callers.distances(other(), 20 * MILLISECOND), None);
        callers.told(SessionId(1), told(300, 20, Some(0)));
        callers.told(SessionId(2), told(100, 0, None));
        let expected = (15 * MILLISECOND, 5 * MILLISECOND);
        assert_eq!(callers.distances(other(), 20 * MILLISECOND), Some(expected));
        tokio::time::advance(MEMORY / 2).await;
        callers.told(SessionId(2), told(1, 0, None));
        tokio::time::advance(MEMORY / 2).await;
        assert_eq!(callers.distances(other(), 20 * MILLISECOND), Some((Duration::ZERO, 20 * MILLISECOND)));
    }

    #[tokio::test]
    async fn one_mount_weighs_no_more_than_a_busy_one() {
        let callers = Callers::default();
        callers.told(SessionId(1), told(u32::MAX, 30, Some(0)));
        callers.told(SessionId(2), told(MAX_WEIGHT, 0, None));
        callers.told(SessionId(3), told(MAX_WEIGHT, 0, None));
        let (here, there) = callers.distances(other(), 30 * MILLISECOND).unwrap();
        assert!(here == 10 * MILLISECOND && there == 20 * MILLISECOND, "{here:?}, {there:?}");
    }
}
