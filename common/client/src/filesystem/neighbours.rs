//! Prefetches attributes. An application that looks up several names in a directory usually continues with the others,
//! as `ls -l` of a large directory, `find` and `git status` do. One request then fetches the attributes of a page of
//! entries, with leases, and the following lookups are served from memory.

use std::ops::Range;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Query, QueryResult};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use super::Filesystem;
use super::recent_directories::RecentDirectories;

/// The number of cache misses in a directory at which the client starts to fetch whole pages of entries.
const MISSES: u32 = 3;

/// The directories in which lookups have recently missed the cache.
#[derive(Debug, Default)]
pub(super) struct Neighbours(Mutex<RecentDirectories<Misses>>);

/// The recent cache misses in one directory.
#[derive(Debug, Default)]
struct Misses {
    count: u32,
    /// Held while a page is being fetched, so that other lookups wait for it instead of fetching the same page.
    fetching: Arc<tokio::sync::Mutex<()>>,
    /// The cookie range of the page that was fetched last. Attributes that were missing from it belong to inodes that
    /// another client holds exclusively.
    brought: Range<u64>,
}

impl Neighbours {
    /// Counts a cache miss. Returns the directory's `fetching` lock if a page should be fetched.
    fn missed(&self, directory: InodeId) -> Option<Arc<tokio::sync::Mutex<()>>> {
        let mut directories = self.0.lock();
        let misses = directories.touch(directory)?;
        misses.count += 1;
        (misses.count >= MISSES).then(|| misses.fetching.clone())
    }

    fn has_brought(&self, directory: InodeId, cookie: u64) -> bool {
        self.0.lock().noted(directory).is_some_and(|misses| misses.brought.contains(&cookie))
    }

    /// Records a fetched page. `is_found` means that the name for which it was fetched is now cached.
    fn brought(&self, directory: InodeId, cookies: Range<u64>, is_found: bool) {
        if let Some(misses) = self.0.lock().noted(directory) {
            misses.brought = cookies;
            if !is_found {
                // An application that looks up a few names in a large directory must not cause all of it to be read.
                misses.count = 0;
            }
        }
    }
}

impl Filesystem {
    /// Prefetches a missing entry and the entries that follow it, if the directory has had enough recent misses.
    pub(super) async fn bring_neighbours(&self, request: RequestId, directory: InodeId, name: &Name) {
        // If other clients are changing the directory, the prefetched leases would be recalled one by one.
        if self.recent_recalls.contains(directory, self.leases.time().now) {
            return;
        }
        let Some(fetching) = self.neighbours.missed(directory) else { return };
        let _fetching = fetching.lock().await;
        let place = self.leases.read_cached(|cache, time| Some(cache.place_of(directory, name, time)));
        let Some((after, cookie)) = place.flatten() else { return };
        if self.neighbours.has_brought(directory, cookie) || self.try_lookup(directory, name).is_some() {
            return;
        }
        let query = Query::ReadDirectory {
            inode: directory,
            after,
            up_to: u64::MAX,
            limit: tunables().prefetch_page_entries,
            attributes: true,
        };
        // Errors are ignored here, because the lookup of the name itself reports them.
        if let Ok(QueryResult::Entries { entries, .. }) = self.query(request, query).await {
            let last = entries.last().map_or(after, |entry| entry.cookie);
            let is_found = self.try_lookup(directory, name).is_some();
            self.neighbours.brought(directory, after..last + 1, is_found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_worth_it_when_names_are_requested_one_after_another() {
        let (neighbours, directory) = (Neighbours::default(), InodeId(7));
        let worth = |count: u32| (0..count).map(|_| neighbours.missed(directory).is_some()).collect::<Vec<_>>();
        assert_eq!(worth(4), [false, false, true, true]);
        assert!(neighbours.missed(InodeId(8)).is_none(), "another directory");
        neighbours.brought(directory, 5..9, true);
        assert!(neighbours.has_brought(directory, 5) && !neighbours.has_brought(directory, 9));
        assert_eq!(worth(1), [true]);
        neighbours.brought(directory, 9..20, false);
        assert_eq!(worth(3), [false, false, true], "it was not there");
        neighbours.0.lock().let_time_pass(directory);
        assert_eq!(worth(1), [false], "that was long ago");
        assert!(!neighbours.has_brought(directory, 5));
    }
}
