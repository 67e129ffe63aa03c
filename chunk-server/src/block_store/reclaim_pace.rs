//! Throttles space reclamation in favor of applications. Freeing a range costs a disk about as much as writing it,
//! especially if the file system discards freed space. Reclamation is not urgent while plenty of space is free.

use std::time::{Duration, Instant};

/// The disk counts as busy while applications read and write more than this many bytes per second.
const BUSY_BYTES_PER_SECOND: f64 = (32 << 20) as f64;
/// The disk also counts as busy while its device completes more than this many writes per second, counting the writes
/// of all processes. Every sync on the device has to wait for pending discards, including the syncs of a metadata
/// server that shares the device.
const BUSY_WRITES_PER_SECOND: f64 = 64.0;
/// How long the disk still counts as busy after the load has dropped.
const LINGER: Duration = Duration::from_secs(1);
/// Reclamation may be deferred while the free space is more than this many times the total size of the dead records.
const FREE_FOR_DEAD: u64 = 8;
/// On a busy disk, the interval between two reclamation steps is the duration of a step multiplied by this factor.
const BUSY_INTERVAL_FACTOR: u32 = 60;
/// The minimum interval between two steps. A step's duration understates its cost, because the file system discards the
/// freed space only after the step has ended.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Decides how fast one disk reclaims space.
#[derive(Debug, Default)]
pub(super) struct ReclaimPace {
    busy_until: Option<Instant>,
    rests_until: Option<Instant>,
    /// The baseline for detecting growth: the combined size of the live and dead records at an earlier time, in bytes.
    /// The baseline is updated only while dead records make up less than a third of the combined size.
    taken_bytes: u64,
}

/// How much space to reclaim now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Amount {
    Nothing,
    OneStep,
    /// Reclaim a limited amount, because the disk is idle. Without a limit, a new request could have to wait for
    /// seconds while the device discards the freed space.
    OnePortion,
    All,
}

impl ReclaimPace {
    /// Records that `bytes` were read and written during the last `elapsed`.
    pub(super) fn served(&mut self, bytes: u64, elapsed: Duration, now: Instant) {
        if bytes as f64 > BUSY_BYTES_PER_SECOND * elapsed.as_secs_f64() {
            self.busy_until = Some(now + LINGER);
        }
    }

    /// Records the number of device writes during the last `elapsed`, a period in which no space was reclaimed.
    pub(super) fn device_wrote(&mut self, writes: u64, elapsed: Duration, now: Instant) {
        if writes as f64 > BUSY_WRITES_PER_SECOND * elapsed.as_secs_f64() {
            self.busy_until = Some(now + LINGER);
        }
    }

    pub(super) fn amount(&mut self, dead_bytes: u64, live_bytes: u64, free_bytes: u64, now: Instant) -> Amount {
        if dead_bytes < live_bytes / 2 {
            self.taken_bytes = dead_bytes + live_bytes;
        }
        // Reclamation is urgent if the occupied space keeps growing, because overwrites must not fill the disk with
        // dead records. Deleting files does not increase the occupied space, so even a large deletion is not urgent.
        let grows_by_garbage = dead_bytes + live_bytes > self.taken_bytes;
        if dead_bytes >= free_bytes / FREE_FOR_DEAD || grows_by_garbage {
            Amount::All
        } else if self.busy_until <= Some(now) {
            Amount::OnePortion
        } else if self.rests_until <= Some(now) {
            Amount::OneStep
        } else {
            Amount::Nothing
        }
    }

    pub(super) fn stepped(&mut self, begun: Instant, took: Duration) {
        self.rests_until = Some(begun + MIN_INTERVAL.max(took * BUSY_INTERVAL_FACTOR));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_gives_way_only_to_busy_programs_on_a_disk_with_room() {
        let (mut pace, now, second) = (ReclaimPace::default(), Instant::now(), Duration::from_secs(1));
        pace.served(1 << 20, second, now);
        assert_eq!(pace.amount(10, 100, 1000, now), Amount::OnePortion);
        pace.served(100 << 20, second, now);
        assert_eq!(pace.amount(10, 100, 1000, now), Amount::OneStep);
        pace.stepped(now, second / 100);
        assert_eq!(pace.amount(10, 100, 1000, now + second * 3 / 4), Amount::Nothing);
        assert_eq!(pace.amount(10, 100, 50, now + second / 2), Amount::All, "room is short");
        pace.served(100 << 20, second, now + second / 2);
        assert_eq!(pace.amount(10, 100, 1000, now + second), Amount::OneStep);
        assert_eq!(pace.amount(10, 100, 1000, now + second * 3 / 2), Amount::OnePortion, "they have ended");
    }

    #[test]
    fn much_garbage_waits_unless_the_disk_grows_by_it() {
        let (mut pace, now) = (ReclaimPace::default(), Instant::now());
        pace.served(100 << 20, Duration::from_secs(1), now);
        assert_eq!(pace.amount(60, 100, 10_000, now), Amount::All, "found like this at a start");
        assert_eq!(pace.amount(0, 100, 10_000, now), Amount::OneStep);
        assert_eq!(pace.amount(100, 0, 10_000, now), Amount::OneStep, "all was removed");
        assert_eq!(pace.amount(80, 20, 10_000, now), Amount::OneStep, "what came back is taken again");
        assert_eq!(pace.amount(80, 21, 10_000, now), Amount::All, "and more");
        assert_eq!(pace.amount(45, 100, 10_000, now), Amount::OneStep, "overwrites");
        assert_eq!(pace.amount(55, 100, 10_000, now), Amount::All, "too many of them");
    }

    #[test]
    fn it_gives_way_to_others_that_write_to_the_device() {
        let (mut pace, now, second) = (ReclaimPace::default(), Instant::now(), Duration::from_secs(1));
        pace.device_wrote(10, second, now);
        assert_eq!(pace.amount(10, 100, 1000, now), Amount::OnePortion);
        pace.device_wrote(200, second, now);
        assert_eq!(pace.amount(10, 100, 1000, now), Amount::OneStep);
    }
}
