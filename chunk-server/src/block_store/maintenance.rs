//! The background thread of a disk. It periodically flushes the index, reclaims the space of deleted blocks, and scrubs
//! the disk. The scrub slowly reads every record, so that corruption is found before the last intact replica is lost.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_proto::ids::Generation;
use parking_lot::{Condvar, Mutex};

use super::reclaim::Reclaimer;
use super::reclaim_pace::{Amount, ReclaimPace};
use super::scrub::Scrub;
use super::shared::Shared;
use super::writer::WriteHandle;

/// The interval at which the thread checks for work.
const TICK: Duration = Duration::from_millis(250);

/// The maximum number of segments in which space is reclaimed per tick.
const SEGMENTS_AT_ONCE: usize = 64;
/// The number of bytes that an idle disk with enough free space reclaims per tick. The limit exists because a
/// concurrent sync must wait until the device has discarded the freed space.
const PORTION_BYTES: u64 = 32 << 20;

/// Live records are copied out of mostly dead segments at this rate, unless the disk is nearly full.
const REWRITTEN_BYTES_PER_SECOND: u64 = 64 << 20;

/// A handle to the thread. Dropping the handle stops the thread.
pub(super) struct Maintenance {
    stop: Arc<Stop>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Stop {
    stopped: Mutex<bool>,
    changed: Condvar,
}

impl Stop {
    /// Waits for at most `time`, and returns true if the thread must stop.
    fn wait(&self, time: Duration) -> bool {
        let mut stopped = self.stopped.lock();
        if !*stopped {
            self.changed.wait_for(&mut stopped, time);
        }
        *stopped
    }
}

impl Maintenance {
    /// Starts the thread.
    pub(super) fn start(
        shared: Arc<Shared>,
        reclaimer: Arc<Mutex<Reclaimer>>,
        writer: WriteHandle,
    ) -> std::io::Result<Self> {
        let stop = Arc::new(Stop::default());
        let stop_of_thread = stop.clone();
        let thread = std::thread::Builder::new()
            .name("maintenance".to_owned())
            .spawn(move || run(&shared, &reclaimer, &writer, &stop_of_thread))?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        *self.stop.stopped.lock() = true;
        self.stop.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // A panic of this thread stops the maintenance, but loses no acknowledged data.
            let _ = thread.join();
        }
    }
}

fn run(shared: &Shared, reclaimer: &Mutex<Reclaimer>, writer: &WriteHandle, stop: &Stop) {
    let mut pace = ReclaimPace::default();
    let mut scrub = Scrub::new(shared);
    let mut flushed = Instant::now();
    let mut ticked = Instant::now();
    loop {
        let before = shared.segments.disk().device_writes();
        if stop.wait(TICK) {
            return;
        }
        if let Some((before, after)) = before.zip(shared.segments.disk().device_writes()) {
            pace.device_wrote(after.saturating_sub(before), TICK, Instant::now());
        }
        if flushed.elapsed() >= shared.options.index_flush_interval && shared.take_dirty() {
            if shared.flush_index(Duration::ZERO).is_err() {
                // The flush is retried later. Until it succeeds, a restart has to scan more of the segments.
                shared.index_is_dirty();
            }
            flushed = Instant::now();
        }
        let elapsed = ticked.elapsed().min(Duration::from_secs(1));
        ticked = Instant::now();
        let served = shared.served_bytes.swap(0, Ordering::Relaxed);
        pace.served(served, elapsed, ticked);
        // Reclaim nothing until the disk has a base generation, which it gets when the cluster starts collecting
        // garbage. Until then, an upgrade from release 0.1.0 may be rolled back, and that release expects every
        // segment to exist.
        if shared.index.base() != Generation(0) {
            reclaim(shared, &mut reclaimer.lock(), writer, &mut pace, elapsed);
        }
        let budget = shared.options.scrub_bytes_per_second as f64 * elapsed.as_secs_f64();
        if budget >= 1.0 && shared.health.failure().is_none() {
            scrub.run(shared, budget as u64, served);
        }
    }
}

/// Reclaims the space of dead records. `elapsed` is the time since the last tick, and limits how much data is copied
/// out of mostly dead segments.
fn reclaim(
    shared: &Shared,
    reclaimer: &mut Reclaimer,
    writer: &WriteHandle,
    pace: &mut ReclaimPace,
    elapsed: Duration,
) {
    let (now, free) = (Instant::now(), shared.free_space().for_puts(false));
    let live = shared.index.live_bytes();
    let amount = pace.amount(shared.occupancy.total().saturating_sub(live), live, free, now);
    let deferred = match amount {
        Amount::All => None,
        Amount::OnePortion => reclaimer.deferrable(shared).filter(|bytes| *bytes > PORTION_BYTES),
        Amount::OneStep | Amount::Nothing => reclaimer.deferrable(shared),
    };
    let as_good_as_free = deferred.filter(|_| shared.segments.disk().holes_free_space());
    shared.deferred_bytes.store(as_good_as_free.unwrap_or(0), Ordering::Relaxed);
    if let Some(deferred) = deferred {
        if amount == Amount::OnePortion {
            reclaimer.portion(shared, PORTION_BYTES);
        } else if amount == Amount::OneStep {
            reclaimer.step(shared);
            // Copy live records out of old segments only when no holes remain to be punched, because the holes may free
            // enough space to make the copying unnecessary.
            if deferred == 0 {
                reclaimer.rewriter.run(shared, writer, 1);
            }
            pace.stepped(now, now.elapsed());
        }
        return;
    }
    reclaimer.run(shared, SEGMENTS_AT_ONCE);
    let rate = if shared.is_nearly_full() { u64::MAX } else { REWRITTEN_BYTES_PER_SECOND };
    reclaimer.rewriter.run(shared, writer, (rate as f64 * elapsed.as_secs_f64()) as u64);
}
