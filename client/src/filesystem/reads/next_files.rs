//! Fetches the extents and the data of the files that an application is likely to read next.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;

use crate::blocks::block_reader::BlockReader;
use crate::cluster::extent_page::AllExtents;
use crate::filesystem::cache::MetadataCache;
use crate::filesystem::cache::listed_files::{FilePage, InRun};
use crate::filesystem::router::Router;
use crate::filesystem::shared::Shared;

component! {
    /// The read-ahead across the files of a directory.
    pub(super) struct NextFiles {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        router: Arc<Router>,
        blocks: Arc<BlockReader>,
    }
}

impl NextFiles {
    fn in_run<T>(&self, file: InodeId, call: impl FnOnce(InRun<'_>) -> Option<T>) -> Option<T> {
        let by_name = |directory| self.shared.leases.lock().by_name(directory);
        self.cache.listed_files().lock().read(file, by_name).and_then(call)
    }

    /// Returns the size and all extents of a file, if they are cached.
    fn cached(&self, file: InodeId) -> Option<(u64, AllExtents)> {
        self.shared.leases.read_cached(|cache, time| {
            let attributes = cache.attributes(file, time)?;
            Some((attributes.size, cache.extents(file, attributes.data_version, time)?))
        })
    }

    /// Records that a file's extents are needed. If the file belongs to a run, waits for the extents of its whole page.
    pub(super) async fn load_extents(&self, file: InodeId) {
        let is_known = self.cached(file).is_some();
        if let Some(page) = self.in_run(file, |mut run| (!is_known).then(|| run.page())) {
            self.query(&page).await;
        }
    }

    /// Errors are ignored, because each read can still query its own extents.
    async fn query(&self, page: &FilePage) {
        let query = async || {
            let inodes = Vec::from_iter(page.files.iter().copied().filter(|file| self.cached(*file).is_none()));
            if !inodes.is_empty() {
                drop(self.router.query(RequestId::random(), Query::Files { inodes }).await);
            }
        };
        page.queried.get_or_init(query).await;
    }

    /// Records a read of a file with this size, and starts the fetches that are due. This function never waits.
    pub(super) fn advance(self: &Arc<Self>, file: InodeId, read: Range<u64>, size: u64) {
        let header = tunables().header_bytes;
        if size > header {
            let passes_header = read.contains(&header);
            if passes_header || read.start == 0 || read.end >= size {
                self.cache.listed_files().lock().read_long(file, passes_header);
            }
            if !passes_header {
                return;
            }
        }
        let bytes = tunables().read_ahead_bytes.min(self.blocks.prefetch_budget() / 4);
        // The next files are probably about as large as this one.
        let fitting = bytes / size.clamp(1, tunables().read_ahead_after_bytes);
        let most = tunables().read_ahead_files.min(fitting as usize);
        if let Some((files, pages)) = self.in_run(file, |mut run| run.advance(most)) {
            cairn_runtime::task::spawn_on(&self.shared.runtime, self.clone().prefetch(files, pages, bytes));
        }
    }

    /// Starts to fetch at most `bytes` of small files into the block cache.
    async fn prefetch(self: Arc<Self>, files: HashSet<InodeId>, pages: Vec<FilePage>, mut bytes: u64) {
        let is_skimming = self.cache.listed_files().lock().is_skimming();
        let longest = if is_skimming { tunables().header_bytes } else { tunables().read_ahead_after_bytes };
        for page in pages {
            self.query(&page).await;
            for file in page.files.iter().filter(|file| files.contains(file)) {
                let is_small = |(size, _): &(u64, _)| *size <= longest.min(bytes);
                if let Some((size, extents)) = self.cached(*file).filter(is_small) {
                    bytes -= size;
                    self.blocks.prefetch(extents.as_slice(), true, &mut Vec::new());
                }
            }
        }
    }
}
