//! Decides when a client takes turns with other writers of a file, and how long its own turn lasts. A turn helps only
//! if the application keeps writing throughout the turn, so the decision depends on the pace of the writes. Each write
//! earns credit, and the time between writes uses the credit up. No guarantee depends on these decisions: they only
//! delay a request or the handling of a recall.

use std::time::Duration;

use cairn_proto::tunables::tunables;

/// The credit that a write earns for each `WRITE_UNIT` of data. This credit is less than the duration of an unbuffered
/// write. If an application's credit grows, the application is therefore writing faster than unbuffered writes would
/// allow.
const CREDIT_PER_WRITE: Duration = Duration::from_millis(2);
const WRITE_UNIT: usize = 64 << 10;
/// With at least this much credit, the client is a streaming writer, which is willing to wait for its turn.
const STREAMING_CREDIT: Duration = Duration::from_millis(16);
/// The maximum credit. A longer pause between writes uses up all credit and therefore ends a turn.
const MAX_CREDIT: Duration = Duration::from_millis(40);
/// The maximum time for which a client delays a recall.
const LONGEST_TURN: Duration = Duration::from_millis(250);
/// A turn was not worth its cost if the application stopped after fewer writes than this. Such an application is
/// probably waiting for the writer on the other client, so this client stops taking turns for `RETRY_DELAY`.
const USEFUL_WRITES: u64 = 32;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The pace at which applications write to one file.
#[derive(Clone, Copy, Debug, Default)]
pub struct WritePace {
    /// The credit at the time `updated`.
    credit: Duration,
    updated: Duration,
    /// The number of writes that wait for the cluster. Their waiting uses no credit.
    waiting: u32,
    writes: u64,
    bytes: u64,
    /// Whether the latest recall of the exclusive lease allowed this client to finish its turn.
    is_recalled_in_turn: bool,
    /// The client is not a streaming writer before this time.
    not_before: Duration,
}

/// A turn, which is measured from the arrival of the recall.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    began: Duration,
    before: WritePace,
}

impl WritePace {
    fn credit_at(&self, now: Duration) -> Duration {
        let idle = if self.waiting == 0 { now.saturating_sub(self.updated) } else { Duration::ZERO };
        self.credit.saturating_sub(idle)
    }

    fn update(&mut self, now: Duration) {
        (self.credit, self.updated) = (self.credit_at(now), now);
    }

    /// Records that a write begins to wait for the cluster.
    pub fn begin_wait(&mut self, now: Duration) {
        self.update(now);
        self.waiting += 1;
    }

    /// Records that a write no longer waits.
    pub fn end_wait(&mut self, now: Duration) {
        self.update(now);
        self.waiting -= 1;
    }

    /// Records a completed write.
    pub fn wrote(&mut self, bytes: usize, now: Duration) {
        self.update(now);
        self.credit = MAX_CREDIT.min(self.credit + CREDIT_PER_WRITE * bytes.div_ceil(WRITE_UNIT) as u32);
        self.writes += 1;
        self.bytes += bytes as u64;
    }

    /// Records a completed unbuffered write. In addition to the normal credit, the write earns half of its duration as
    /// credit. The slower such writes are, the longer an application may pause between them and still gain from a turn.
    pub fn wrote_unbuffered(&mut self, bytes: usize, took: Duration, now: Duration) {
        self.wrote(bytes, now);
        self.credit = MAX_CREDIT.min(self.credit + took / 2);
    }

    /// Records an fsync. An application that syncs every few writes gains nothing from buffering.
    pub fn synced(&mut self) {
        self.credit = Duration::ZERO;
    }

    /// Returns whether this client is a streaming writer, which is willing to wait for its turn.
    pub fn is_streaming(&self, now: Duration) -> bool {
        self.credit_at(now) >= STREAMING_CREDIT && now >= self.not_before
    }

    /// Returns whether a client that has just released the lease requests its next turn immediately.
    pub fn wants_next_turn(&self, now: Duration) -> bool {
        self.is_recalled_in_turn && self.is_streaming(now)
    }

    /// Records a recall of the exclusive lease. If `in_turn` is false, the recall also ends any turn that is in
    /// progress.
    pub fn recalled(&mut self, in_turn: bool, now: Duration) -> Turn {
        self.is_recalled_in_turn = in_turn;
        Turn { began: now, before: *self }
    }

    /// Returns whether the client continues to write instead of handling the recall.
    pub fn continues(&mut self, Turn { began, before }: &Turn, now: Duration) -> bool {
        let is_full = self.bytes - before.bytes >= tunables().turn_blocks * tunables().block_bytes;
        if !self.is_recalled_in_turn || is_full || now >= *began + LONGEST_TURN {
            return false;
        }
        let is_writing = self.waiting > 0 || !self.credit_at(now).is_zero();
        if !is_writing && before.is_streaming(*began) && self.writes - before.writes < USEFUL_WRITES {
            self.not_before = now + RETRY_DELAY;
        }
        is_writing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the pace after writes of 64 KiB at the time 0.
    fn after(writes: usize) -> WritePace {
        let mut pace = WritePace::default();
        (0..writes).for_each(|_| pace.wrote(WRITE_UNIT, ms(0)));
        pace
    }

    #[test]
    fn only_writes_in_quick_succession_make_a_streaming_writer() {
        assert!(!after(7).is_streaming(ms(0)) && after(8).is_streaming(ms(0)));
        assert!(after(100).is_streaming(ms(24)) && !after(100).is_streaming(ms(25)));
        for (pause, is_streaming) in [(1, true), (2, false)] {
            let mut pace = WritePace::default();
            (1..=100).for_each(|write| pace.wrote(100, ms(write * pause)));
            assert_eq!(pace.is_streaming(ms(100 * pause)), is_streaming);
        }
        let mut pace = after(8);
        pace.begin_wait(ms(0));
        pace.end_wait(ms(900));
        assert!(pace.is_streaming(ms(900)), "waiting for the cluster is no pause");
        pace.synced();
        assert!(!pace.is_streaming(ms(900)));
    }

    #[test]
    fn slow_unbuffered_writes_allow_longer_pauses() {
        for (pause, is_streaming) in [(6, true), (7, false)] {
            let mut pace = WritePace::default();
            (1..=100).for_each(|write| pace.wrote_unbuffered(100, ms(10), ms(write * pause)));
            assert_eq!(pace.is_streaming(ms(100 * pause)), is_streaming);
        }
    }

    #[test]
    fn a_turn_ends_when_it_is_full_or_long_or_another_recall_arrives() {
        let mut pace = after(8);
        pace.begin_wait(ms(0));
        let turn = pace.recalled(true, ms(0));
        assert!(pace.continues(&turn, ms(249)) && !pace.continues(&turn, ms(250)));

        let mut interrupted = pace;
        interrupted.recalled(false, ms(1));
        assert!(!interrupted.continues(&turn, ms(1)) && !interrupted.wants_next_turn(ms(1)));

        pace.wrote((tunables().turn_blocks * tunables().block_bytes - 1) as usize, ms(1));
        assert!(pace.continues(&turn, ms(1)));
        pace.wrote(1, ms(1));
        assert!(!pace.continues(&turn, ms(1)) && pace.wants_next_turn(ms(1)));
    }

    #[test]
    fn a_pause_ends_a_turn_and_a_wasted_turn_is_not_repeated_for_a_second() {
        for writes in [USEFUL_WRITES - 1, USEFUL_WRITES] {
            let mut pace = after(8);
            let turn = pace.recalled(true, ms(0));
            (0..writes).for_each(|_| pace.wrote(1, ms(0)));
            assert!(pace.continues(&turn, ms(39)) && !pace.continues(&turn, ms(40)));
            pace.wrote(1 << 20, ms(1039));
            assert_eq!(pace.is_streaming(ms(1039)), writes == USEFUL_WRITES);
            assert!(pace.is_streaming(ms(1040)));
        }
        let mut idle = WritePace::default();
        let turn = idle.recalled(true, ms(0));
        assert!(!idle.continues(&turn, ms(0)));
        idle.wrote(1 << 20, ms(1));
        assert!(idle.is_streaming(ms(1)), "a holder that was not writing has wasted nobody's time");
    }
}
