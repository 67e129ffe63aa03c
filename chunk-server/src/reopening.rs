//! Reopens failed disks, because many failures are temporary. Examples are a brief lack of file descriptors or memory,
//! a full thin-provisioned volume, and a loose cable. If a disk keeps failing, the delay before each attempt grows, and
//! the failure is reported to the cluster.

use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::blocking;
use tokio::time::Instant;

use crate::block_store::StoreOptions;
use crate::disk_set::DiskSet;

/// The interval at which the disks are checked.
const TICK: Duration = Duration::from_millis(250);
/// The delays before successive attempts to reopen a disk. The last delay is used for all further attempts.
const RETRY_DELAYS: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(10), Duration::from_secs(60), Duration::from_secs(600)];
/// A disk that has worked for this long counts as healthy again, and its delay is reset.
const WELL_AFTER: Duration = Duration::from_secs(600);

/// The history of attempts to reopen one disk.
#[derive(Debug, Default)]
struct Attempts {
    count: usize,
    /// The time at which the current failure was detected.
    failed_at: Option<Instant>,
    opened_at: Option<Instant>,
}

impl Attempts {
    /// Returns whether the disk should be reopened now.
    fn is_due(&mut self, has_failed: bool, now: Instant) -> bool {
        if !has_failed {
            if self.opened_at.is_some_and(|at| now >= at + WELL_AFTER) {
                *self = Self::default();
            }
            return false;
        }
        let failed_at = *self.failed_at.get_or_insert(now);
        if now < failed_at + RETRY_DELAYS[self.count.min(RETRY_DELAYS.len() - 1)] {
            return false;
        }
        *self = Self { count: self.count + 1, failed_at: None, opened_at: Some(now) };
        true
    }
}

/// Reopens failed disks until the future is dropped.
pub async fn run(disks: Arc<DiskSet>, options: StoreOptions) {
    let mut tries: Vec<Attempts> = disks.slots().iter().map(|_| Attempts::default()).collect();
    loop {
        for (number, (slot, tries)) in disks.slots().iter().zip(&mut tries).enumerate() {
            if tries.is_due(slot.can_return(), Instant::now()) {
                let disks = disks.clone();
                // Reopening can be slow, so it runs in the background. `can_return` is false meanwhile, which prevents
                // a second attempt.
                drop(blocking::run(move || disks.reopen(number, options)));
            }
            if tries.count == 0 {
                slot.expect_return();
            }
        }
        tokio::time::sleep(TICK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_goes_on_failing_rests_longer_each_time() {
        let (mut tries, begun) = (Attempts::default(), Instant::now());
        let mut now = begun;
        let mut pauses = Vec::new();
        for _ in 0..5 {
            let failed = now;
            while !tries.is_due(true, now) {
                now += TICK;
            }
            pauses.push((now - failed).as_secs());
        }
        assert_eq!(pauses, [1, 10, 60, 600, 600]);
        assert!(!tries.is_due(false, now + WELL_AFTER));
        assert_eq!(tries.count, 0, "it is well");
    }
}
