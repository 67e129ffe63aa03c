//! Finds the extents of a live file, in memory if possible and otherwise by a query to the leader.

use std::ops::Range;

use async_trait::async_trait;
use cairn_proto::ids::{DataVersion, RequestId};
use cairn_proto::protocol::metadata::Query;

use crate::backend::unexpected;
use crate::cluster::ClientError;
use crate::cluster::extent_page::ExtentPage;
use crate::filesystem::router::Router;
use crate::filesystem::shared::Shared;
use crate::open_files::FileState;
use crate::open_files::data_reader::ExtentSource;
use crate::open_files::extent_map::ExtentMap;
use crate::open_files::next_page::PageQuery;

/// The extents of an open file.
pub(in crate::filesystem) struct LiveExtents<'r> {
    pub(in crate::filesystem) shared: &'r Shared,
    pub(in crate::filesystem) router: &'r Router,
    pub(in crate::filesystem) request: RequestId,
    pub(in crate::filesystem) file: &'r FileState,
}

impl LiveExtents<'_> {
    /// Keeps the extents of the file's [prefix](crate::lease::Prefix) for a data version that the client has seen.
    fn carry_over(&self, extents: &mut ExtentMap, version: DataVersion) {
        extents.carry_over(version, |old| self.shared.leases.unchanged_since(self.file.inode, old));
    }

    /// Prepares a change without the exclusive lease, after which the extents must show what the kernel's pages contain.
    /// They are unknown if no READ of this client has filled the pages.
    pub(in crate::filesystem) async fn load_for_pages(&self) -> Result<(), ClientError> {
        let wanted = {
            let inner = self.file.lock();
            let range = inner.pages.current_within(inner.known.size()).filter(|_| !inner.exclusive_lease.is_held());
            inner.known.version().zip(range)
        };
        if let Some((version, range)) = wanted
            && self.search(version, |map| map.lookup(version, range.start, range.end)).is_none()
        {
            self.fetch(range.clone(), range.end, 0).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl ExtentSource for LiveExtents<'_> {
    fn with_cache<T>(&self, call: impl FnOnce(&mut ExtentMap, Option<DataVersion>, u64) -> T) -> T {
        let mut inner = self.file.lock();
        let (version, size) = (inner.known.version(), inner.known.size());
        call(&mut inner.extents, version, size)
    }

    /// Searches the extents of the open file, and then those in the lease cache.
    fn search<T>(&self, version: DataVersion, search: impl Fn(&ExtentMap) -> Option<T>) -> Option<T> {
        let mut inner = self.file.lock();
        self.carry_over(&mut inner.extents, version);
        if let Some(found) = search(&inner.extents) {
            return Some(found);
        }
        let all = self.shared.leases.read_cached(|cache, time| cache.extents(self.file.inode, version, time))?;
        inner.extents.insert_all(version, &all);
        search(&inner.extents)
    }

    async fn fetch(&self, needed: Range<u64>, to: u64, spare: u32) -> Result<ExtentPage, ClientError> {
        let query = Query::SomeExtents { inode: self.file.inode, from: needed.start, to, needed_to: needed.end, spare };
        let result = self.router.query(self.request, query.clone()).await?;
        let page = ExtentPage::of(&query, &result).ok_or_else(|| unexpected("a query for extents"))?;
        let mut inner = self.file.lock();
        inner.saw_bytes(page.version(), page.file_size());
        self.carry_over(&mut inner.extents, page.version());
        inner.extents.insert_page(&page);
        Ok(page)
    }

    fn detached_query(&self, needed: Range<u64>, to: u64, spare: u32) -> PageQuery {
        let query = Query::SomeExtents { inode: self.file.inode, from: needed.start, to, needed_to: needed.end, spare };
        let backend = self.shared.backend.clone();
        Box::pin(async move {
            let response = backend.query(RequestId::random(), query.clone(), false).await.ok()?;
            ExtentPage::of(&query, &response.result.ok()?)
        })
    }

    /// Asks the backend directly. `Router::query` must not be cancelled, because it may be sending the operation log.
    async fn recheck(&self, range: Range<u64>) -> Result<Option<ExtentPage>, ClientError> {
        let query = Query::Extents { inode: self.file.inode, from: range.start, to: range.end };
        let Ok(result) = self.shared.backend.query(self.request, query.clone(), false).await?.result else {
            return Ok(None);
        };
        ExtentPage::of(&query, &result).ok_or_else(|| unexpected("a query for extents")).map(Some)
    }

    fn drop_cache(&self) {
        self.shared.leases.lock().forget_extents(self.file.inode);
        self.file.lock().extents = ExtentMap::default();
    }
}
