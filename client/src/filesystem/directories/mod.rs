//! Lists directories. A listing is a stream of pages, each of which continues after a cookie (a position in the
//! directory). A directory of any size can therefore be listed while other clients change it. An entry that exists
//! during the whole listing appears exactly once.

mod offset;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;

use self::offset::{DOT, DOT_DOT, DirectoryOffset};
use super::Caller;
use super::access_times::AccessTimes;
use super::cache::MetadataCache;
use super::lookups::Lookups;
use super::router::Router;
use super::shared::Shared;
use crate::cluster::ClientError;
use crate::handover::{Entry, Key, OpenTables, SavedDirectory, Subject};
use crate::lease::{ListingEntries, ListingEntry, WholeListing, by_name_hash};
use crate::open_files::HandleTable;

/// The number of entries whose attributes are looked up together.
const LOOKED_UP_AT_ONCE: usize = 128;

/// An open directory.
#[derive(Debug)]
pub struct DirectoryHandle {
    inode: InodeId,
    stream: tokio::sync::Mutex<Stream>,
}

impl DirectoryHandle {
    /// Returns what a successor needs to continue the listing.
    pub(super) fn save(&self, number: u64) -> SavedDirectory {
        let (up_to, parent) = self.stream.try_lock().map_or((0, None), |stream| (stream.up_to, stream.parent));
        SavedDirectory { number, inode: self.inode, up_to, parent }
    }
}

/// The state of a listing in progress.
#[derive(Debug, Default)]
struct Stream {
    /// The entries in cookie order: either one page from the server or the whole directory.
    entries: ListingEntries,
    /// The attributes that arrived with the entries, at the same indexes as the entries. Some entries may have no
    /// attributes.
    page_attributes: Vec<Option<Attributes>>,
    /// The index of the first entry that has not been returned yet.
    next: usize,
    /// Whether the entries are the whole directory and their cookies are name hashes.
    is_by_hash: bool,
    /// The server's cookie of the last entry that was returned. A listing that is ordered by name hash does not use
    /// this field.
    position: u64,
    /// Whether these are the last entries.
    end: bool,
    /// The largest cookie in the listing. This limit excludes entries that were created after the listing began.
    up_to: u64,
    parent: Option<InodeId>,
    /// Whether attributes were requested for entries of this page. If so, the next page is fetched with attributes.
    wants_attributes: bool,
}

/// A part of a directory, in the server's order and with the server's cookies. A complete directory is a
/// [`WholeListing`].
pub(super) struct Page {
    entries: ListingEntries,
    page_attributes: Vec<Option<Attributes>>,
    /// The cookie after which the next page begins, or `None` if this is the last page.
    pub(super) next: Option<u64>,
    /// The largest cookie that an entry of the listing can have.
    up_to: u64,
    /// Whether the attributes in `page_attributes` were just fetched.
    fresh: bool,
}

/// A directory entry in the form that the kernel needs.
#[derive(Clone, Debug)]
pub struct ListedEntry<'a> {
    /// The inode.
    pub inode: InodeId,
    /// The offset at which the listing continues after this entry.
    pub cookie: u64,
    /// The file type.
    pub kind: NodeKind,
    /// The file name.
    pub name: &'a [u8],
    /// The attributes, if they were requested. `.` and `..` have none.
    pub attributes: Option<Attributes>,
    /// The time for which the kernel may cache the name and the attributes, if the caller requested TTLs.
    pub ttl: Duration,
}

/// The information that a listing includes in addition to the names.
#[derive(Clone, Copy)]
enum Detail<'c> {
    /// Only the file types.
    NamesOnly,
    /// Attributes that the caller must not cache.
    WithAttributes,
    /// Attributes that the kernel may cache. [`Directories::list_for_kernel`] explains the function.
    ForKernel(&'c (dyn Fn(bool) + Sync)),
}

impl Page {
    /// Returns a completely cached directory as a single page.
    fn cached(entries: ListingEntries) -> Self {
        let up_to = entries.last().map_or(DOT_DOT, |entry| entry.cookie);
        Self { entries, page_attributes: Vec::new(), next: None, up_to, fresh: false }
    }
}

impl Stream {
    /// Creates a listing in the server's order that begins with this page.
    fn by_cookie(first: Page) -> Self {
        let mut stream = Self { up_to: first.up_to, ..Self::default() };
        stream.continue_with(first);
        stream
    }

    /// Creates a listing of exactly these entries, in the order of their name hashes.
    fn by_hash(entries: ListingEntries) -> Self {
        Self { entries, is_by_hash: true, end: true, ..Self::default() }
    }

    /// Moves to a position in the server's order.
    fn seek_cookie(&mut self, cookie: u64) {
        if self.is_by_hash || cookie != self.position {
            *self = Self { position: cookie, up_to: self.up_to, parent: self.parent, ..Self::default() };
        }
    }

    /// Returns the largest cookie to ask for. A listing whose beginning is unknown has no limit.
    fn last_cookie(&self) -> u64 {
        if self.up_to == 0 { u64::MAX } else { self.up_to }
    }

    /// Returns the offset that follows an entry of this listing.
    fn offset_after(&self, entry: &ListingEntry) -> u64 {
        let place = if self.is_by_hash { DirectoryOffset::NameHash } else { DirectoryOffset::Cookie };
        place(entry.cookie).encode()
    }

    /// Continues the listing with those entries of the page that follow the current position.
    fn continue_with(&mut self, page: Page) {
        self.next = page.entries.partition_point(|entry| entry.cookie <= self.position);
        (self.entries, self.page_attributes, self.end) = (page.entries, page.page_attributes, page.next.is_none());
    }
}

component! {
    /// The open directories and their listings.
    pub struct Directories {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        router: Arc<Router>,
        access_times: Arc<AccessTimes>,
        lookups: Arc<Lookups>,
    } with {
        handles: HandleTable<DirectoryHandle> = HandleTable::default(),
    }
}

impl Directories {
    /// Returns the open directories.
    pub(super) fn table(&self) -> &HandleTable<DirectoryHandle> {
        &self.handles
    }

    /// Opens a directory and returns the handle's number.
    pub fn open_directory(&self, inode: InodeId) -> u64 {
        let (number, _) = self.handles.insert(DirectoryHandle { inode, stream: tokio::sync::Mutex::default() });
        self.shared.journal.put(Entry::Directory(number, inode));
        number
    }

    /// Recreates the handles that an earlier session or an earlier process has given to the kernel.
    pub(super) fn restore(&self, tables: &OpenTables) {
        for &SavedDirectory { number, inode, up_to, parent } in &tables.directories {
            let stream = tokio::sync::Mutex::new(Stream { up_to, parent, ..Stream::default() });
            self.handles.insert_as(number, Arc::new(DirectoryHandle { inode, stream }));
        }
        self.handles.continue_at(tables.next_directory);
    }

    /// Passes the entries that follow the cookie `after` to `take`, until `take` rejects an entry. The next call
    /// returns the rejected entry again. A cookie of 0 starts a new listing of the current contents. If `plus` is set,
    /// the entries include their attributes.
    pub async fn list(
        &self,
        caller: Caller,
        handle: u64,
        after: u64,
        plus: bool,
        take: impl FnMut(&ListedEntry<'_>) -> bool + Send,
    ) -> Result<(), ClientError> {
        let detail = if plus { Detail::WithAttributes } else { Detail::NamesOnly };
        self.list_with(caller, handle, after, detail, take).await
    }

    /// Works like [`Self::list`], but includes attributes, and TTLs for the names and attributes. This function calls
    /// `counting(true)` just before it computes the TTLs for a range of entries. It calls `counting(false)` if it must
    /// fetch missing attributes before it can return any entry.
    pub async fn list_for_kernel(
        &self,
        caller: Caller,
        handle: u64,
        after: u64,
        counting: impl Fn(bool) + Send + Sync,
        take: impl FnMut(&ListedEntry<'_>) -> bool + Send,
    ) -> Result<(), ClientError> {
        self.list_with(caller, handle, after, Detail::ForKernel(&counting), take).await
    }

    async fn list_with(
        &self,
        caller: Caller,
        handle: u64,
        after: u64,
        detail: Detail<'_>,
        mut take: impl FnMut(&ListedEntry<'_>) -> bool + Send,
    ) -> Result<(), ClientError> {
        let (directory, mut files) = (self.handles.get(handle)?, Vec::new());
        let noting = |entry: &ListedEntry<'_>| {
            let is_taken = take(entry);
            files.extend((is_taken && entry.kind == NodeKind::File).then_some(entry.inode));
            is_taken
        };
        self.pass_entries(caller, &directory, after, detail, noting).await?;
        self.cache.listed_files().lock().listed(directory.inode, after == 0, &files, self.shared.settings.cache.names);
        Ok(())
    }

    async fn pass_entries(
        &self,
        caller: Caller,
        directory: &DirectoryHandle,
        after: u64,
        detail: Detail<'_>,
        mut take: impl FnMut(&ListedEntry<'_>) -> bool + Send,
    ) -> Result<(), ClientError> {
        let (inode, plus) = (directory.inode, !matches!(detail, Detail::NamesOnly));
        let mut stream = directory.stream.lock().await;
        // `fresh` is true if the entries' attributes were fetched during this call, rather than during an earlier call.
        let mut fresh = false;
        if after == 0 {
            if !self.shared.settings.no_directory_atime {
                self.access_times.accessed(inode);
            }
            self.lookups.listing_begins();
            (*stream, fresh) = self.begin(caller.request, inode, plus).await?;
        }
        let mut taken = 0;
        for (cookie, inode) in [(DOT, inode), (DOT_DOT, stream.parent.unwrap_or(inode))] {
            if after < cookie {
                let (name, kind) = (&b".."[..cookie as usize], NodeKind::Directory);
                if !take(&ListedEntry { inode, cookie, kind, name, attributes: None, ttl: Duration::ZERO }) {
                    return Ok(());
                }
                taken += 1;
            }
        }
        self.seek_listing(caller.request, inode, &mut stream, DirectoryOffset::decode(after)).await?;
        // The kernel always asks for attributes in the first request of a listing. In later requests, it asks for
        // attributes only if the application has accessed some of the listed files.
        stream.wants_attributes |= plus && after > 0;
        loop {
            while stream.next < stream.entries.len() {
                let until = stream.entries.len().min(stream.next + LOOKED_UP_AT_ONCE);
                let entries = stream.entries.clone();
                for (attributes, ttl) in self.details(detail, inode, &entries, stream.next..until) {
                    let entry = &entries[stream.next];
                    let page_attributes = || {
                        let attributes = stream.page_attributes.get(stream.next).copied().flatten();
                        attributes.filter(|_| fresh).map(|fresh| self.cache.observe(fresh))
                    };
                    let attributes = if plus { attributes.or_else(page_attributes) } else { None };
                    if plus && attributes.is_none() {
                        break;
                    }
                    let (inode, cookie, kind) = (entry.inode, stream.offset_after(entry), entry.kind);
                    let name = entry.name.as_bytes();
                    if !take(&ListedEntry { inode, cookie, kind, name, attributes, ttl }) {
                        return Ok(());
                    }
                    stream.position = entry.cookie;
                    stream.next += 1;
                    taken += 1;
                }
                if stream.next < until {
                    if taken > 0 {
                        return Ok(());
                    }
                    if let Detail::ForKernel(counting) = detail {
                        counting(false);
                    }
                    self.fetch_attributes(caller.request, inode, &mut stream, fresh).await?;
                    fresh = true;
                }
            }
            // Return the available entries before fetching more.
            if stream.end || taken > 0 {
                return Ok(());
            }
            let plus = plus || std::mem::take(&mut stream.wants_attributes);
            let page = self.page(caller.request, inode, stream.position, stream.last_cookie(), plus).await?;
            fresh = page.fresh;
            stream.continue_with(page);
        }
    }

    /// Returns the attributes and the TTL to report for each entry in a range. Both depend on the current leases.
    fn details(
        &self,
        detail: Detail<'_>,
        directory: InodeId,
        entries: &ListingEntries,
        places: Range<usize>,
    ) -> Vec<(Option<Attributes>, Duration)> {
        match detail {
            Detail::NamesOnly => vec![(None, Duration::ZERO); places.len()],
            Detail::WithAttributes => {
                entries[places].iter().map(|entry| (self.cache.try_attributes(entry.inode), Duration::ZERO)).collect()
            }
            Detail::ForKernel(counting) => {
                counting(true);
                self.cache.cached_entries(directory, entries, places)
            }
        }
    }

    /// Moves a listing to an offset. The offset also determines whether the listing continues in cookie order or in
    /// name hash order.
    async fn seek_listing(
        &self,
        request: RequestId,
        inode: InodeId,
        stream: &mut Stream,
        place: DirectoryOffset,
    ) -> Result<(), ClientError> {
        match place {
            DirectoryOffset::Start if stream.is_by_hash => stream.next = 0,
            DirectoryOffset::Start => stream.seek_cookie(0),
            DirectoryOffset::Cookie(cookie) => stream.seek_cookie(cookie),
            DirectoryOffset::NameHash(hash) => {
                if !stream.is_by_hash {
                    let entries = self.all_by_name_hash(request, inode).await?;
                    *stream = Stream { parent: stream.parent, ..Stream::by_hash(entries) };
                }
                stream.next = stream.entries.partition_point(|entry| entry.cookie <= hash);
            }
        }
        Ok(())
    }

    /// Returns a directory's entries in the order of their name hashes. The caller needs this order to continue a
    /// listing from an offset that represents a name hash. When the offset was issued, no two names had the same hash.
    /// If two entries have the same hash now, the entry with the larger server cookie must have been created since
    /// then. The listing may therefore omit that entry.
    #[boxed]
    async fn all_by_name_hash(&self, request: RequestId, inode: InodeId) -> Result<ListingEntries, ClientError> {
        if let Some(WholeListing::ByNameHash(entries)) = self.cached_listing(inode) {
            return Ok(entries);
        }
        let (mut all, mut next, mut up_to) = (Vec::new(), Some(0), u64::MAX);
        while let Some(after) = next {
            let page = self.page(request, inode, after, up_to, false).await?;
            all.extend(page.entries.iter().filter(|entry| entry.cookie > after).cloned());
            (next, up_to) = (page.next, up_to.min(page.up_to));
        }
        all = Arc::unwrap_or_clone(by_name_hash(all));
        all.dedup_by_key(|entry| entry.cookie);
        Ok(Arc::new(all))
    }

    /// Fetches the attributes of the next entry when no lease covers them. `fresh` means that the client has just
    /// fetched the page and the attributes are still missing. That happens when another client holds the inode's
    /// exclusive lease.
    #[boxed]
    async fn fetch_attributes(
        &self,
        request: RequestId,
        inode: InodeId,
        stream: &mut Stream,
        fresh: bool,
    ) -> Result<(), ClientError> {
        if fresh {
            let ListingEntry { inode, cookie, .. } = stream.entries[stream.next];
            match self.lookups.attributes(request, inode).await {
                Ok(attributes) => {
                    stream.page_attributes.resize(stream.entries.len(), None);
                    let place = stream.next;
                    stream.page_attributes[place] = Some(attributes);
                }
                // The inode has been removed in the meantime.
                Err(ClientError::Fs(FsError::Stale | FsError::NotFound)) => {
                    stream.position = cookie;
                    stream.next += 1;
                }
                Err(error) => return Err(error),
            }
            return Ok(());
        }
        // The attributes that arrived with the entries may be outdated, so they are fetched again for all entries at
        // once.
        if !stream.is_by_hash {
            let up_to = stream.last_cookie();
            let page = self.fetch_page(request, inode, stream.position, up_to, tunables().page_entries, true).await?;
            stream.continue_with(page);
            return Ok(());
        }
        let (mut next, mut up_to, mut known) = (Some(0), u64::MAX, HashMap::new());
        while let Some(after) = next.filter(|_| known.len() <= 2 * stream.entries.len()) {
            let page = self.fetch_page(request, inode, after, up_to, tunables().page_entries, true).await?;
            known.extend(page.page_attributes.into_iter().flatten().map(|attributes| (attributes.inode, attributes)));
            (next, up_to) = (page.next, up_to.min(page.up_to));
        }
        stream.page_attributes = stream.entries.iter().map(|entry| known.get(&entry.inode).copied()).collect();
        Ok(())
    }

    /// Starts a new listing. Also returns whether its entries come with freshly fetched attributes.
    #[boxed]
    async fn begin(&self, request: RequestId, inode: InodeId, plus: bool) -> Result<(Stream, bool), ClientError> {
        let first = async {
            match self.cached_listing(inode) {
                Some(WholeListing::ByNameHash(entries)) => Ok((Stream::by_hash(entries), false)),
                Some(WholeListing::ByCookie(entries)) => Ok((Stream::by_cookie(Page::cached(entries)), false)),
                None => {
                    let page =
                        self.fetch_page(request, inode, 0, u64::MAX, tunables().first_page_entries, plus).await?;
                    Ok((Stream::by_cookie(page), plus))
                }
            }
        };
        let both = futures::try_join!(first, self.parent(request, inode));
        let ((stream, fresh), parent) = both.map_err(|error| self.cache.unless_removed_directory(inode, error))?;
        Ok((Stream { parent: Some(parent), ..stream }, fresh))
    }

    /// Returns all entries of a directory, if they are cached.
    fn cached_listing(&self, inode: InodeId) -> Option<WholeListing> {
        let most = tunables().numbered_listing_entries;
        self.cache.serve(|cache, time| cache.whole_listing(inode, most, time))
    }

    /// Returns the parent of a directory.
    #[boxed]
    pub async fn parent(&self, request: RequestId, inode: InodeId) -> Result<InodeId, ClientError> {
        if inode == InodeId::ROOT {
            return Ok(inode);
        }
        if let Some(parent) = self.shared.leases.read_cached(|cache, time| cache.parent(inode, time)) {
            return Ok(parent);
        }
        Ok(self.router.ask(request, typed!(Query::Parent { inode })).await?.inode)
    }

    /// Fails with `Stale` if an inode lies outside the directory that this client has chosen as its root. The number in
    /// a file handle can come from any other mount.
    #[boxed]
    pub async fn check_in_root(&self, request: RequestId, inode: InodeId) -> Result<(), ClientError> {
        if inode == InodeId::ROOT || self.shared.backend.metadata().key().root == InodeId::ROOT {
            return Ok(());
        }
        let is_within = self.router.ask(request, typed!(Query::LiesWithin { inode, top: InodeId::ROOT })).await?;
        if is_within { Ok(()) } else { Err(FsError::Stale.into()) }
    }

    /// Returns a page with the entries that follow `after`. A page from the cache also includes the earlier entries.
    #[boxed]
    async fn page(
        &self,
        request: RequestId,
        inode: InodeId,
        after: u64,
        up_to: u64,
        plus: bool,
    ) -> Result<Page, ClientError> {
        let cached = self.shared.leases.read_cached(|cache, time| cache.whole_listing(inode, 0, time));
        if let Some(WholeListing::ByCookie(entries)) = cached {
            let page = Page::cached(entries);
            // Entries that were created after the listing began must not appear in it.
            if page.up_to <= up_to {
                self.shared.leases.hit();
                return Ok(page);
            }
        }
        self.fetch_page(request, inode, after, up_to, tunables().page_entries, plus).await
    }

    /// Returns the entries that follow `after`. If more entries remain, also returns the cookie at which to continue.
    /// When the entries come from the server, their attributes are fetched too.
    pub(super) async fn entries_after(
        &self,
        request: RequestId,
        inode: InodeId,
        after: u64,
    ) -> Result<(Vec<ListingEntry>, Option<u64>), ClientError> {
        if after == 0
            && let Some(WholeListing::ByNameHash(entries)) = self.cached_listing(inode)
        {
            // The entries are sorted by name, because a shell expands `*` in that order.
            let mut entries = Arc::unwrap_or_clone(entries);
            entries.sort_unstable_by(|one, other| one.name.cmp(&other.name));
            return Ok((entries, None));
        }
        let page = self.page(request, inode, after, u64::MAX, true).await?;
        Ok((page.entries.iter().filter(|entry| entry.cookie > after).cloned().collect(), page.next))
    }

    pub(super) async fn fetch_page(
        &self,
        request: RequestId,
        inode: InodeId,
        after: u64,
        up_to: u64,
        limit: u32,
        plus: bool,
    ) -> Result<Page, ClientError> {
        let query = typed!(Query::ReadDirectory { inode, after, up_to, limit, attributes: plus });
        let (entries, end, last_cookie) = self.router.ask(request, query).await?;
        if plus {
            self.lookups.note_omitted(&entries);
        }
        let next = (!end).then(|| entries.last().map_or(after, |entry| entry.cookie));
        let page_attributes = entries.iter().map(|entry| entry.attributes).collect();
        let entries = Arc::new(entries.iter().map(ListingEntry::from).collect());
        Ok(Page { entries, page_attributes, next, up_to: last_cookie, fresh: plus })
    }

    /// Closes a directory.
    pub fn release_directory(&self, handle: u64) {
        self.handles.remove(handle);
        self.shared.files.losses.barriers.remove(|barrier| barrier.subject == Subject::DirectoryHandle(handle));
        self.shared.journal.remove(Key::directory(handle));
    }

    /// Fails if the server does not allow this client to list a directory. Other errors are ignored here, because the
    /// listing itself reports them.
    #[boxed]
    pub async fn check_listing(&self, request: RequestId, directory: InodeId) -> Result<(), ClientError> {
        match self.fetch_page(request, directory, 0, u64::MAX, 1, false).await {
            Ok(_) | Err(ClientError::Fs(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
