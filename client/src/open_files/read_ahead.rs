//! Decides how far to read ahead of each sequential stream, and holds that data until the stream has passed it.
//! `docs/design/reading.md` gives the reasons for the rules.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::extent::Extent;
use cairn_proto::tunables::tunables;
use cairn_runtime::throughput::Throughput;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::next_page::NextPage;
use super::read_pattern::{ReadPattern, Stream, tolerance};
use crate::blocks::block_reader::BlockReader;
use crate::blocks::prefetch::Prefetch;

/// The interval at which a window checks whether its stream has read anything. If not, the window is closed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The budget for prefetches with the default memory. A larger budget allows a proportionally longer window.
const USUAL_BUDGET_BYTES: u64 = 64 << 20;
/// A window is at most this many times as long as with the default memory.
const MAX_GROWTH: u64 = 16;

/// Returns the length that the window of a fast stream can reach with this budget for prefetches.
pub(crate) fn longest_window(budget: u64) -> u64 {
    let counted = budget.clamp(USUAL_BUDGET_BYTES, MAX_GROWTH * USUAL_BUDGET_BYTES);
    (tunables().read_ahead_bytes * counted / USUAL_BUDGET_BYTES).min(budget / 2)
}

/// The sequential streams of one handle.
#[derive(Default)]
pub struct Streams(Mutex<ReadPattern<OpenWindow>>);

impl fmt::Debug for Streams {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Streams").finish_non_exhaustive()
    }
}

/// The prefetched data of one stream.
struct Window {
    /// The prefetches in the order of the file, each with the offset at which the stream no longer needs it.
    held: VecDeque<(u64, Arc<Prefetch>)>,
    held_bytes: u64,
    /// How fast the stream passes prefetched data.
    speed: Throughput,
    /// The offset up to which the file has been prefetched.
    end: u64,
    next_page: NextPage,
    is_used: bool,
    _share: Arc<()>,
}

/// Refers to a window. A task owns the window, and ends when this value is dropped or the stream is idle.
struct OpenWindow {
    window: Weak<Mutex<Window>>,
    task: AbortHandle,
}

impl Drop for OpenWindow {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Keeps the prefetched data for a read in memory until that read has finished.
#[derive(Default)]
pub(crate) struct Held {
    _window: Option<Arc<Mutex<Window>>>,
    _prefetches: Vec<Arc<Prefetch>>,
}

/// The read-ahead of all streams of a client.
pub(crate) struct ReadAhead {
    blocks: Arc<BlockReader>,
    runtime: Handle,
    /// Every window has a reference to this value, so that the windows can be counted.
    shares: Arc<()>,
}

impl ReadAhead {
    /// Creates the read-ahead for a block reader. Its tasks run on the current runtime.
    pub(crate) fn new(blocks: Arc<BlockReader>) -> Self {
        Self { blocks, runtime: Handle::current(), shares: Arc::default() }
    }

    /// Records a read of a file with `size` stored bytes, and starts the fetches that are due. `known` returns the first
    /// cached extents of a range, and the offset up to which they are complete. `approach` is told the range that
    /// the window will reach next. This function never waits.
    pub(crate) fn advance(
        &self,
        streams: &Streams,
        (read, size): (Range<u64>, u64),
        known: impl FnOnce(Range<u64>) -> (Vec<Extent>, u64),
        approach: impl FnOnce(&mut NextPage, Range<u64>),
    ) -> Held {
        if size <= tunables().read_ahead_after_bytes {
            let mut prefetches = Vec::new();
            if read.contains(&tunables().header_bytes) && read.end < size {
                self.blocks.prefetch(&known(read.start..size).0, true, &mut prefetches);
            }
            return Held { _window: None, _prefetches: prefetches };
        }
        let mut pattern = streams.0.lock();
        let Some(stream) = pattern.observe(&read) else { return Held::default() };
        let open = stream.window.as_ref().and_then(|open| open.window.upgrade());
        if read.end >= size {
            stream.window = None;
            return Held { _window: open, _prefetches: Vec::new() };
        }
        let window = open.unwrap_or_else(|| self.open_window(stream));
        self.move_window(&mut window.lock(), &stream.passed, (read, size), known, approach);
        Held { _window: Some(window), _prefetches: Vec::new() }
    }

    fn open_window(&self, stream: &mut Stream<OpenWindow>) -> Arc<Mutex<Window>> {
        let share = self.shares.clone();
        let window = Window {
            held: VecDeque::new(),
            held_bytes: 0,
            speed: Throughput::default(),
            end: 0,
            next_page: NextPage::new(self.runtime.clone()),
            is_used: true,
            _share: share,
        };
        let window = Arc::new(Mutex::new(window));
        let owned = window.clone();
        let task = cairn_runtime::task::spawn_on(&self.runtime, async move {
            while std::mem::take(&mut owned.lock().is_used) {
                tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
            }
        });
        stream.window = Some(OpenWindow { window: Arc::downgrade(&window), task: task.abort_handle() });
        window
    }

    fn move_window(
        &self,
        window: &mut Window,
        passed: &Range<u64>,
        (read, size): (Range<u64>, u64),
        known: impl FnOnce(Range<u64>) -> (Vec<Extent>, u64),
        approach: impl FnOnce(&mut NextPage, Range<u64>),
    ) {
        window.is_used = true;
        let behind = read.start.saturating_sub(tolerance(&read));
        let held_before = window.held_bytes;
        while let Some((_, prefetch)) = window.held.pop_front_if(|(end, _)| *end <= behind) {
            window.held_bytes -= prefetch.bytes();
        }
        let (budget, windows) = (self.blocks.prefetch_budget(), Arc::strong_count(&self.shares) - 1);
        let (share, run) = (budget / windows.max(1) as u64, passed.end - passed.start);
        // A long window holds only half a second of data. On a slow link, its blocks would delay each other.
        let useful = (window.speed.add(held_before - window.held_bytes) / 2).max(tunables().read_ahead_bytes);
        // The other half of the share is for the data that is being read.
        let length = (run.min(share) / 2).min(useful).min(longest_window(budget));
        // The window moves in aligned steps, so that it needs few requests, and each asks for a part of one block.
        let step = (1_u64 << (length / 2).max(1).ilog2()).min(tunables().block_bytes);
        let wanted = window.end.max(read.start)..((passed.end + length) / step * step).min(size);
        if wanted.is_empty() || window.held_bytes >= share {
            return;
        }
        // A stream that is limited by latency passes one window in the time of a query.
        approach(&mut window.next_page, wanted.end..(wanted.end + 2 * length).min(size));
        let ((extents, end), mut started) = (known(wanted), Vec::new());
        // A long stream would replace everything in the cache, including its own beginning.
        if self.blocks.prefetch(&extents, run <= budget, &mut started) {
            window.end = end;
        }
        for prefetch in started {
            match window.held.iter_mut().rfind(|(_, held)| Arc::ptr_eq(held, &prefetch)) {
                Some((needed_until, _)) => *needed_until = end,
                None => {
                    window.held_bytes += prefetch.bytes();
                    window.held.push_back((end, prefetch));
                }
            }
        }
    }
}
