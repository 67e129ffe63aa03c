//! Lists a `.snapshots` directory, or a directory in a snapshot or the trash. An open directory keeps one page of
//! entries, because a kernel takes far fewer entries at once than the leader returns.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, DirectoryEntry, NodeKind};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::reader::SnapshotReader;
use super::tags::{Node, Tag, Tags, snapshots_of};
use super::trash::Position;
use crate::backend::unexpected;
use crate::cluster::{ClientError, MetadataClient};

type Result<T> = std::result::Result<T, ClientError>;

/// The cookies of `.` and `..`. All other cookies are larger.
const DOT: u64 = 1;
const DOT_DOT: u64 = 2;

/// A directory entry in the form that a kernel needs.
#[derive(Debug)]
pub struct SnapshotEntry<'a> {
    /// The inode number. It is tagged, except for the parent of a `.snapshots` directory.
    pub inode: InodeId,
    /// The offset at which the listing continues after this entry.
    pub cookie: u64,
    /// The file type.
    pub kind: NodeKind,
    /// The file name.
    pub name: &'a [u8],
    /// The node. `.` and `..` have none.
    pub node: Option<Node>,
    /// The time for which the kernel may cache the name and the attributes.
    pub ttl: Duration,
}

/// An open directory.
#[derive(Debug)]
pub(super) struct Listing {
    /// The snapshot that contains `directory`, or `None` for the `.snapshots` directory of `directory`.
    tag: Option<Tag>,
    directory: InodeId,
    page: Mutex<Option<Arc<Page>>>,
}

#[derive(Debug)]
struct Page {
    requested: Instant,
    /// The page begins with the first entry after this cookie.
    after: u64,
    rows: Vec<Row>,
    is_last: bool,
    /// In the trash, the position of the next page.
    next: Option<Position>,
}

impl Page {
    /// Returns whether the page has the first entry after a cookie, or shows that there is none.
    fn continues(&self, after: u64) -> bool {
        self.after <= after && (self.is_last || self.rows.last().is_some_and(|row| row.cookie > after))
    }
}

#[derive(Debug)]
struct Row {
    cookie: u64,
    name: Name,
    snapshot: SnapshotId,
    attributes: Attributes,
}

impl Listing {
    pub(super) fn new(tag: Option<Tag>, directory: InodeId) -> Self {
        Self { tag, directory, page: Mutex::default() }
    }

    /// Returns the tagged number of the directory.
    pub(super) fn number(&self) -> InodeId {
        self.tag.as_ref().map_or(snapshots_of(self.directory), |tag| tag.number(self.directory))
    }

    /// Passes some of the entries after the cookie `after` to `take`, until it returns false. After an error, no entry
    /// with a node has been passed.
    pub(super) async fn list(
        &self,
        reader: &SnapshotReader,
        tags: &Tags,
        request: RequestId,
        after: u64,
        mut take: impl FnMut(&SnapshotEntry<'_>) -> bool,
    ) -> Result<()> {
        let page = self.page_after(reader, request, after).await?;
        if after < DOT_DOT {
            let (own, parent) = self.dots(reader, request).await?;
            for (cookie, name, inode) in [(DOT, &b"."[..], own), (DOT_DOT, b"..", parent)] {
                let (kind, ttl) = (NodeKind::Directory, Duration::ZERO);
                if cookie > after && !take(&SnapshotEntry { inode, cookie, kind, name, node: None, ttl }) {
                    return Ok(());
                }
            }
        }
        let rows = &page.rows[page.rows.partition_point(|row| row.cookie <= after)..];
        for (index, row) in rows.iter().enumerate() {
            let node = match &self.tag {
                Some(tag) => tag.node(row.attributes),
                None if index == 0 => tags.assign_or_wait(row.snapshot, self.directory).await?.node(row.attributes),
                None => match tags.assign(row.snapshot, self.directory) {
                    Ok(tag) => tag.node(row.attributes),
                    // The caller must deliver the entries that it has counted. The next call waits for a tag.
                    Err(_) => break,
                },
            };
            let (Attributes { inode, kind, .. }, name) = (node.attributes, row.name.as_bytes());
            let ttl = node.ttl().saturating_sub(page.requested.elapsed());
            if !take(&SnapshotEntry { inode, cookie: row.cookie, kind, name, node: Some(node), ttl }) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the inode numbers of `.` and `..`.
    async fn dots(&self, reader: &SnapshotReader, request: RequestId) -> Result<(InodeId, InodeId)> {
        let Some(tag) = &self.tag else { return Ok((snapshots_of(self.directory), self.directory)) };
        let parent = match self.directory == tag.top {
            true if tag.is_trash() => tag.top,
            true => snapshots_of(tag.top),
            false => tag.number(reader.parent(request, tag.snapshot, self.directory).await?.inode),
        };
        Ok((tag.number(self.directory), parent))
    }

    /// Returns a page that contains the first entry after a cookie, if there is such an entry. A listing that starts
    /// from the beginning always asks the leader, so that it sees the creation and deletion of snapshots.
    async fn page_after(&self, reader: &SnapshotReader, request: RequestId, after: u64) -> Result<Arc<Page>> {
        let earlier = self.page.lock().clone().filter(|page| after > 0 && page.after <= after);
        if let Some(page) = earlier.clone().filter(|page| page.continues(after)) {
            return Ok(page);
        }
        let requested = Instant::now();
        let page = Arc::new(match &self.tag {
            None => {
                let row = |VisibleSnapshot { id, name, root, .. }| Row {
                    cookie: id.0 + DOT_DOT,
                    name,
                    snapshot: id,
                    attributes: root,
                };
                let rows = reader.snapshots(request, self.directory, None).await?.into_iter().map(row).collect();
                Page { requested, after: 0, rows, is_last: true, next: None }
            }
            Some(tag) if tag.is_trash() => self.page_of_trash(reader, request, after, earlier).await?,
            Some(tag) => {
                let (entries, is_last) = reader.entries(request, tag.snapshot, self.directory, after).await?;
                let row = |DirectoryEntry { cookie, name, attributes, .. }| {
                    Some(Row { cookie, name, snapshot: tag.snapshot, attributes: attributes? })
                };
                let rows =
                    entries.into_iter().map(row).collect::<Option<_>>().ok_or_else(|| unexpected("a listing"))?;
                Page { requested, after, rows, is_last, next: None }
            }
        });
        *self.page.lock() = Some(page.clone());
        Ok(page)
    }

    /// The leader lists the trash by name, so this function reads on from an earlier page, or from the beginning. It
    /// fails with `Stale` instead of skipping or repeating names if they have shifted since it gave the cookie out.
    async fn page_of_trash(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        wanted: u64,
        earlier: Option<Arc<Page>>,
    ) -> Result<Page> {
        let end_of = |page: &Page| {
            (page.rows.last().map_or(page.after, |row| row.cookie), page.next.clone().unwrap_or_default())
        };
        let (mut after, mut from) = earlier.as_deref().map(end_of).unwrap_or_default();
        loop {
            let requested = Instant::now();
            let (shown, next) = reader.removed_entries(request, self.directory, from).await?;
            let row = |(cookie, name, attributes)| Row { cookie, name, snapshot: MetadataClient::TRASH, attributes };
            let rows = shown.into_iter().map(row).collect();
            let page = Page { requested, after, rows, is_last: next.is_none(), next };
            if page.continues(wanted) {
                let is_known = wanted <= DOT_DOT || wanted == after || page.rows.iter().any(|row| row.cookie == wanted);
                return if is_known { Ok(page) } else { Err(FsError::Stale.into()) };
            }
            (after, from) = end_of(&page);
        }
    }
}
