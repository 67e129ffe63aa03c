//! Prefetches attributes. When an application looks up several names in a directory, it usually continues with the
//! remaining names. Examples are `find`, `git status`, and `ls -l` of a large directory. One request then fetches the
//! attributes and leases for a page of entries, and the following lookups are served from memory.

use std::ops::Range;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use parking_lot::Mutex;

use super::Lookups;
use crate::filesystem::access_pattern::AccessPattern;

/// The number of directory entries whose attributes can be fetched for about the cost of one lookup.
const FETCHED_PER_LOOKUP: u64 = 8;

/// The directories in which lookups have recently missed the cache.
#[derive(Debug, Default)]
pub(super) struct AttributePrefetch(Mutex<AccessPattern<Pages>>);

/// The state of the prefetching in one directory.
#[derive(Debug, Default)]
struct Pages {
    /// Held while a page is being fetched, so that other lookups wait for that page instead of fetching it again.
    fetching: Arc<tokio::sync::Mutex<()>>,
    /// The cookie range of the page that was fetched last. If an entry of that page came without attributes, another
    /// client holds the inode's exclusive lease.
    fetched: Range<u64>,
    /// The first page is worth fetching again when the directory has fewer entries than this.
    shrunk_below: Option<u64>,
}

impl AttributePrefetch {
    /// Counts a cache miss. Returns the directory's `fetching` lock if a page should be fetched.
    fn missed(&self, directory: InodeId) -> Option<Arc<tokio::sync::Mutex<()>>> {
        let mut directories = self.0.lock();
        let misses = directories.record(directory)?;
        misses.is_sustained().then(|| misses.state.fetching.clone())
    }

    fn has_fetched(&self, directory: InodeId, cookie: u64) -> bool {
        self.0.lock().get(directory).is_some_and(|misses| misses.state.fetched.contains(&cookie))
    }

    /// Returns whether the first page is worth fetching because the directory is shrinking. An application such as
    /// `rm -r` removes entries in the order of the listing, so the first page has the entries that it visits next. If
    /// the application uses another order, the page may be useless. To limit that waste, the page is fetched again only
    /// after enough further removals to justify its cost.
    fn has_shrunk(&self, directory: InodeId, size: u64) -> bool {
        let mut directories = self.0.lock();
        let Some(misses) = directories.get(directory) else { return false };
        let below = misses.state.shrunk_below.get_or_insert(size);
        let has_shrunk = size < *below;
        if has_shrunk {
            *below = size.saturating_sub(u64::from(tunables().prefetch_page_entries) / FETCHED_PER_LOOKUP);
        }
        has_shrunk
    }

    /// Records a fetched page. `is_found` means that the name whose lookup caused the fetch is now cached.
    fn fetched(&self, directory: InodeId, cookies: Range<u64>, is_found: bool) {
        if let Some(misses) = self.0.lock().get(directory) {
            misses.state.fetched = cookies;
            if !is_found {
                // The count of cache misses starts again, so that a few lookups in a large directory do not cause the
                // whole directory to be read.
                misses.restart();
            }
        }
    }
}

impl Lookups {
    /// Prefetches an uncached directory entry and the entries that follow it, if the directory has had enough recent
    /// cache misses.
    pub(super) async fn prefetch_attributes(&self, request: RequestId, directory: InodeId, name: &Name) {
        // The client does not prefetch in a directory that other clients are changing, because the prefetched leases
        // would be recalled one by one.
        if self.cache.recent_recalls().contains(directory, self.shared.leases.time().now) {
            return;
        }
        let Some(fetching) = self.prefetch.missed(directory) else { return };
        let _fetching = fetching.lock().await;
        let place = self.shared.leases.read_cached(|cache, time| Some(cache.place_of(directory, name, time)));
        if self.cache.try_lookup(directory, name).is_some() {
            return;
        }
        let size = self.shared.leases.lock().remembered(directory).map(|known| known.size);
        let after = match place.flatten() {
            Some((after, cookie)) if !self.prefetch.has_fetched(directory, cookie) => after,
            _ if size.is_some_and(|size| self.prefetch.has_shrunk(directory, size)) => 0,
            _ => return,
        };
        let query = typed!(Query::ReadDirectory {
            inode: directory,
            after,
            up_to: u64::MAX,
            limit: tunables().prefetch_page_entries,
            attributes: true,
        });
        // Errors are ignored here, because the lookup of the name itself reports them.
        if let Ok((entries, ..)) = self.router.ask(request, query).await {
            let last = entries.last().map_or(after, |entry| entry.cookie);
            let is_found = self.cache.try_lookup(directory, name).is_some();
            self.prefetch.fetched(directory, after..last + 1, is_found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_page_is_worth_it_again_after_enough_removals() {
        let (prefetch, directory) = (AttributePrefetch::default(), InodeId(7));
        prefetch.missed(directory);
        let shrunk = [9000, 9001, 9000, 8999, 8998, 8871, 8870].map(|size| prefetch.has_shrunk(directory, size));
        assert_eq!(shrunk, [false, false, false, true, false, false, true]);
    }

    #[test]
    fn a_page_is_worth_it_when_names_are_requested_one_after_another() {
        let (prefetch, directory) = (AttributePrefetch::default(), InodeId(7));
        let worth = |count: u32| (0..count).map(|_| prefetch.missed(directory).is_some()).collect::<Vec<_>>();
        assert_eq!(worth(4), [false, false, true, true]);
        assert!(prefetch.missed(InodeId(8)).is_none(), "another directory");
        prefetch.fetched(directory, 5..9, true);
        assert!(prefetch.has_fetched(directory, 5) && !prefetch.has_fetched(directory, 9));
        assert_eq!(worth(1), [true]);
        prefetch.fetched(directory, 9..20, false);
        assert_eq!(worth(3), [false, false, true], "it was not there");
        prefetch.0.lock().let_time_pass(directory);
        assert_eq!(worth(1), [false], "that was long ago");
        assert!(!prefetch.has_fetched(directory, 5));
    }
}
