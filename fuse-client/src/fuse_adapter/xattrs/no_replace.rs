//! `RENAME_NOREPLACE` for languages that cannot call renameat2(2), such as Java. After a thread has read the virtual
//! extended attribute `user.cairn.noreplace` of any inode, that thread's plain renames on this mount fail with EEXIST
//! instead of replacing their target. The kernel still checks permissions and moves its cached entries, as for any
//! rename.
//!
//! The setting lasts as long as the thread. It cannot apply to one request only, because the kernel repeats a rename
//! that has failed with ESTALE.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use parking_lot::Mutex;

use crate::fuse_adapter::callers::procfs;

/// The name of the attribute.
pub(crate) const NAME: &[u8] = b"user.cairn.noreplace";
/// Threads that have ended are removed when the table has doubled, but not before it has this many entries.
const PRUNE_FROM: usize = 64;

/// The threads whose renames never replace a directory entry.
#[derive(Default)]
pub(crate) struct NoReplaceThreads {
    table: Mutex<Table>,
    /// A sparse memory file that outlives this process. It has the start time of each thread, indexed by thread ID.
    file: Option<File>,
    /// Whether the file has entries from a previous client.
    has_inherited: bool,
}

#[derive(Default)]
struct Table {
    /// The start time of each thread, which distinguishes it from a later thread with the same ID.
    started: HashMap<u32, u64>,
    /// The number of entries that were left by the last removal.
    kept: usize,
}

impl NoReplaceThreads {
    /// Returns a set that includes the threads in `file`, and that records new threads there for a successor.
    pub(crate) fn kept_in(file: File) -> io::Result<Self> {
        Ok(Self { table: Mutex::default(), has_inherited: file.metadata()?.len() > 0, file: Some(file) })
    }

    /// Adds a thread. Returns false if the client cannot identify the thread.
    pub(crate) fn add(&self, thread: u32) -> bool {
        let Ok(started) = start_time(thread) else { return false };
        if self.file.as_ref().is_some_and(|file| file.write_all_at(&started.to_le_bytes(), offset(thread)).is_err()) {
            return false;
        }
        let mut table = self.table.lock();
        if table.started.len() >= PRUNE_FROM.max(2 * table.kept) {
            table.started.retain(|thread, started| !has_ended(*thread, *started));
            table.kept = table.started.len();
        }
        table.started.insert(thread, started);
        true
    }

    /// Returns whether the thread was added.
    pub(crate) fn contains(&self, thread: u32) -> bool {
        let started = self.table.lock().started.get(&thread).copied();
        started.or_else(|| self.inherited(thread)).is_some_and(|started| !has_ended(thread, started))
    }

    fn inherited(&self, thread: u32) -> Option<u64> {
        let mut started = [0; 8];
        self.file.as_ref().filter(|_| self.has_inherited)?.read_exact_at(&mut started, offset(thread)).ok()?;
        Some(u64::from_le_bytes(started)).filter(|started| *started != 0)
    }
}

fn offset(thread: u32) -> u64 {
    8 * u64::from(thread)
}

/// Returns true only if it is certain that the thread has ended, because a wrong answer would let it replace a file.
fn has_ended(thread: u32, started: u64) -> bool {
    start_time(thread).map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |now| now != started)
}

/// Returns the time at which a thread started, in clock ticks since the boot.
fn start_time(thread: u32) -> io::Result<u64> {
    // Unlike /proc/TID/stat, this file does not add up the times of all threads of the process.
    let stat = procfs::read(thread, &format!("task/{thread}/stat"))?;
    procfs::stat_field(&stat, 22).and_then(|field| field.parse().ok()).ok_or_else(|| io::ErrorKind::InvalidData.into())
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
        threads.table.lock().started.values_mut().for_each(|started| *started -= 1);
        assert!(!threads.contains(this_thread()), "an earlier thread had the same ID");
    }

    #[test]
    fn a_successor_knows_the_threads() {
        let file = tempfile::tempfile().unwrap();
        assert!(NoReplaceThreads::kept_in(file.try_clone().unwrap()).unwrap().add(this_thread()));
        let threads = NoReplaceThreads::kept_in(file).unwrap();
        assert!(threads.contains(this_thread()) && !threads.contains(1));
        std::thread::scope(|scope| drop(scope.spawn(|| assert!(!threads.contains(this_thread())))));
    }

    #[test]
    fn ended_threads_are_removed_once_there_are_many() {
        for (ended, left) in [(PRUNE_FROM - 2, PRUNE_FROM - 1), (PRUNE_FROM - 1, 1)] {
            let threads = NoReplaceThreads::default();
            assert!(threads.add(this_thread()));
            // These IDs are above the kernel's maximum.
            threads.table.lock().started.extend((0..ended as u32).map(|number| (u32::MAX - number, 1)));
            assert!(threads.add(this_thread()));
            assert_eq!(threads.table.lock().started.len(), left);
        }
    }
}
