//! Reads the stored data of live files and of files in snapshots: pages through the extents, seeks, reads ahead, and
//! notices blocks that have moved. The leader replaces blocks to defragment them or to convert them to another pool.
//! The file's bytes and data version then stay the same, so the client may still have the old extents.

use std::collections::HashSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{DataVersion, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::tunables::tunables;

use super::extent_map::{ExtentMap, seek_among};
use super::next_page::{NextPage, PageQuery};
use super::read_ahead::{Held, ReadAhead, Streams};
use crate::blocks::block_reader::BlockReader;
use crate::cluster::ClientError;
use crate::cluster::extent_page::ExtentPage;

type Result<T> = std::result::Result<T, ClientError>;

/// When a read takes longer than this, the client suspects that the block has moved. The read may be waiting for a
/// former owner that is down, or for a pool that no longer exists.
const SLOW_READ: Duration = Duration::from_millis(500);
/// The client checks repeatedly whether the blocks of a slow read have been replaced. If the file was overwritten, the
/// read is not restarted until this many checks have been made, which takes 5 s. If the read were restarted at once, a
/// reader on a slow link could never finish while another client keeps writing.
const CHECKS_BEFORE_RESTART: u32 = 4;

/// The extents of one file, as one request reads them.
#[async_trait]
pub(crate) trait ExtentSource: Sync {
    /// Calls a function with the cached extents, the newest known data version, and the stored length of that version.
    fn with_cache<T>(&self, call: impl FnOnce(&mut ExtentMap, Option<DataVersion>, u64) -> T) -> T;

    /// Searches everything that the client has in memory about the extents of a data version.
    fn search<T>(&self, version: DataVersion, search: impl Fn(&ExtentMap) -> Option<T>) -> Option<T>;

    /// Queries one page of extents and caches it. The page begins with as many of the extents in `needed` as fit into
    /// one response. It may also include `spare` extents that are not needed yet, up to the offset `to`.
    async fn fetch(&self, needed: Range<u64>, to: u64, spare: u32) -> Result<ExtentPage>;

    /// Returns the query of [`Self::fetch`] in a form that can run in the background. It does not cache the page.
    fn detached_query(&self, needed: Range<u64>, to: u64, spare: u32) -> PageQuery;

    /// Queries the first page of a range's current extents. This call may be cancelled. `None` means that the leader
    /// cannot tell, and the error `Stale` means that the data can never be read again.
    async fn recheck(&self, range: Range<u64>) -> Result<Option<ExtentPage>>;

    /// Drops the cached extents, because blocks have moved.
    fn drop_cache(&self);
}

/// The outcome of [`DataReader::read`].
pub(crate) enum Read {
    /// The data, and the extents from which it was read.
    Complete(Bytes, Vec<Extent>),
    /// The read must start again, because the data has moved or the file has been truncated.
    Restart,
}

/// Reads the blocks of files.
#[derive(Clone)]
pub(crate) struct DataReader {
    pub(crate) blocks: Arc<BlockReader>,
    read_ahead: Arc<ReadAhead>,
}

impl DataReader {
    pub(crate) fn new(blocks: Arc<BlockReader>) -> Self {
        Self { read_ahead: Arc::new(ReadAhead::new(blocks.clone())), blocks }
    }

    /// Reads a range as of `version` or a newer data version. Without `streams`, nothing is read ahead.
    pub(crate) async fn read(
        &self,
        request: RequestId,
        (file, version): (&impl ExtentSource, Option<DataVersion>),
        Range { start: offset, end }: Range<u64>,
        streams: Option<&Streams>,
    ) -> Result<Read> {
        let Some(extents) = find_extents(file, version, offset, end).await? else {
            // The truncated range would otherwise be returned as zeros.
            return Ok(Read::Restart);
        };
        let version = file.with_cache(|_, newest, _| newest);
        let _prefetched = streams.map(|streams| self.read_ahead(file, streams, offset..end));
        let read = tokio::select! {
            biased;
            read = self.blocks.read_range(request, &extents, offset..end) => match read {
                // If the query fails, its error is returned, because the client cannot conclude that the data is lost.
                Err(ClientError::NoReplica { .. }) if have_moved(file, &extents, None).await? => None,
                read => Some(read?),
            },
            moved = until_moved(file, &extents, version) => moved.map(|()| None)?,
        };
        if let Some(data) = read {
            return Ok(Read::Complete(data, extents));
        }
        file.drop_cache();
        Ok(Read::Restart)
    }

    /// Records a read, and starts to fetch what is likely to be read next, as far as its extents are known.
    pub(crate) fn read_ahead(&self, file: &impl ExtentSource, streams: &Streams, read: Range<u64>) -> Held {
        let (version, size) = file.with_cache(|_, version, size| (version.unwrap_or_default(), size));
        let most = tunables().read_ahead_extents;
        let known = |range| file.with_cache(|map, _, _| map.first_known(version, range, most));
        let at = read.start;
        self.read_ahead.advance(streams, (read, size), known, |next, range| query_ahead(file, next, at, range))
    }
}

/// Caches the page that has arrived for a stream at the offset `at`, and queries the next page if it begins in `range`.
/// In a fragmented file, that page could evict extents that are needed earlier, so it is not queried ahead.
fn query_ahead(file: &impl ExtentSource, next: &mut NextPage, at: u64, range: Range<u64>) {
    let unknown = file.with_cache(|map, version, _| {
        let version = version?;
        if let Some(page) = next.take().filter(|page| page.version() == version) {
            map.insert_page(&page);
        }
        let from = map.unknown_within(version, at, range, tunables().read_ahead_extents)?;
        Some((from, map.spare_for(version, from)))
    });
    if let Some((from, spare)) = unknown {
        next.start(from, || file.detached_query(from..from + 1, u64::MAX, spare as u32));
    }
}

/// Returns the first offset at or after `offset` that contains data, in a file with this data version and length. If
/// `data` is false, returns the first such offset that is in a hole instead. The end of the file counts as a hole.
pub(crate) async fn seek(
    file: &impl ExtentSource,
    (version, size): (DataVersion, u64),
    offset: u64,
    data: bool,
) -> Result<u64> {
    if offset >= size {
        return Err(FsError::NoSuchOffset.into());
    }
    let (mut at, mut is_one_version) = (offset, true);
    let found = loop {
        let step = match file.search(version, |map| map.seek(version, at, data)) {
            Some(step) => step,
            None => {
                let page = fetch_page(file, at..at + 1, size).await?;
                is_one_version &= page.version() == version;
                seek_among(page.extents(), at..page.covered().end, data)
            }
        };
        match step {
            ControlFlow::Continue(next) if next < size => at = next,
            ControlFlow::Continue(end) | ControlFlow::Break(end) => break end.min(size),
        }
    };
    if is_one_version {
        file.with_cache(|map, _, _| map.sought(version, offset..found, data));
    }
    if data && found == size { Err(FsError::NoSuchOffset.into()) } else { Ok(found) }
}

/// Returns the extents within `[from, to)`, clipped to that range. The extents belong to `version` or to a newer data
/// version. Returns `None` if a response shows that the file was truncated to less than `to` bytes.
async fn find_extents(
    file: &impl ExtentSource,
    version: Option<DataVersion>,
    from: u64,
    to: u64,
) -> Result<Option<Vec<Extent>>> {
    let (mut found, mut at) = (Vec::new(), from);
    while at < to {
        // If only a part of the range is cached, the whole range is queried. Otherwise the read could see one half of a
        // concurrent write.
        if let Some(known) = version.and_then(|version| file.search(version, |map| map.lookup(version, at, to))) {
            found.extend(known);
            break;
        }
        let window_end = (at / tunables().extent_window_bytes + 1) * tunables().extent_window_bytes;
        let page = fetch_page(file, at..to, to.max(window_end)).await?;
        // The size must come from the page, because the client may already know that the file has grown again.
        if Some(page.version()) > version && page.file_size() < to {
            return Ok(None);
        }
        found.extend(page.extents().iter().filter_map(|extent| extent.slice(at, to)));
        at = page.covered().end;
    }
    Ok(Some(found))
}

async fn fetch_page(file: &impl ExtentSource, needed: Range<u64>, to: u64) -> Result<ExtentPage> {
    let spare = file.with_cache(|map, version, _| map.spare_for(version.unwrap_or_default(), needed.start));
    file.fetch(needed, to, spare as u32).await
}

/// Repeats [`have_moved`] at growing intervals, until the data has moved or can never be read again.
async fn until_moved(file: &impl ExtentSource, extents: &[Extent], version: Option<DataVersion>) -> Result<()> {
    let mut round = 0;
    loop {
        round += 1;
        tokio::time::sleep(SLOW_READ * round).await;
        match have_moved(file, extents, version.filter(|_| round < CHECKS_BEFORE_RESTART)).await {
            Ok(true) => return Ok(()),
            Err(error @ ClientError::Fs(FsError::Stale)) => return Err(error),
            // The read can still succeed while the leader is unreachable.
            Ok(false) | Err(_) => {}
        }
    }
}

/// Returns whether any block of `extents` is no longer used in the range that they cover. If `only_in` is given and the
/// file now has a different data version, returns false.
async fn have_moved(file: &impl ExtentSource, extents: &[Extent], only_in: Option<DataVersion>) -> Result<bool> {
    let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return Ok(false) };
    let (mut now, mut from) = (HashSet::new(), first.offset);
    while from < last.end() {
        let page = file.recheck(from..last.end()).await?;
        let Some(page) = page.filter(|page| only_in.is_none_or(|version| version == page.version())) else {
            return Ok(false);
        };
        now.extend(blocks(page.extents()));
        from = page.covered().end;
    }
    Ok(blocks(extents).any(|old| !now.contains(&old)))
}

fn blocks(extents: &[Extent]) -> impl Iterator<Item = BlockId> {
    extents.iter().filter_map(|extent| match extent.content {
        ExtentContent::Block(reference) => Some(reference.block),
        ExtentContent::Inline(_) | ExtentContent::Unwritten => None,
    })
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::metadata::{Query, QueryResult};
    use parking_lot::Mutex;

    use super::*;

    const VERSION: DataVersion = DataVersion(2);

    fn page(from: u64, data_version: DataVersion) -> Option<ExtentPage> {
        let result = QueryResult::Extents { extents: Vec::new(), complete_to: u64::MAX, size: 20, data_version };
        ExtentPage::of(&Query::Extents { inode: InodeId(7), from, to: from + 10 }, &result)
    }

    /// A file whose queries in the background return this version, or fail.
    struct Source(Mutex<ExtentMap>, Option<DataVersion>);

    #[async_trait]
    impl ExtentSource for Source {
        fn with_cache<T>(&self, call: impl FnOnce(&mut ExtentMap, Option<DataVersion>, u64) -> T) -> T {
            call(&mut self.0.lock(), Some(VERSION), 20)
        }

        fn search<T>(&self, _: DataVersion, search: impl Fn(&ExtentMap) -> Option<T>) -> Option<T> {
            search(&self.0.lock())
        }

        async fn fetch(&self, _: Range<u64>, _: u64, _: u32) -> Result<ExtentPage> {
            Err(FsError::Stale.into())
        }

        fn detached_query(&self, needed: Range<u64>, _: u64, _: u32) -> PageQuery {
            Box::pin(std::future::ready(self.1.and_then(|version| page(needed.start, version))))
        }

        async fn recheck(&self, _: Range<u64>) -> Result<Option<ExtentPage>> {
            Ok(None)
        }

        fn drop_cache(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_page_of_the_known_version_is_cached_ahead() {
        for (answer, expected) in [(None, 10), (Some(1), 10), (Some(2), 20), (Some(3), 10)] {
            let file = Source(Mutex::default(), answer.map(DataVersion));
            file.0.lock().insert_page(&page(0, VERSION).unwrap());
            let mut next = NextPage::new(tokio::runtime::Handle::current());
            for _ in 0..2 {
                query_ahead(&file, &mut next, 0, 5..15);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(file.0.lock().first_known(VERSION, 0..20, 1).1, expected, "{answer:?}");
        }
    }
}
