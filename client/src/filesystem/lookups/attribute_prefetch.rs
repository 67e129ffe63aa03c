//! Prefetches attributes. When an application looks up several names in a directory, it usually continues with the
//! remaining names. Examples are `find`, `git status`, and `ls -l` of a large directory. One request then fetches the
//! attributes and leases for a page of entries, and the following lookups are served from memory. If the names are
//! [numbered](super::numbered_names), the request names exactly those that come next.

use std::ops::Range;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{DirectoryEntry, NodeKind, Query};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use parking_lot::Mutex;

use super::Lookups;
use super::numbered_names::{Guess, Run, Runs, is_cached, uncached};
use crate::filesystem::access_pattern::AccessPattern;
use crate::lease_manager::LeaseManager;

/// The number of directory entries whose attributes can be fetched for about the cost of one lookup.
const FETCHED_PER_LOOKUP: u64 = 8;
/// After this many runs in a row that ended early, such as the short rows of a grid, pages are the better guess.
const SHORT_RUNS_MAX: u32 = 2;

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
    /// The name of the latest miss that has been answered.
    previous: Option<Name>,
    runs: Runs,
    /// The number of runs in a row in which few of the names existed.
    short_runs: u32,
}

impl AttributePrefetch {
    /// Counts a cache miss, and returns what the name suggests. Returns `None` if the answer to the previous miss is not
    /// cached. Other clients are then changing the directory, and prefetched entries would be lost as well.
    fn missed(&self, directory: InodeId, name: &Name, leases: &LeaseManager) -> Option<Guess> {
        let mut directories = self.0.lock();
        let misses = directories.record(directory)?;
        let is_lost = |name| leases.read_cached(|cache, time| cache.name(directory, name, time)).is_none();
        if misses.state.previous.as_ref().is_some_and(is_lost) {
            misses.restart();
            return None;
        }
        if misses.state.short_runs >= SHORT_RUNS_MAX {
            return Some(Guess::Nothing);
        }
        let guess = misses.state.runs.guess(name, |earlier| is_cached(leases, directory, earlier));
        if matches!(guess, Guess::Within(_) | Guess::Due(_)) {
            misses.restart();
        }
        Some(guess)
    }

    /// Records the answer to a miss. An application that looks for absent names is usually about to create them.
    pub(super) fn looked_up(&self, directory: InodeId, name: Name, is_found: bool) {
        let mut directories = self.0.lock();
        let Some(misses) = directories.get(directory) else { return };
        match is_found {
            true => misses.state.runs.note(name.clone()),
            false => misses.state.runs.forget_names(),
        }
        misses.state.previous = Some(name);
    }

    /// Returns the directory's `fetching` lock if it has had enough misses for a page.
    fn page_due(&self, directory: InodeId) -> Option<Arc<tokio::sync::Mutex<()>>> {
        let mut directories = self.0.lock();
        let misses = directories.get(directory)?;
        misses.is_sustained().then(|| misses.state.fetching.clone())
    }

    /// Records the response for `asked` names of a run. After a failed query, no further run is tried.
    fn fetched_run(&self, directory: InodeId, run: &Run, asked: usize, entries: Option<&[DirectoryEntry]>) {
        let mut directories = self.0.lock();
        let Some(Pages { runs, short_runs, .. }) = directories.get(directory).map(|misses| &mut misses.state) else {
            return;
        };
        let Some(entries) = entries else {
            *short_runs = SHORT_RUNS_MAX;
            return;
        };
        if run.is_new() {
            let is_short = entries.len() * (FETCHED_PER_LOOKUP as usize) < asked;
            *short_runs = if is_short { *short_runs + 1 } else { 0 };
        }
        // The leader recalls exclusive leases in a batch when it is asked for one of their names first.
        let has_held = entries.iter().any(|entry| entry.attributes.is_none()) && !run.is_repeated();
        runs.repeat_after(run, if has_held { 0 } else { run.count() / FETCHED_PER_LOOKUP as usize });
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
        match self.prefetch.missed(directory, name, &self.shared.leases) {
            Some(Guess::Nothing) => self.prefetch_page(request, directory, name).await,
            Some(Guess::Due(run)) => self.prefetch_run(request, directory, &run).await,
            Some(Guess::Second | Guess::Within(_)) | None => {}
        }
    }

    async fn prefetch_run(&self, request: RequestId, parent: InodeId, run: &Run) {
        let names = uncached(&self.shared.leases, parent, run.names());
        let asked = names.len();
        if asked < 2 {
            return self.prefetch.fetched_run(parent, run, 0, Some(&[]));
        }
        let query = typed!(Query::Lookups { parent, names, attributes: true, for_removal: false });
        let entries = self.router.ask(request, query).await.ok();
        self.prefetch.fetched_run(parent, run, asked, entries.as_deref());
        // Each window is a listing of its own, so that several runs in one directory do not disturb each other.
        let files = files_among(&entries.unwrap_or_default());
        if let Some(first) = files.first() {
            self.cache.listed_files().lock().listed(*first, true, &files, self.shared.settings.cache.names);
        }
    }

    async fn prefetch_page(&self, request: RequestId, directory: InodeId, name: &Name) {
        let Some(fetching) = self.prefetch.page_due(directory) else { return };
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
            self.note_omitted(&entries);
            let last = entries.last().map_or(after, |entry| entry.cookie);
            let is_found = self.cache.try_lookup(directory, name).is_some();
            self.prefetch.fetched(directory, after..last + 1, is_found);
            let (files, limit) = (files_among(&entries), self.shared.settings.cache.names);
            self.cache.listed_files().lock().listed(directory, false, &files, limit);
        }
    }
}

fn files_among(entries: &[DirectoryEntry]) -> Vec<InodeId> {
    entries.iter().filter(|entry| entry.kind == NodeKind::File).map(|entry| entry.inode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_page_due(prefetch: &AttributePrefetch, directory: InodeId) -> bool {
        prefetch.0.lock().record(directory);
        prefetch.page_due(directory).is_some()
    }

    #[test]
    fn the_first_page_is_worth_it_again_after_enough_removals() {
        let (prefetch, directory) = (AttributePrefetch::default(), InodeId(7));
        is_page_due(&prefetch, directory);
        let shrunk = [9000, 9001, 9000, 8999, 8998, 8871, 8870].map(|size| prefetch.has_shrunk(directory, size));
        assert_eq!(shrunk, [false, false, false, true, false, false, true]);
    }

    #[test]
    fn a_page_is_worth_it_when_names_are_requested_one_after_another() {
        let (prefetch, directory) = (AttributePrefetch::default(), InodeId(7));
        let worth = |count: u32| (0..count).map(|_| is_page_due(&prefetch, directory)).collect::<Vec<_>>();
        assert_eq!(worth(4), [false, false, true, true]);
        assert!(!is_page_due(&prefetch, InodeId(8)), "another directory");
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
