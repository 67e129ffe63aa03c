//! The file operations of the driver, by inode number. Queries take no lease, so they always show the present state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_client::calls::Calls;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::ids::{ClusterId, InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::management::{ManageReply, ManageRequest};
use cairn_proto::protocol::metadata::{
    Attributes, DirectoryEntry, MetadataReply, MetadataRequest, NodeKind, Query, QueryResult, RenameMode,
};
use cairn_proto::protocol::quotas::InodeUsage;
use cairn_proto::tunables::tunables;
use tonic::Status;

use super::failure::status_of;
use crate::handles::VolumeHandle;

/// A deleted volume has this name, followed by its inode number, until it is empty.
pub(crate) const DELETING: &str = ".deleting-";
/// The volume attribute with the directory of a static volume.
const PATH_ATTRIBUTE: &str = "path";

/// Returns the name that a directory has in the granted directory while it is being deleted.
pub(crate) fn trash_name(directory: InodeId) -> Name {
    Name::new(format!("{DELETING}{directory}")).expect("a prefix and a number form a valid name")
}

/// The files below the granted directory, as the user root.
#[derive(Clone)]
pub(crate) struct Files {
    pub(crate) cluster: ClusterId,
    calls: Calls,
}

impl Files {
    pub(super) fn new(cluster: ClusterId, calls: Calls) -> Self {
        Self { cluster, calls }
    }

    /// Returns the current client, for an operation that applies its own timeouts.
    pub(crate) fn core(&self) -> Arc<Filesystem> {
        self.calls.serving.core()
    }

    /// Runs a call within the client's timeout.
    pub(crate) async fn run<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        what: &'static str,
        call: impl FnOnce(Arc<Filesystem>, Caller) -> F + Send + 'static,
    ) -> Result<T, Status> {
        self.calls.run(what, call).await.map_err(status_of)
    }

    /// Performs a query. Returns `None` if its object does not exist.
    async fn query(&self, query: Query) -> Result<Option<QueryResult>, Status> {
        let call = |core: Arc<Filesystem>, caller: Caller| async move {
            match core.backend().query(caller.request, query, false).await?.result {
                Err(FsError::NotFound | FsError::Stale | FsError::NoAttribute | FsError::NotDirectory) => Ok(None),
                result => Ok(Some(result?)),
            }
        };
        self.run("query", call).await
    }

    async fn query_attributes(&self, query: Query) -> Result<Option<Attributes>, Status> {
        match self.query(query).await? {
            Some(QueryResult::Attributes(found)) => Ok(Some(found)),
            other => absent(other),
        }
    }

    /// Returns the attributes of an inode if it is a directory.
    pub(crate) async fn directory(&self, inode: InodeId) -> Result<Option<Attributes>, Status> {
        Ok(self.query_attributes(Query::Attributes { inode }).await?.filter(|found| found.kind == NodeKind::Directory))
    }

    pub(crate) async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Option<Attributes>, Status> {
        self.query_attributes(Query::Lookup { parent, name: name.clone() }).await
    }

    /// Returns whether a name refers to this inode.
    pub(crate) async fn is_at(&self, parent: InodeId, name: &Name, inode: InodeId) -> Result<bool, Status> {
        Ok(self.lookup(parent, name).await?.is_some_and(|found| found.inode == inode))
    }

    pub(crate) async fn xattr(&self, inode: InodeId, name: &'static str) -> Result<Option<Bytes>, Status> {
        match self.query(Query::Xattr { inode, name: name.into() }).await? {
            Some(QueryResult::Bytes(value)) => Ok(Some(value)),
            other => absent(other),
        }
    }

    /// Returns a page of the entries that follow a cookie. The page is empty after the last entry.
    pub(crate) async fn entries(&self, inode: InodeId, after: u64) -> Result<Vec<DirectoryEntry>, Status> {
        let limit = tunables().first_page_entries;
        match self.query(Query::ReadDirectory { inode, after, up_to: u64::MAX, limit, attributes: false }).await? {
            Some(QueryResult::Entries { entries, .. }) => Ok(entries),
            other => absent(other).map(Option::unwrap_or_default),
        }
    }

    /// Returns the names in the granted directory that begin with a prefix.
    pub(crate) async fn names_with_prefix(&self, prefix: &'static str) -> Result<Vec<Name>, Status> {
        let (mut names, mut from) = (Vec::new(), Bytes::from(prefix));
        loop {
            let query = Query::Scan { directory: InodeId::ROOT, from, limit: tunables().first_page_entries };
            let (entries, end) = match self.query(query).await? {
                Some(QueryResult::Scanned { entries, end }) => (entries, end),
                other => return absent(other).map(Option::unwrap_or_default),
            };
            let has_prefix = |name: &Name| name.as_bytes().starts_with(prefix.as_bytes());
            let last = entries.last().map(|last| last.name.clone()).filter(|last| !end && has_prefix(last));
            names.extend(entries.into_iter().map(|entry| entry.name).filter(has_prefix));
            let Some(last) = last else { return Ok(names) };
            from = [last.as_bytes(), b"\0"].concat().into();
        }
    }

    /// Renames an entry. Returns false if the new name is in use.
    pub(crate) async fn rename(&self, from: (InodeId, Name), to: (InodeId, Name)) -> Result<bool, Status> {
        let call = |core: Arc<Filesystem>, caller| async move {
            match core.rename(caller, from, to, RenameMode::NoReplace).await {
                Err(ClientError::Fs(FsError::Exists)) => Ok(false),
                result => result.map(|()| true),
            }
        };
        self.run("rename", call).await
    }

    pub(crate) async fn usage(&self, inode: InodeId) -> Result<InodeUsage, Status> {
        match self.ask("read a quota", move |session| MetadataRequest::Usage { session, inode }).await? {
            MetadataReply::Usage(usage) => usage.map_err(|error| status_of(error.into())),
            _ => Err(unexpected()),
        }
    }

    /// Sends a request that needs the right to manage the granted directory.
    pub(crate) async fn manage(&self, request: ManageRequest) -> Result<Result<ManageReply, FsError>, Status> {
        match self.ask("manage a volume", |session| MetadataRequest::Manage { session, request }).await? {
            MetadataReply::Managed(result) => Ok(result),
            _ => Err(unexpected()),
        }
    }

    async fn ask(
        &self,
        what: &'static str,
        message: impl FnOnce(SessionId) -> MetadataRequest + Send + 'static,
    ) -> Result<MetadataReply, Status> {
        let call = move |core: Arc<Filesystem>, caller: Caller| async move {
            core.backend().ask(caller.request, what, message(core.backend().session())).await
        };
        self.run(what, call).await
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
        // The directory leaves the trash only by being removed, so the trash is checked first.
        Ok(!self.is_at(InodeId::ROOT, &trash_name(inode), inode).await? && self.directory(inode).await?.is_some())
    }

    async fn resolve(&self, path: &str) -> Result<InodeId, Status> {
        let mut directory = InodeId::ROOT;
        for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
            let invalid = |_| Status::invalid_argument(format!("the path {path:?} cannot contain {part:?}"));
            let found = self.lookup(directory, &Name::new(part.to_owned()).map_err(invalid)?).await?;
            let Some(found) = found.filter(|found| found.kind == NodeKind::Directory) else {
                let rule = "paths start at the granted directory, and symbolic links are not followed";
                return Err(Status::not_found(format!("there is no directory {path:?}; {rule}")));
            };
            directory = found.inode;
        }
        Ok(directory)
    }
}

/// Handles a result that is not of the expected kind.
fn absent<T>(result: Option<QueryResult>) -> Result<Option<T>, Status> {
    result.map_or(Ok(None), |_| Err(unexpected()))
}

fn unexpected() -> Status {
    Status::internal("the response of the metadata server does not match the request")
}
