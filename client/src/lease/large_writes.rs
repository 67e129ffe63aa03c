//! Decides when large writes do without a file's exclusive lease. Turns limit a file to the link of one client, while
//! unbuffered writes use the links of all its writers at once. They are faster if their commits are short compared with
//! their uploads. No guarantee depends on this decision, because it only delays a request for the lease.

use std::time::Duration;

use cairn_proto::ids::DataVersion;
use cairn_proto::limits::TURN;
use cairn_proto::tunables::tunables;

/// The number of large writes that are sent unbuffered as a trial. The first ones may still wait for others' turns.
const TRIAL_WRITES: u8 = 4;
/// The number of further ones that a write earns by using its link well.
const EARNED_WRITES: u8 = 2;
/// At most this many unbuffered large writes follow the last one that has used its link well.
const MOST_WRITES: u8 = 8;
/// A write has used its link well if the upload took more than this many times as long as the commit. That is not so on
/// a fast link, or if the commit has waited for another client's turn. Busy processors alone give a factor of about five.
const UPLOAD_TO_COMMIT: u32 = 8;

/// The course of a write that was not buffered.
#[derive(Clone, Copy, Debug)]
pub struct UnbufferedWrite {
    /// The length of the write.
    pub bytes: usize,
    /// The data version that the commit has produced.
    pub version: DataVersion,
    /// The duration of the upload.
    pub upload: Duration,
    /// The duration of the commit.
    pub commit: Duration,
}

/// The large writes to one file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LargeWrites {
    /// Whether the latest write was large. Linux splits a write from an unaligned buffer, so its small rest may follow.
    was_large: bool,
    /// The number of large writes that precede the next request for the lease.
    remaining: u8,
    was_recalled: bool,
    /// The data version that the latest unbuffered write has produced.
    version: Option<DataVersion>,
}

impl LargeWrites {
    /// Records that another client may be writing the file.
    pub fn begin_trial(&mut self) {
        self.remaining = self.remaining.max(TRIAL_WRITES);
    }

    /// Records a recall of the lease. The first may come from another writer's open, which does not wait for a turn.
    pub(super) fn recalled(&mut self, in_turn: bool) {
        if !std::mem::replace(&mut self.was_recalled, true) || in_turn {
            self.begin_trial();
        }
    }

    /// Returns whether a write of this length does not request the lease.
    pub fn avoids_lease(&self, bytes: usize) -> bool {
        self.remaining > 0 && (self.was_large || is_large(bytes))
    }

    /// Records a buffered write.
    pub(super) fn wrote(&mut self, bytes: usize) {
        self.was_large = is_large(bytes);
    }

    /// Records a write that was not buffered. Returns whether another client has changed the file's data since
    /// the previous such write, without making this one wait for a turn.
    pub(super) fn committed(&mut self, write: UnbufferedWrite) -> bool {
        self.wrote(write.bytes);
        let is_shared = self.version.replace(write.version).is_some_and(|previous| previous.0 + 1 < write.version.0);
        if self.was_large {
            self.remaining = match is_shared && write.upload > UPLOAD_TO_COMMIT * write.commit {
                true => MOST_WRITES.min(self.remaining + EARNED_WRITES),
                false => self.remaining.saturating_sub(1),
            };
        }
        is_shared && write.commit < write.upload + TURN
    }
}

fn is_large(bytes: usize) -> bool {
    bytes > tunables().forwarded_above_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: Duration = Duration::from_millis(2);
    const SLOW_UPLOAD: Duration = Duration::from_millis(17);
    const LARGE: usize = 1 << 20;

    /// Records an unbuffered write that follows this many commits of other clients.
    fn write(writes: &mut LargeWrites, bytes: usize, others: u64, (upload, commit): (Duration, Duration)) -> bool {
        let version = DataVersion(writes.version.map_or(0, |previous| previous.0) + others + 1);
        writes.committed(UnbufferedWrite { bytes, version, upload, commit })
    }

    /// Returns how many of 100 large writes precede the first request for the lease.
    fn unbuffered(writes: &mut LargeWrites, others: u64, upload: Duration) -> usize {
        let is_unbuffered = |_: &usize| {
            let avoids_lease = writes.avoids_lease(LARGE);
            write(writes, LARGE, others, (upload, COMMIT));
            avoids_lease
        };
        (0..100).take_while(is_unbuffered).count()
    }

    fn in_trial() -> LargeWrites {
        let mut writes = LargeWrites::default();
        writes.begin_trial();
        writes
    }

    #[test]
    fn a_trial_continues_only_beside_another_writer_and_on_a_slow_link() {
        assert!(!LargeWrites::default().avoids_lease(LARGE));
        for (others, upload, expected) in [(1, SLOW_UPLOAD, 100), (0, SLOW_UPLOAD, 4), (1, 8 * COMMIT, 4)] {
            assert_eq!(unbuffered(&mut in_trial(), others, upload), expected, "{others} others, {upload:?}");
        }
    }

    #[test]
    fn only_the_first_recall_and_the_end_of_a_turn_begin_a_trial() {
        let mut writes = LargeWrites::default();
        let trials = [false, false, true].map(|in_turn| {
            writes.recalled(in_turn);
            unbuffered(&mut writes, 0, SLOW_UPLOAD)
        });
        assert_eq!(trials, [4, 0, 4]);
    }

    #[test]
    fn the_last_writer_requests_the_lease_soon() {
        let mut writes = in_trial();
        assert_eq!([3, 0].map(|others| unbuffered(&mut writes, others, SLOW_UPLOAD)), [100, 8]);
    }

    #[test]
    fn a_small_write_avoids_the_lease_only_as_the_rest_of_a_large_one() {
        let (mut writes, small) = (in_trial(), tunables().forwarded_above_bytes);
        assert!(!writes.avoids_lease(small) && writes.avoids_lease(small + 1));
        for _ in 0..100 {
            write(&mut writes, LARGE - 48, 3, (SLOW_UPLOAD, COMMIT));
            assert!(writes.avoids_lease(48));
            write(&mut writes, 48, 0, (COMMIT, COMMIT));
            assert!(writes.avoids_lease(LARGE) && !writes.avoids_lease(48));
        }
    }

    #[test]
    fn a_commit_shows_another_unbuffered_writer_unless_it_has_waited_for_a_turn() {
        let (mut writes, waited) = (LargeWrites::default(), SLOW_UPLOAD + TURN);
        let commits = [(1, COMMIT), (0, COMMIT), (1, waited - Duration::from_micros(1)), (1, waited)];
        let shown = commits.map(|(others, commit)| write(&mut writes, 1, others, (SLOW_UPLOAD, commit)));
        assert_eq!(shown, [false, false, true, false]);
    }
}
