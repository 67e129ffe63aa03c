//! The files of the cluster as one access key sees them. These calls check no permissions.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use cairn_client::api::{Call, Client, OpenFile};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::protocol::publication::{Condition, Content, Publication};

use crate::accounts::AccessKey;
use crate::failure::if_present;

type Result<T> = std::result::Result<T, ClientError>;

/// The permission bits that new files and directories lack, unless a default ACL applies.
const UMASK: u32 = 0o022;
const FILE_MODE: u32 = 0o666;
const DIRECTORY_MODE: u32 = 0o777;

/// A client that acts as the user of an access key. Its own reads return `None` for what does not exist.
#[derive(Clone)]
pub(crate) struct Files {
    client: Client,
    pub(crate) user: Arc<AccessKey>,
}

impl Deref for Files {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Files {
    pub(crate) fn new(client: &Client, user: Arc<AccessKey>) -> Self {
        Self { client: client.as_user(user.uid, user.gid), user }
    }

    /// Returns the file system as root sees it, for work that belongs to no access key.
    pub(crate) fn of_gateway(client: &Client) -> Self {
        let (secret, groups) = (String::new(), Vec::new());
        let root = AccessKey { secret, uid: 0, gid: 0, groups, folder: InodeId::ROOT, read_only: false };
        Self::new(client, Arc::new(root))
    }

    pub(crate) async fn attributes(&self, inode: InodeId) -> Result<Option<Attributes>> {
        if_present(self.client.attributes(inode).await)
    }

    pub(crate) async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Option<Attributes>> {
        if_present(self.client.lookup(parent, name.clone()).await)
    }

    pub(crate) async fn label(&self, inode: InodeId) -> Result<Option<(Attributes, Bytes)>> {
        if_present(self.client.label(inode).await)
    }

    pub(crate) async fn xattr(&self, of: &Attributes, name: &str) -> Result<Option<Bytes>> {
        if !of.xattrs.may_have(name.as_bytes()) {
            return Ok(None);
        }
        match self.client.xattr(of.inode, name.as_bytes()).await {
            Err(ClientError::Fs(FsError::NoAttribute)) => Ok(None),
            value => value.map(Some),
        }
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

    /// Creates the file for an upload into a directory. It has no name yet.
    pub(crate) fn create_file(&self, directory: InodeId) -> Call<OpenFile> {
        self.create_unnamed(directory, FILE_MODE, UMASK)
    }
}

/// Returns the condition that an entry still refers to this inode, with this data.
pub(crate) fn unchanged(found: &Attributes) -> Condition {
    Condition::Unchanged { inode: found.inode, data_version: found.data_version }
}
