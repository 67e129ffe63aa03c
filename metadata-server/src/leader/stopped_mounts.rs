//! The mounts on which users are stopped, as their clients have reported them to this leader.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::stops::{STOP_REPORT_INTERVAL, StoppedMount};
use parking_lot::Mutex;

/// A report ends if it is not repeated within this time. A client may have died before it could take its report back.
const LIFETIME: Duration = STOP_REPORT_INTERVAL.saturating_mul(3);
/// The maximum number of mounts in the list, and of those whose stops are described. The list then fits into a message.
const MAX_MOUNTS: usize = 1024;
const MAX_DESCRIBED: usize = 64;

/// The newest report of each session, after its time on the monotonic clock.
#[derive(Default)]
pub(crate) struct StoppedMounts(Mutex<BTreeMap<SessionId, (Duration, StoppedMount)>>);

impl StoppedMounts {
    /// Replaces the report of a session.
    pub(crate) fn set(&self, mut mount: StoppedMount, now: Duration) {
        let mut all = self.0.lock();
        all.retain(|session, (received, _)| *session != mount.session && now.saturating_sub(*received) < LIFETIME);
        if all.values().filter(|(_, other)| !other.stops.is_empty()).count() >= MAX_DESCRIBED {
            mount.stops = Vec::new();
        }
        if mount.count > 0 && all.len() < MAX_MOUNTS {
            all.insert(mount.session, (now, mount));
        }
    }

    /// Returns the reports that have not ended.
    pub(crate) fn list(&self, now: Duration) -> Vec<StoppedMount> {
        let all = self.0.lock();
        let current = all.values().filter(|(received, _)| now.saturating_sub(*received) < LIFETIME);
        current.map(|(_, mount)| mount.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::stops::{Stop, StopKind};

    use super::*;

    fn mount(session: usize, count: u64) -> StoppedMount {
        let stop = Stop { kind: StopKind::Lock, user: None, inode: InodeId(2), path: None, processes: Vec::new() };
        StoppedMount { session: SessionId(session as u64), client: String::new(), count, stops: vec![stop] }
    }

    #[test]
    fn a_report_lasts_until_it_is_taken_back_or_not_repeated() {
        let mounts = StoppedMounts::default();
        [mount(1, 1), mount(2, 1), mount(2, 0)].into_iter().for_each(|mount| mounts.set(mount, Duration::ZERO));
        assert_eq!(mounts.list(LIFETIME - Duration::from_millis(1)), [mount(1, 1)]);
        assert_eq!(mounts.list(LIFETIME), []);
    }

    #[test]
    fn the_list_is_bounded() {
        let mounts = StoppedMounts::default();
        (0..=MAX_MOUNTS).for_each(|session| mounts.set(mount(session, 1), Duration::ZERO));
        let listed = mounts.list(Duration::ZERO);
        let described = listed.iter().filter(|mount| !mount.stops.is_empty()).count();
        assert_eq!((listed.len(), described), (MAX_MOUNTS, MAX_DESCRIBED));
    }
}
