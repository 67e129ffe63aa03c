//! Keeps a server within its disk. As the free space falls, the databases use smaller buffers and files, the log keeps
//! fewer entries, and the space of deleted records returns sooner. A server therefore needs little more than its state.
//! The leader limits the state itself.

mod reserved_blocks;
pub(crate) mod sizes;
pub(crate) mod spare;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_proto::protocol::metadata_space::floor;

use self::sizes::{AMPLE_BYTES, measure};
use self::spare::{Needs, Spare};
use crate::log::LogSpace;
use crate::state_store::StateStore;

/// The interval between two measurements.
const PERIOD: Duration = Duration::from_millis(250);
/// The interval on a disk that writers can fill within a second.
const SHORT_PERIOD: Duration = Duration::from_millis(50);
const SHORT_PERIOD_BELOW_BYTES: u64 = 512 << 20;
/// The log may always keep this much. A member that lacks a purged entry needs room for a second copy of the state.
const MIN_LOG_BYTES: u64 = 2 << 20;
/// What a database needs beyond its unflushed data in order to flush it.
const FLUSH_BYTES: u64 = 2 << 20;
/// A larger state is left to the automatic compactions. Removals that matter to it have enough keys to start them.
const MAX_RECLAIMED_STATE_BYTES: u64 = 1 << 30;
/// The shortest pause between two compactions of the whole state.
const RECLAIM_PAUSE: Duration = Duration::from_secs(1);

/// A measurement of the disk, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    pub(crate) free: u64,
    pub(crate) state: u64,
    floor: u64,
    log: u64,
    unflushed: u64,
}

impl Room {
    #[cfg(test)]
    pub(crate) fn with_free(free: u64) -> Self {
        Self { free, state: 0, floor: 20 << 20, log: 0, unflushed: 0 }
    }

    /// Returns the bytes that the transfer of a snapshot may take, which leave half of the floor free.
    pub(crate) fn for_transfer(&self) -> u64 {
        self.free.saturating_sub(self.floor / 2)
    }

    /// Returns whether the disk can afford a Raft snapshot, which keeps the table files that compactions replace.
    pub(crate) fn keeps_snapshot(&self) -> bool {
        self.free >= (2 * (self.state + self.floor)).min(2 * AMPLE_BYTES)
    }

    /// Returns the size of the newest entries that the log keeps, if it has more than twice as much.
    fn log_limit(&self) -> Option<u64> {
        Some((self.free / 16).max(MIN_LOG_BYTES)).filter(|limit| self.log > 2 * limit)
    }

    /// Returns whether the databases can flush. A flush that fails stops the server.
    fn can_flush(&self) -> bool {
        self.free >= self.unflushed + FLUSH_BYTES
    }

    fn period(&self) -> Duration {
        if self.free < SHORT_PERIOD_BELOW_BYTES { SHORT_PERIOD } else { PERIOD }
    }
}

/// Starts the tasks, which end with the runtime.
pub(crate) fn start(data: &Path, store: &Arc<StateStore>, log: &LogSpace) {
    let (mut spare, data) = (Spare::of(data), PathBuf::from(data));
    repeat(store, log, move |store, log| {
        let (capacity, free) = measure(&data)?;
        let engine = store.engine();
        let (state, of_log) = (engine.footprint(), log.footprint());
        let room = Room {
            free,
            state: state.stored_bytes,
            floor: floor(capacity, state.stored_bytes),
            log: of_log.stored_bytes + of_log.unflushed_bytes,
            unflushed: state.unflushed_bytes + of_log.unflushed_bytes,
        };
        store.set_room(room);
        spare.adjust(Needs { free, floor: room.floor, unflushed: room.unflushed });
        if room.can_flush() {
            engine.fit(free);
            log.fit(free, room.log_limit().is_none());
        }
        Some(room.period())
    });
    let mut compacted = None;
    repeat(store, log, move |store, log| {
        let (room, begun) = (store.room()?, Instant::now());
        if let Some(limit) = room.log_limit() {
            store.shorten_log(log.newest_beyond(limit).unwrap_or(0));
            // A compaction copies the entries that are not purged.
            let purged = log.purged();
            let fits = || log.newest_beyond((room.free / 4).max(2 * MIN_LOG_BYTES).min(room.free / 2)).is_none();
            if purged != compacted && room.can_flush() && fits() {
                log.compact();
                compacted = purged;
            }
        }
        Some(room.period().max(begun.elapsed() * 4))
    });
    repeat(store, log, |store, _| {
        let (room, begun) = (store.room()?, Instant::now());
        let is_urgent = room.free < room.floor + room.floor / 2;
        let is_useful = is_urgent || room.free < AMPLE_BYTES.min(8 * room.state);
        if is_useful && room.state <= MAX_RECLAIMED_STATE_BYTES && room.can_flush() {
            store.engine().reclaim(room.free, is_urgent);
        }
        Some(RECLAIM_PAUSE.max(begun.elapsed() * 4))
    });
}

/// Repeats blocking work, which returns the pause before its next run, or `None` if the free space is unknown.
fn repeat(
    store: &Arc<StateStore>,
    log: &LogSpace,
    mut work: impl FnMut(&StateStore, &LogSpace) -> Option<Duration> + Send + 'static,
) {
    let (store, log) = (store.clone(), log.clone());
    let mut work: Box<dyn FnMut() -> Option<Duration> + Send> = Box::new(move || work(&store, &log));
    cairn_runtime::task::spawn(async move {
        while let Ok((pause, returned)) = cairn_runtime::blocking::run(move || (work(), work)).await {
            work = returned;
            tokio::time::sleep(pause.unwrap_or(PERIOD)).await;
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(free_mib: u64, state_mib: u64, log_mib: u64) -> Room {
        Room { state: state_mib << 20, log: log_mib << 20, ..Room::with_free(free_mib << 20) }
    }

    #[test]
    fn the_log_is_limited_once_it_takes_an_eighth_of_the_free_space() {
        let limit = |(free, log)| room(free, 0, log).log_limit().map(|bytes| bytes >> 20);
        assert_eq!([(1600, 200), (1600, 201), (0, 4), (0, 5)].map(limit), [None, Some(100), None, Some(2)]);
    }

    #[test]
    fn a_snapshot_is_kept_only_with_room_for_a_second_state() {
        let keeps = |(free, state)| room(free, state, 0).keeps_snapshot();
        assert_eq!([(99, 30), (100, 30), (8191, 50_000), (8192, 50_000)].map(keeps), [false, true, false, true]);
    }
}
