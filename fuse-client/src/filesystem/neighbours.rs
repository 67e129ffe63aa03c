//! Attributes by the page. Who asks for several names of a directory one after another mostly goes on with the others:
//! `ls -l` of a long directory, `find`, `git status`. One request then brings the attributes of many entries, with leases,
//! and the names that follow are answered from memory.

use std::ops::Range;
use std::sync::Arc;

use cairn_common::ids::{InodeId, RequestId};
use cairn_common::name::Name;
use cairn_common::protocol::metadata::{Query, QueryResult};
use cairn_common::tunables::tunables;
use parking_lot::Mutex;

use super::Filesystem;
use super::recent_directories::RecentDirectories;

/// From this request for a name of a directory on, a page of entries is requested instead.
const MISSES: u32 = 3;

/// Directories of which names were requested a moment ago.
#[derive(Debug, Default)]
pub(super) struct Neighbours(Mutex<RecentDirectories<Misses>>);

/// Requests for names of a directory.
#[derive(Debug, Default)]
struct Misses {
    count: u32,
    /// Held while a page is requested: others wait for that instead of requesting the same.
    fetching: Arc<tokio::sync::Mutex<()>>,
    /// Cookies of the page that was requested last. What it did not bring is held by another mount.
    brought: Range<u64>,
}

impl Neighbours {
    /// A name is not in memory. Answers whether a page is worth it.
    fn missed(&self, directory: InodeId) -> Option<Arc<tokio::sync::Mutex<()>>> {
        let mut directories = self.0.lock();
        let misses = directories.touch(directory)?;
        misses.count += 1;
        (misses.count >= MISSES).then(|| misses.fetching.clone())
    }

    fn has_brought(&self, directory: InodeId, cookie: u64) -> bool {
        self.0.lock().noted(directory).is_some_and(|misses| misses.brought.contains(&cookie))
    }

    /// A page came. `is_found`: the name for which it was requested is known now.
    fn brought(&self, directory: InodeId, cookies: Range<u64>, is_found: bool) {
        if let Some(misses) = self.0.lock().noted(directory) {
            misses.brought = cookies;
            if !is_found {
                // A program that looks at a few names of a long directory is not to read all of it.
                misses.count = 0;
            }
        }
    }
}

impl Filesystem {
    /// A name is to be requested from the cluster. Perhaps brings it, and the entries behind it, into memory.
    pub(super) async fn bring_neighbours(&self, request: RequestId, directory: InodeId, name: &Name) {
        // What other mounts change would be recalled entry by entry.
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
        // Whatever is wrong, the request for the name itself finds out.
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
