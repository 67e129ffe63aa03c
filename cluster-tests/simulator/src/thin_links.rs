//! Links with limited bandwidth in both directions. A long message queues behind earlier ones. A short message does
//! not, because a real link interleaves the packets of several streams.

use std::collections::BTreeMap;
use std::time::Duration;

/// Messages up to this length do not queue.
const SHORT: u64 = 4096;

/// All links that are or were limited, by machine number.
#[derive(Default)]
pub(crate) struct ThinLinks(BTreeMap<usize, Thin>);

#[derive(Default)]
struct Thin {
    /// `None` means that the limit was removed.
    bytes_per_second: Option<u64>,
    outward: Lane,
    inward: Lane,
}

/// One direction.
#[derive(Default)]
struct Lane {
    free_at: u64,
    /// The total time spent on long messages up to `free_at`, in nanoseconds.
    busy: u64,
}

impl Lane {
    /// Accepts a message at the time `now`, and returns how long it takes until the message is fully transmitted.
    fn pass(&mut self, now: u64, bytes: u64, bytes_per_second: u64) -> u64 {
        let length = bytes * 1_000_000_000 / bytes_per_second;
        if bytes <= SHORT {
            return length;
        }
        self.free_at = self.free_at.max(now) + length;
        self.busy += length;
        self.free_at - now
    }

    fn carried(&self, now: u64) -> u64 {
        self.busy.saturating_sub(self.free_at.saturating_sub(now))
    }
}

impl ThinLinks {
    /// Limits a machine's bandwidth, or removes the limit.
    pub(crate) fn set(&mut self, node: usize, bytes_per_second: Option<u64>) {
        self.0.entry(node).or_default().bytes_per_second = bytes_per_second;
    }

    /// Returns how much longer a message takes than on an unlimited link.
    pub(crate) fn delay(&mut self, now: u64, from: usize, to: usize, bytes: u64) -> u64 {
        let mut delay = 0;
        for (node, is_outward) in [(from, true), (to, false)] {
            let Some(thin) = self.0.get_mut(&node) else { continue };
            let Some(rate) = thin.bytes_per_second else { continue };
            let lane = if is_outward { &mut thin.outward } else { &mut thin.inward };
            delay += lane.pass(now + delay, bytes, rate);
        }
        delay
    }

    /// Returns the longest time that any limited link of these machines has spent transmitting long messages.
    pub(crate) fn moving(&self, now: u64, nodes: impl Iterator<Item = usize>) -> Duration {
        let links = nodes.filter_map(|node| self.0.get(&node));
        let carried = links.map(|thin| thin.outward.carried(now).max(thin.inward.carried(now)));
        Duration::from_nanos(carried.max().unwrap_or(0))
    }
}
