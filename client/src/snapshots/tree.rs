//! Presents snapshots as read-only trees below `.snapshots` directories, and removed files below `.cairn-trash`. The
//! functions here take and return tagged inode numbers, and remove the tag before they call the [`SnapshotReader`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, XattrPresence};
use cairn_proto::protocol::snapshots::SNAPSHOTS_DIRECTORY;
use cairn_proto::protocol::trash::{TRASH_DIRECTORY, WITHHELD_INODE, withheld};
use parking_lot::Mutex;

use super::file::SnapshotFile;
use super::listing::{Listing, SnapshotEntry};
use super::reader::SnapshotReader;
use super::tags::{Node, Tags, is_made_up, is_tagged, owner_of_snapshots, snapshots_of};
use crate::cluster::{ClientError, MetadataClient};
use crate::handover::{Entry, Journal, JournalLink, Key, SavedSnapshots};

type Result<T> = std::result::Result<T, ClientError>;

/// The names that a live directory can have without listing them.
pub const RESERVED_NAMES: [&str; 2] = [SNAPSHOTS_DIRECTORY, TRASH_DIRECTORY];

/// Returns whether a name is one of [`RESERVED_NAMES`].
pub fn is_reserved(name: &[u8]) -> bool {
    RESERVED_NAMES.iter().any(|reserved| reserved.as_bytes() == name)
}

/// The snapshot that contains a file, unless it is live, and the file's inode in the cluster.
pub type Located = (Option<SnapshotId>, InodeId);

/// The purpose for which a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// An application reads the file.
    Read,
    /// An application writes or truncates the file.
    Write,
    /// The kernel executes the file.
    Execute,
}

#[derive(Clone, Debug)]
enum Handle {
    File(Arc<SnapshotFile>),
    Directory(Arc<Listing>),
}

impl Handle {
    fn entry(&self, number: u64) -> Entry {
        match self {
            Self::File(file) => Entry::SnapshotFile(file.save(number)),
            Self::Directory(listing) => Entry::SnapshotDirectory(number, listing.number()),
        }
    }
}

/// The inode numbers and handles of the snapshots in one mount.
#[derive(Debug)]
pub struct SnapshotTree {
    tags: Tags,
    handles: Mutex<HashMap<u64, Handle>>,
    opened: AtomicU64,
    journal: JournalLink,
}

impl Default for SnapshotTree {
    fn default() -> Self {
        let journal = JournalLink::default();
        Self { tags: Tags::new(journal.clone()), handles: Mutex::default(), opened: AtomicU64::new(0), journal }
    }
}

impl SnapshotTree {
    /// Returns the `.snapshots` directory of a live directory, or `None` if the directory shows no snapshots. The
    /// caller must have checked that there is no real entry of that name.
    pub async fn snapshots_directory(
        reader: &SnapshotReader,
        request: RequestId,
        directory: InodeId,
    ) -> Result<Option<Node>> {
        let snapshots = reader.snapshots(request, directory, None).await?;
        Ok(snapshots.last().map(|newest| {
            Node::without_snapshot(Attributes {
                inode: snapshots_of(directory),
                mode: 0o555,
                links: 2 + snapshots.len() as u32,
                size: snapshots.len() as u64,
                allocated: 0,
                atime: newest.created,
                mtime: newest.created,
                ctime: newest.created,
                xattrs: XattrPresence::default(),
                ..newest.root
            })
        }))
    }

    /// Returns the `.cairn-trash` of a live directory, or `None` if users cannot browse the trash. The caller must have
    /// checked that there is no real entry of that name. Fails with `NotFound` after [`Self::hide_trash`].
    pub async fn trash_directory(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        directory: InodeId,
    ) -> Result<Option<Node>> {
        if !reader.shows_trash(request, directory).await? {
            return Ok(None);
        }
        let tag = self.tags.assign_or_wait(MetadataClient::TRASH, directory).await?;
        Ok(Some(tag.node(reader.attributes(request, None, directory).await?)))
    }

    /// If the number is that of a `.cairn-trash`, removes that name from its directory in this mount. All numbers
    /// below it become stale.
    pub fn hide_trash(&self, number: InodeId) {
        self.tags.hide(number);
    }

    /// Looks up a name in a tagged directory.
    pub async fn lookup(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        parent: InodeId,
        name: Name,
    ) -> Result<Node> {
        if let Some(directory) = owner_of_snapshots(parent) {
            let found = reader.snapshots(request, directory, Some(name)).await?.pop().ok_or(FsError::NotFound)?;
            return Ok(self.tags.assign_or_wait(found.id, directory).await?.node(found.root));
        }
        let (tag, parent) = self.tags.resolve(parent)?;
        if tag.is_trash() {
            return Ok(tag.node(reader.lookup_removed(request, parent, name).await?));
        }
        Ok(tag.node(reader.lookup(request, tag.snapshot, parent, name).await?))
    }

    /// Returns the node with this number. Fails with `Stale` if its snapshot has been deleted, or if the trash
    /// no longer shows it.
    pub async fn node(&self, reader: &SnapshotReader, request: RequestId, number: InodeId) -> Result<Node> {
        if let Some(directory) = owner_of_snapshots(number) {
            return Ok(Self::snapshots_directory(reader, request, directory).await?.ok_or(FsError::Stale)?);
        }
        let (tag, inode) = self.tags.resolve(number)?;
        if tag.is_trash() && inode == WITHHELD_INODE {
            return Ok(tag.node(withheld()));
        }
        let attributes = reader.attributes(request, tag.source(inode), inode).await?;
        self.tags.check_version(number, attributes.data_version)?;
        Ok(tag.node(attributes))
    }

    /// Fails with `Stale` if the number in a file handle names an inode that its `.snapshots` directory does not show.
    /// The snapshot of an ancestor contains more than that directory. Handles in the trash are all refused, because
    /// only a lookup by name passes the permissions of the removed directories.
    pub async fn check_handle(&self, reader: &SnapshotReader, request: RequestId, number: InodeId) -> Result<()> {
        let (tag, inode) = self.tags.resolve(number)?;
        if tag.is_trash() {
            return Err(FsError::Stale.into());
        }
        reader.check_within(request, tag.snapshot, inode, tag.top).await
    }

    /// Returns the parent of a directory in a snapshot. The parent of the topmost directory is `.snapshots`, even if
    /// the snapshot belongs to an ancestor. Only file handles need this, so it fails in the trash.
    pub async fn parent(&self, reader: &SnapshotReader, request: RequestId, number: InodeId) -> Result<Node> {
        let (tag, inode) = self.tags.resolve(number)?;
        if tag.is_trash() {
            return Err(FsError::Stale.into());
        }
        if inode == tag.top {
            return self.node(reader, request, snapshots_of(inode)).await;
        }
        Ok(tag.node(reader.parent(request, tag.snapshot, inode).await?))
    }

    /// Records that the kernel has dropped references that [`Node::count_lookup`] has counted.
    pub fn forget(&self, number: InodeId, lookups: u64) {
        self.tags.forget(number, lookups);
    }

    /// Waits until the tags run low, and returns live directories whose reserved names the kernel should drop
    /// from its cache. The kernel then forgets the inodes that no application uses, which frees their tags.
    pub async fn until_tags_run_low(&self) -> Vec<InodeId> {
        self.tags.until_low().await
    }

    /// Returns the file that the kernel knows by a number, which may be a live one. A `.snapshots` directory has none.
    pub fn locate(&self, number: InodeId) -> Result<Located> {
        if owner_of_snapshots(number).is_some() {
            return Err(FsError::IsDirectory.into());
        }
        let tagged = is_tagged(number).then(|| self.tags.resolve(number)).transpose()?;
        Ok(tagged.map_or((None, number), |(tag, inode)| (Some(tag.snapshot), inode)))
    }

    /// Returns the target of a symlink.
    pub async fn read_link(&self, reader: &SnapshotReader, request: RequestId, number: InodeId) -> Result<Bytes> {
        let (tag, inode) = self.tags.resolve(number)?;
        reader.read_link(request, tag.snapshot, inode).await
    }

    /// Returns the value of an extended attribute.
    pub async fn xattr(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        number: InodeId,
        name: Bytes,
    ) -> Result<Bytes> {
        if is_made_up(number) {
            return Err(FsError::NoAttribute.into());
        }
        let (tag, inode) = self.tags.resolve(number)?;
        reader.xattr(request, tag.source(inode), inode, name).await
    }

    /// See [`SnapshotReader::flags`].
    pub async fn flags(&self, reader: &SnapshotReader, request: RequestId, number: InodeId) -> Result<InodeFlags> {
        if is_made_up(number) {
            return Ok(InodeFlags::default());
        }
        let (tag, inode) = self.tags.resolve(number)?;
        reader.flags(request, tag.source(inode), inode).await
    }

    /// See [`SnapshotReader::xattr_names`].
    pub async fn xattr_names(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        number: InodeId,
        shows_trusted: bool,
    ) -> Result<Bytes> {
        if is_made_up(number) {
            return Ok(Bytes::new());
        }
        let (tag, inode) = self.tags.resolve(number)?;
        reader.xattr_names(request, tag.source(inode), inode, shows_trusted).await
    }

    /// Opens a regular file and returns its handle. A program that grants privileges cannot be executed, because an
    /// administrator could not remove a vulnerable version from a snapshot, or has just removed it.
    pub async fn open(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        number: InodeId,
        access: Access,
    ) -> Result<u64> {
        let (tag, inode) = self.tags.resolve(number)?;
        match access {
            Access::Write => return Err(ClientError::ReadOnly),
            _ if is_made_up(number) => return Err(FsError::AccessDenied.into()),
            Access::Execute if reader.grants_privileges(request, tag.snapshot, inode).await? => {
                return Err(FsError::AccessDenied.into());
            }
            Access::Read | Access::Execute => {}
        }
        let file = SnapshotFile::open(reader, request, tag.snapshot, inode).await?;
        self.tags.check_version(number, file.version)?;
        Ok(self.add(Handle::File(Arc::new(file))))
    }

    /// Returns the file that a handle refers to.
    pub fn file(&self, handle: u64) -> Result<Arc<SnapshotFile>> {
        match self.handles.lock().get(&handle) {
            Some(Handle::File(file)) => Ok(file.clone()),
            _ => Err(FsError::Stale.into()),
        }
    }

    /// Opens a directory and returns its handle.
    pub fn open_directory(&self, number: InodeId) -> Result<u64> {
        Ok(self.add(self.directory(number)?))
    }

    fn directory(&self, number: InodeId) -> Result<Handle> {
        let listing = match owner_of_snapshots(number) {
            Some(directory) => Listing::new(None, directory),
            None => self.tags.resolve(number).map(|(tag, inode)| Listing::new(Some(tag), inode))?,
        };
        Ok(Handle::Directory(Arc::new(listing)))
    }

    /// Passes some of the entries after the cookie `after` to `take`, until it returns false. The listing has ended if
    /// no entry is passed. After an error, no entry with a node has been passed.
    pub async fn list(
        &self,
        reader: &SnapshotReader,
        request: RequestId,
        handle: u64,
        after: u64,
        take: impl FnMut(&SnapshotEntry<'_>) -> bool + Send,
    ) -> Result<()> {
        let Some(Handle::Directory(listing)) = self.handles.lock().get(&handle).cloned() else {
            return Err(FsError::Stale.into());
        };
        listing.list(reader, &self.tags, request, after, take).await
    }

    /// Closes a file or a directory.
    pub fn release(&self, handle: u64) {
        match self.handles.lock().remove(&handle) {
            Some(Handle::File(_)) => self.journal.remove(Key::snapshot_file(handle)),
            Some(Handle::Directory(_)) => self.journal.remove(Key::snapshot_directory(handle)),
            None => {}
        }
    }

    fn add(&self, handle: Handle) -> u64 {
        let number = SavedSnapshots::handle_number(self.opened.fetch_add(1, Ordering::Relaxed));
        self.journal.put(handle.entry(number));
        self.handles.lock().insert(number, handle);
        number
    }

    /// Keeps the tags and handles in the journal from now on.
    pub(crate) fn keep_journal(&self, journal: &Arc<Journal>) {
        self.journal.attach_snapshots(journal, || {
            let tags = self.tags.save().into_iter().map(|tag| Entry::Tag(tag.value, tag.snapshot, tag.top));
            tags.chain(self.handles.lock().iter().map(|(number, handle)| handle.entry(*number))).collect()
        });
    }

    /// Returns what a successor needs to understand the kernel's numbers.
    pub(crate) fn save(&self) -> SavedSnapshots {
        let opened = self.opened.load(Ordering::Relaxed);
        let mut saved = SavedSnapshots { tags: self.tags.save(), opened, ..SavedSnapshots::default() };
        for (number, handle) in self.handles.lock().iter() {
            match handle {
                Handle::File(file) => saved.files.push(file.save(*number)),
                Handle::Directory(listing) => saved.directories.push((*number, listing.number())),
            }
        }
        saved
    }

    /// Replaces the contents of this tree with the tags and handles of a predecessor.
    pub(crate) fn restore(&self, saved: &SavedSnapshots) {
        let mut handles = self.handles.lock();
        handles.clear();
        self.tags.restore(&saved.tags);
        self.opened.store(saved.opened, Ordering::Relaxed);
        handles
            .extend(saved.files.iter().map(|file| (file.number, Handle::File(Arc::new(SnapshotFile::restore(file))))));
        for &(number, inode) in &saved.directories {
            if let Ok(directory) = self.directory(inode) {
                handles.insert(number, directory);
                // The saved number of users already includes this directory.
                self.tags.forget(inode, 1);
            }
        }
    }
}
