//! Decides when large writes do without a file's exclusive lease. Turns limit a file to the link of one client, while
//! unbuffered writes use the links of all its writers at once. They are faster if their commits are short compared with
//! their uploads. No guarantee depends on this decision, because it only delays a request for the lease.

use std::time::Duration;

use cairn_proto::ids::DataVersion;
use cairn_proto::limits::TURN;
use cairn_proto::tunables::tunables;

/// The number of writes that are sent unbuffered as a trial, and again for each that has used its link well.
const TRIAL_WRITES: u8 = 4;
/// At most this many unbuffered writes follow the last one that has used its link well.
const MOST_WRITES: u8 = 16;
/// A write has used its link well if the upload took more than this many times as long as the commit. That is not so on
/// a fast link, or if the commit has waited for another client's turn.
const UPLOAD_TO_COMMIT: u32 = 4;

/// The course of a write that was not buffered.
#[derive(Clone, Copy, Debug)]
pub struct UnbufferedWrite {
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
    /// The number of unbuffered writes after which a large one requests the lease.
    remaining: u8,
    /// The data version that the latest unbuffered write has produced.
    version: Option<DataVersion>,
}

impl LargeWrites {
    /// Records that another client may be writing the file.
    pub fn begin_trial(&mut self) {
        self.remaining = self.remaining.max(TRIAL_WRITES);
    }

    /// Returns whether a write of this length does not request the lease.
    pub fn avoids_lease(&self, bytes: usize) -> bool {
        self.remaining > 0 && (self.was_large || is_large(bytes))
    }

    /// Records a write, buffered or not.
    pub fn wrote(&mut self, bytes: usize) {
        self.was_large = is_large(bytes);
    }

    /// Records that the latest write was not buffered. Returns whether another client has changed the file's data since
    /// the previous such write, without making this one wait for a turn.
    pub fn committed(&mut self, write: UnbufferedWrite) -> bool {
        let is_shared = self.version.replace(write.version).is_some_and(|previous| previous.0 + 1 < write.version.0);
        self.remaining = match is_shared && self.was_large && write.upload > UPLOAD_TO_COMMIT * write.commit {
            true => MOST_WRITES.min(self.remaining + TRIAL_WRITES),
            false => self.remaining.saturating_sub(1),
        };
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
    const SLOW_UPLOAD: Duration = Duration::from_millis(9);
    const LARGE: usize = 1 << 20;

    /// Records an unbuffered write that follows this many commits of other clients.
    fn write(writes: &mut LargeWrites, bytes: usize, others: u64, (upload, commit): (Duration, Duration)) -> bool {
        let version = DataVersion(writes.version.map_or(0, |previous| previous.0) + others + 1);
        writes.wrote(bytes);
        writes.committed(UnbufferedWrite { version, upload, commit })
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
        for (others, upload, expected) in [(1, SLOW_UPLOAD, 100), (0, SLOW_UPLOAD, 4), (1, 4 * COMMIT, 4)] {
            assert_eq!(unbuffered(&mut in_trial(), others, upload), expected, "{others} others, {upload:?}");
        }
    }

    #[test]
    fn the_last_writer_requests_the_lease_soon() {
        let mut writes = in_trial();
        assert_eq!([3, 0].map(|others| unbuffered(&mut writes, others, SLOW_UPLOAD)), [100, 16]);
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
