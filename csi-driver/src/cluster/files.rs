//! Finds volumes, and what they contain. Queries take no lease, so they always show the present state.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_client::api::{Call, Client, Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{ClusterId, InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::metadata::{Attributes, DirectoryEntry, NodeKind, Query, RenameMode};
use cairn_proto::protocol::quotas::InodeUsage;
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use tonic::Status;

use super::failure::status_of;
use crate::handles::VolumeHandle;

/// A deleted volume has this name, followed by its inode number, until it is empty.
pub(crate) const DELETING: &str = ".deleting-";
/// The volume attribute with the directory of a static volume.
const PATH_ATTRIBUTE: &str = "path";

/// Returns the name that a directory has in the granted directory while it is being deleted.
pub(crate) fn deleting_name(directory: InodeId) -> Name {
    Name::new(format!("{DELETING}{directory}")).expect("a prefix and a number form a valid name")
}

/// The files below the granted directory, as the user root.
#[derive(Clone)]
pub(crate) struct Files {
    pub(crate) cluster: ClusterId,
    pub(crate) client: Client,
}

impl Files {
    /// Performs a query. Returns `None` if its object does not exist.
    pub(crate) async fn query<T: 'static>(&self, query: Typed<Query, T>) -> Result<Option<T>, Status> {
        self.query_in(None, query).await
    }

    /// Works like [`Self::query`], but in a snapshot if one is given.
    pub(crate) async fn query_in<T: 'static>(
        &self,
        snapshot: Option<SnapshotId>,
        query: Typed<Query, T>,
    ) -> Result<Option<T>, Status> {
        if_present(self.client.query(snapshot, query).await)
    }

    /// Returns the attributes of an inode if it is a directory.
    pub(crate) async fn directory(&self, inode: InodeId) -> Result<Option<Attributes>, Status> {
        Ok(self.query(typed!(Query::Attributes { inode })).await?.filter(|found| found.kind == NodeKind::Directory))
    }

    pub(crate) async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Option<Attributes>, Status> {
        self.query(typed!(Query::Lookup { parent, name: name.clone() })).await
    }

    /// Returns whether a name refers to this inode.
    pub(crate) async fn is_at(&self, parent: InodeId, name: &Name, inode: InodeId) -> Result<bool, Status> {
        Ok(self.lookup(parent, name).await?.is_some_and(|found| found.inode == inode))
    }

    /// Returns a page of the entries that follow a cookie. The page is empty after the last entry.
    pub(crate) async fn entries(&self, inode: InodeId, after: u64) -> Result<Vec<DirectoryEntry>, Status> {
        let limit = tunables().first_page_entries;
        let query = typed!(Query::ReadDirectory { inode, after, up_to: u64::MAX, limit, attributes: false });
        Ok(self.query(query).await?.map(|(entries, ..)| entries).unwrap_or_default())
    }

    /// Returns the names in the granted directory that begin with a prefix.
    pub(crate) async fn names_with_prefix(&self, prefix: &'static str) -> Result<Vec<Name>, Status> {
        let (mut names, mut from) = (Vec::new(), Bytes::from(prefix));
        loop {
            let query = typed!(Query::Scan { directory: InodeId::ROOT, from, limit: tunables().first_page_entries });
            let Some((entries, end)) = self.query(query).await? else { return Ok(Vec::new()) };
            let has_prefix = |name: &Name| name.as_bytes().starts_with(prefix.as_bytes());
            let last = entries.last().map(|last| last.name.clone()).filter(|last| !end && has_prefix(last));
            names.extend(entries.into_iter().map(|entry| entry.name).filter(has_prefix));
            let Some(last) = last else { return Ok(names) };
            from = [last.as_bytes(), b"\0"].concat().into();
        }
    }

    /// Renames an entry. Returns false if the new name is in use.
    pub(crate) async fn rename(&self, from: (InodeId, Name), to: (InodeId, Name)) -> Result<bool, Status> {
        match self.client.rename(from, to, RenameMode::NoReplace).await {
            Err(ClientError::Fs(FsError::Exists)) => Ok(false),
            result => result.map(|()| true).map_err(status_of),
        }
    }

    pub(crate) async fn usage(&self, inode: InodeId) -> Result<InodeUsage, Status> {
        self.client.usage(inode).await.map_err(status_of)
    }

    /// Sends a request that needs the right to manage the granted directory.
    pub(crate) fn manage<T: 'static>(&self, request: Typed<ManageRequest, T>) -> Call<T> {
        self.client.manage("manage a volume", request)
    }

    /// Returns the directory of a volume that has not been deleted. A static volume names it in its attributes.
    pub(crate) async fn volume(&self, id: &str, attributes: &BTreeMap<String, String>) -> Result<InodeId, Status> {
        if let Some(path) = attributes.get(PATH_ATTRIBUTE) {
            return self.resolve(path).await;
        }
        let Some(VolumeHandle { cluster, inode }) = VolumeHandle::parse(id) else {
            let remedy = format!("a static volume needs the volume attribute `{PATH_ATTRIBUTE}`");
            return Err(Status::not_found(format!("{id:?} is not the handle of a Cairn volume; {remedy}")));
        };
        if cluster != self.cluster {
            return Err(Status::not_found(format!("the volume {id} does not belong to the cluster {}", self.cluster)));
        }
        if !self.is_volume(inode).await? {
            return Err(Status::not_found(format!("the directory of the volume {id} has been deleted")));
        }
        Ok(inode)
    }

    /// Returns whether an inode is a directory that is not being deleted.
    pub(crate) async fn is_volume(&self, inode: InodeId) -> Result<bool, Status> {
        // The directory loses this name only by being removed, so the name is checked first.
        Ok(!self.is_at(InodeId::ROOT, &deleting_name(inode), inode).await? && self.directory(inode).await?.is_some())
    }

    async fn resolve(&self, path: &str) -> Result<InodeId, Status> {
        match if_present(self.client.resolve(View::Uncached, InodeId::ROOT, path.as_ref()).await)? {
            Some(Resolved::Directory(directory)) => Ok(directory),
            Some(Resolved::InvalidName(part)) => {
                Err(Status::invalid_argument(format!("the path {path:?} cannot contain {part:?}")))
            }
            _ => {
                let rule = "paths start at the granted directory, and symbolic links are not followed";
                Err(Status::not_found(format!("there is no directory {path:?}; {rule}")))
            }
        }
    }
}

/// Turns the errors that mean that the object of a query does not exist into `None`.
fn if_present<T>(result: Result<T, ClientError>) -> Result<Option<T>, Status> {
    use FsError::{NoAttribute, NotDirectory, NotFound, Stale};
    match result {
        Err(ClientError::Fs(NotFound | Stale | NoAttribute | NotDirectory)) => Ok(None),
        result => result.map(Some).map_err(status_of),
    }
}
