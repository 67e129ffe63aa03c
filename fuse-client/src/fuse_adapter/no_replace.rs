//! `RENAME_NOREPLACE` for languages that cannot call renameat2(2), such as Java. After a thread has read the virtual
//! extended attribute `user.cairn.noreplace` of any inode, that thread's plain renames on this mount fail with EEXIST
//! instead of replacing their target. The kernel still checks permissions and moves its cached entries, as for any
//! rename.
//!
//! The setting lasts as long as the thread. It cannot apply to one request only, because the kernel repeats a rename
//! that has failed with ESTALE.

use std::collections::HashMap;
use std::io;

use parking_lot::Mutex;

use super::caller_task::sees_callers;

/// The name of the attribute.
pub(super) const NAME: &[u8] = b"user.cairn.noreplace";
/// Threads that have ended are removed when the table has doubled, but not before it has this many entries.
const PRUNE_FROM: usize = 64;

/// The threads whose renames never replace a directory entry.
#[derive(Default)]
pub(super) struct NoReplaceThreads(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The start time of each thread, which distinguishes it from a later thread with the same ID.
    started: HashMap<u32, u64>,
    /// The number of entries that were left by the last removal.
    kept: usize,
}

impl NoReplaceThreads {
    /// Adds a thread. Returns false if the client cannot identify the thread.
    pub(super) fn add(&self, thread: u32) -> bool {
        let Some(started) = start_time(thread).ok().filter(|_| sees_callers()) else { return false };
        let mut table = self.0.lock();
        if table.started.len() >= PRUNE_FROM.max(2 * table.kept) {
            table.started.retain(|thread, started| !has_ended(*thread, *started));
            table.kept = table.started.len();
        }
        table.started.insert(thread, started);
        true
    }

    /// Returns whether the thread was added.
    pub(super) fn contains(&self, thread: u32) -> bool {
        let started = self.0.lock().started.get(&thread).copied();
        started.is_some_and(|started| !has_ended(thread, started))
    }
}

/// Returns true only if it is certain that the thread has ended, because a wrong answer would let it replace a file.
fn has_ended(thread: u32, started: u64) -> bool {
    start_time(thread).map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |now| now != started)
}

/// Returns the time at which a thread started, in clock ticks since the boot.
fn start_time(thread: u32) -> io::Result<u64> {
    // Unlike /proc/TID/stat, this file does not add up the times of all threads of the process.
    let stat = std::fs::read(format!("/proc/{thread}/task/{thread}/stat"))?;
    // The second field is the thread's name, which may contain any byte. The start time is the 22nd field.
    let stat = String::from_utf8_lossy(&stat);
    let field = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_ascii_whitespace().nth(19));
    field.and_then(|field| field.parse().ok()).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn this_thread() -> u32 {
        rustix::thread::gettid().as_raw_nonzero().get() as u32
    }

    #[test]
    fn the_setting_belongs_to_one_thread() {
        let threads = NoReplaceThreads::default();
        assert!(!threads.add(0), "the kernel reports 0 for a thread in an unrelated PID namespace");
        assert!(!threads.contains(this_thread()));
        assert!(threads.add(this_thread()) && threads.contains(this_thread()));
        std::thread::scope(|scope| drop(scope.spawn(|| assert!(!threads.contains(this_thread())))));
        threads.0.lock().started.values_mut().for_each(|started| *started -= 1);
        assert!(!threads.contains(this_thread()), "an earlier thread had the same ID");
    }

    #[test]
    fn ended_threads_are_removed_once_there_are_many() {
        for (ended, left) in [(PRUNE_FROM - 2, PRUNE_FROM - 1), (PRUNE_FROM - 1, 1)] {
            let threads = NoReplaceThreads::default();
            assert!(threads.add(this_thread()));
            // These IDs are above the kernel's maximum.
            threads.0.lock().started.extend((0..ended as u32).map(|number| (u32::MAX - number, 1)));
            assert!(threads.add(this_thread()));
            assert_eq!(threads.0.lock().started.len(), left);
        }
    }
}
