//! When giving space back gives way to programs. Freed ranges cost a disk about as much as written ones, above all where
//! the file system discards them, and there is no hurry while much is free.

use std::time::{Duration, Instant};

/// Programs that move so many bytes a second want all of the disk.
const BUSY_BYTES_PER_SECOND: f64 = (32 << 20) as f64;
/// So do those that make the device write so often, whoever writes for them: a sync waits for the discards before it, also
/// that of a metadata server on the same device.
const BUSY_WRITES_PER_SECOND: f64 = 64.0;
/// They count as busy through a pause of this length.
const LINGER: Duration = Duration::from_secs(1);
/// Dead bytes may wait while so many times as much is free.
const FREE_FOR_DEAD: u64 = 8;
/// After a step beside them passes so many times its length.
const REST: u32 = 60;
/// And at least this: the file system discards later, and that is not part of the step's length.
const LEAST_REST: Duration = Duration::from_secs(1);

/// The pace of one disk.
#[derive(Debug, Default)]
pub(super) struct ReclaimPace {
    busy_until: Option<Instant>,
    rests_until: Option<Instant>,
    /// What the disk held when last less than a third of it was dead.
    taken_bytes: u64,
}

/// How much is to be given back now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Amount {
    Nothing,
    OneStep,
    /// Nobody is busy, but whoever comes must not find the disk at it for seconds.
    OnePortion,
    All,
}

impl ReclaimPace {
    /// So many bytes were read and written in the time up to now.
    pub(super) fn served(&mut self, bytes: u64, elapsed: Duration, now: Instant) {
        if bytes as f64 > BUSY_BYTES_PER_SECOND * elapsed.as_secs_f64() {
            self.busy_until = Some(now + LINGER);
        }
    }

    /// The device has written so often in the time up to now, in which no space was given back.
    pub(super) fn device_wrote(&mut self, writes: u64, elapsed: Duration, now: Instant) {
        if writes as f64 > BUSY_WRITES_PER_SECOND * elapsed.as_secs_f64() {
            self.busy_until = Some(now + LINGER);
        }
    }

    pub(super) fn amount(&mut self, dead_bytes: u64, live_bytes: u64, free_bytes: u64, now: Instant) -> Amount {
        if dead_bytes < live_bytes / 2 {
            self.taken_bytes = dead_bytes + live_bytes;
        }
        // Overwrites must not fill a disk with garbage. A removal, however large, takes no more room than was taken.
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
        self.rests_until = Some(begun + LEAST_REST.max(took * REST));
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
