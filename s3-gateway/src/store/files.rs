//! The files of the cluster as one access key sees them. These calls check no permissions.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use cairn_client::api::{Call, Client, OpenFile};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query};
use cairn_proto::protocol::publication::{Condition, Content, LABEL_XATTR, Publication, ScannedEntry, current_label};
use cairn_proto::typed;

use super::key::is_snapshots;
use super::snapshots::{Place, Snapshots};
use crate::accounts::AccessKey;
use crate::failure::if_present;

type Result<T> = std::result::Result<T, ClientError>;

/// The permission bits that new files and directories lack, unless a default ACL applies.
pub(super) const UMASK: u32 = 0o022;
const FILE_MODE: u32 = 0o666;
/// The mode of data that is not an object yet. A modified client can read a file by its number, without a path.
pub(super) const PRIVATE_MODE: u32 = 0o600;
pub(super) const DIRECTORY_MODE: u32 = 0o777;

/// A client that acts as the user of an access key. Its own reads return `None` for what does not exist.
#[derive(Clone)]
pub(crate) struct Files {
    client: Client,
    pub(crate) user: Arc<AccessKey>,
    /// Whether directories are objects even while they have entries, and outlast the last one.
    pub(crate) wants_directories: bool,
    snapshots: Option<Arc<Snapshots>>,
}

impl Deref for Files {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Files {
    pub(crate) fn new(client: &Client, user: Arc<AccessKey>) -> Self {
        Self { client: client.as_user(user.uid, user.gid), user, wants_directories: false, snapshots: None }
    }

    /// Returns the file system as root sees it, for work that belongs to no access key.
    pub(crate) fn of_gateway(client: &Client) -> Self {
        Self::new(client, Arc::new(AccessKey::of_user(0, 0, Vec::new())))
    }

    /// Returns a view for one read, in which the name `.snapshots` leads to snapshots unless the user is anonymous.
    pub(crate) fn with_snapshots(&self) -> Self {
        let snapshots = (!self.user.is_anonymous).then(|| Arc::new(Snapshots::new(self.client.clone())));
        Self { snapshots, ..self.clone() }
    }

    fn place(&self, inode: InodeId) -> Option<(&Snapshots, Place)> {
        let snapshots = self.snapshots.as_deref()?;
        Some((snapshots, snapshots.place(inode)?))
    }

    /// Returns the snapshot that contains an inode, and the inode's number in the cluster, unless the inode is live.
    pub(crate) fn origin(&self, inode: InodeId) -> Option<(SnapshotId, InodeId)> {
        match self.place(inode)? {
            (_, Place::Within(snapshot, inode)) => Some((snapshot, inode)),
            (_, Place::Index(_)) => None,
        }
    }

    pub(crate) async fn attributes(&self, inode: InodeId) -> Result<Option<Attributes>> {
        if_present(match self.place(inode) {
            Some((snapshots, place)) => Box::pin(snapshots.attributes(place)).await,
            None => self.client.attributes(inode).await,
        })
    }

    /// As on a mount, a real entry with the name `.snapshots` takes precedence.
    pub(crate) async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Option<Attributes>> {
        if let Some((snapshots, place)) = self.place(parent) {
            return if_present(Box::pin(snapshots.lookup(place, name.clone())).await);
        }
        match (if_present(self.client.lookup(parent, name.clone()).await)?, &self.snapshots) {
            (None, Some(snapshots)) if is_snapshots(name) => {
                if_present(Box::pin(snapshots.attributes(Place::Index(parent))).await)
            }
            (found, _) => Ok(found),
        }
    }

    /// Returns up to `limit` entries from the name `from` on, and whether they are the last ones.
    pub(crate) async fn scan(
        &self,
        directory: InodeId,
        from: Bytes,
        limit: usize,
    ) -> Result<(Vec<ScannedEntry>, bool)> {
        match self.place(directory) {
            Some((snapshots, place)) => Box::pin(snapshots.scan(place, from, limit)).await,
            None => self.client.scan(directory, from, limit).await,
        }
    }

    pub(crate) async fn label(&self, inode: InodeId) -> Result<Option<(Attributes, Bytes)>> {
        if self.place(inode).is_none() {
            return if_present(self.client.label(inode).await);
        }
        let Some(attributes) = self.attributes(inode).await? else { return Ok(None) };
        let stored = if_present(self.stored_label(&attributes).await)?;
        Ok(stored.map(|stored| (attributes, current_label(&attributes, &stored.unwrap_or_default()))))
    }

    /// Returns the stored form of a label, even if the label has ended.
    pub(crate) async fn stored_label(&self, of: &Attributes) -> Result<Option<Bytes>> {
        if !of.xattrs.may_have(LABEL_XATTR) {
            return Ok(None);
        }
        if_set(match self.place(of.inode) {
            Some((snapshots, place)) => Box::pin(snapshots.xattr(place, LABEL_XATTR)).await,
            None => self.query(None, typed!(Query::Xattr { inode: of.inode, name: LABEL_XATTR.into() })).await,
        })
    }

    /// Saves the later queries for the label of a live file, these attributes and its first extent.
    pub(crate) async fn prefetch(&self, file: &Attributes, xattrs: &[&'static str]) -> Result<()> {
        let is_live_file = file.kind == NodeKind::File && self.place(file.inode).is_none();
        if is_live_file { self.client.prefetch(file, xattrs).await } else { Ok(()) }
    }

    pub(crate) async fn xattr(&self, of: &Attributes, name: &str) -> Result<Option<Bytes>> {
        if !of.xattrs.may_have(name.as_bytes()) {
            return Ok(None);
        }
        if_set(match self.place(of.inode) {
            Some((snapshots, place)) => Box::pin(snapshots.xattr(place, name.as_bytes())).await,
            None => self.client.xattr(of.inode, name.as_bytes()).await,
        })
    }

    /// Sets an extended attribute, or removes it if the value is empty.
    pub(crate) fn set_xattr(&self, inode: InodeId, name: &str, value: Bytes) -> Call<()> {
        self.client.set_xattr(inode, name.as_bytes(), (!value.is_empty()).then_some(value))
    }

    /// Returns whether a directory exists and has no entries.
    pub(crate) async fn is_empty(&self, directory: InodeId) -> Result<bool> {
        Ok(if_present(self.scan(directory, Bytes::new(), 1).await)?.is_some_and(|(entries, _)| entries.is_empty()))
    }

    /// Describes a new entry of this user, without attributes or a label.
    pub(crate) fn publication(
        &self,
        parent: InodeId,
        name: &Name,
        content: Content,
        condition: Condition,
    ) -> Publication {
        let mode = if content == Content::Directory { DIRECTORY_MODE } else { FILE_MODE };
        let (name, uid, gid) = (name.clone(), self.user.uid, self.user.gid);
        let (xattrs, label) = (Vec::new(), Bytes::new());
        Publication { parent, name, content, condition, mode, umask: UMASK, uid, gid, xattrs, label }
    }

    /// Removes the entry if it still refers to this inode, with this data.
    pub(crate) fn remove(&self, parent: InodeId, name: &Name, found: &Attributes) -> Call<()> {
        self.remove_if(parent, name.clone(), unchanged(found))
    }

    /// Creates the file for an upload into a directory. It gets its name and its permissions when it is published.
    pub(crate) fn create_file(&self, directory: InodeId) -> Call<OpenFile> {
        self.create_unnamed(directory, PRIVATE_MODE, UMASK)
    }
}

fn if_set(value: Result<Bytes>) -> Result<Option<Bytes>> {
    match value {
        Err(ClientError::Fs(FsError::NoAttribute)) => Ok(None),
        value => value.map(Some),
    }
}

/// Returns the condition that an entry still refers to this inode, with this data.
pub(crate) fn unchanged(found: &Attributes) -> Condition {
    Condition::Unchanged { inode: found.inode, data_version: found.data_version }
}
