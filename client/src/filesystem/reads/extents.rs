//! Finds the extents for reads and seeks, in memory if possible and otherwise by a query to the leader.

use std::sync::Arc;

use cairn_proto::extent::Extent;
use cairn_proto::ids::{DataVersion, RequestId};
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;

use crate::backend::unexpected;
use crate::cluster::ClientError;
use crate::extent_page::ExtentPage;
use crate::filesystem::router::Router;
use crate::filesystem::shared::Shared;
use crate::open_files::FileState;
use crate::open_files::extent_map::ExtentMap;

/// Finds the extents of open files.
pub(super) struct ExtentFinder {
    pub(super) shared: Arc<Shared>,
    pub(super) router: Arc<Router>,
}

impl ExtentFinder {
    /// Returns the extents within `[from, to)`, clipped to that range. The extents belong to `version` or to a newer
    /// data version. Returns `None` if a response shows that the file was truncated to less than `to` bytes.
    pub(super) async fn extents(
        &self,
        request: RequestId,
        file: &FileState,
        version: Option<DataVersion>,
        (from, to): (u64, u64),
    ) -> Result<Option<Vec<Extent>>, ClientError> {
        let (mut found, mut at) = (Vec::new(), from);
        while at < to {
            // If only a part of the range is cached, the whole range is queried. Otherwise the read could see one half
            // of a concurrent write.
            if let Some(known) = version.and_then(|version| self.known_extents(file, version, at, to)) {
                found.extend(known);
                break;
            }
            let window_end = (at / tunables().extent_window_bytes + 1) * tunables().extent_window_bytes;
            let page = self.fetch_extents(request, file, (at, to), to.max(window_end)).await?;
            // The size must come from the page, because the client may already know that the file has grown again.
            if Some(page.version()) > version && page.file_size() < to {
                return Ok(None);
            }
            found.extend(page.extents().iter().filter_map(|extent| extent.slice(at, to)));
            at = page.covered().end;
        }
        Ok(Some(found))
    }

    /// Queries one page of extents and caches it. The page begins with as many of the extents in `[from, needed_to)` as
    /// fit into one response. The page may also include extents that are not needed yet (spare extents), up to the
    /// offset `to`.
    pub(super) async fn fetch_extents(
        &self,
        request: RequestId,
        file: &FileState,
        (from, needed_to): (u64, u64),
        to: u64,
    ) -> Result<ExtentPage, ClientError> {
        let spare = {
            let inner = file.lock();
            inner.extents.spare_for(inner.version().unwrap_or_default(), from) as u32
        };
        let query = Query::SomeExtents { inode: file.inode, from, to, needed_to, spare };
        let result = self.router.query(request, query.clone()).await?;
        let page = ExtentPage::of(&query, &result).ok_or_else(|| unexpected("a query for extents"))?;
        let mut inner = file.lock();
        inner.saw_bytes(page.version(), page.file_size());
        inner.extents.insert_page(&page);
        Ok(page)
    }

    /// Returns the extents within `[from, to)` from memory, or `None` if they are not cached.
    pub(super) fn known_extents(
        &self,
        file: &FileState,
        version: DataVersion,
        from: u64,
        to: u64,
    ) -> Option<Vec<Extent>> {
        self.search_memory(file, version, |map| map.lookup(version, from, to))
    }

    /// Searches the extents of the open file. If `search` finds nothing, repeats it with the extents from the lease
    /// cache.
    pub(super) fn search_memory<T>(
        &self,
        file: &FileState,
        version: DataVersion,
        search: impl Fn(&ExtentMap) -> Option<T>,
    ) -> Option<T> {
        let mut inner = file.lock();
        if let Some(found) = search(&inner.extents) {
            return Some(found);
        }
        let all = self.shared.leases.read_cached(|cache, time| cache.extents(file.inode, version, time))?;
        inner.extents.insert_all(version, &all);
        search(&inner.extents)
    }
}
