//! Queries the metadata of snapshots. All inode numbers in this module are those of the cluster, without a tag.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::extent::BlockReference;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::inode_flags::{FLAGS_XATTR, InodeFlags};
use cairn_proto::mode::{CAPABILITY_XATTR, SETGID, SETUID};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, DirectoryEntry, Query};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::xattr_kinds::XattrKinds;
use crate::backend::Backend;
use crate::cluster::{ClientError, MetadataClient};
use crate::open_files::data_reader::DataReader;
use crate::xattrs::xattr_names::{check_name, flags_in, join_names};

type Result<T> = std::result::Result<T, ClientError>;

/// Waits until the cluster has stored the client's whole operation log.
pub(crate) type StoreLog = Box<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Linux honors the setgid bit of a program only if this bit is set too.
const GROUP_EXECUTE: u32 = 0o010;

/// Reads snapshots through one session. A query in a snapshot that has been deleted fails with `Stale`.
///
/// The functions whose snapshot is optional read a live inode without one, and take no lease on it.
pub struct SnapshotReader {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) store_log: StoreLog,
    pub(super) data: DataReader,
    xattr_kinds: Mutex<XattrKinds>,
}

impl SnapshotReader {
    pub(crate) fn new(backend: Arc<dyn Backend>, store_log: StoreLog, data: DataReader) -> Self {
        Self { backend, store_log, data, xattr_kinds: Mutex::default() }
    }

    /// Returns the snapshots that a directory shows, oldest first, or only the one with the given name.
    pub async fn snapshots(
        &self,
        request: RequestId,
        directory: InodeId,
        name: Option<Name>,
    ) -> Result<Vec<VisibleSnapshot>> {
        self.backend.metadata().snapshots(request, directory, name).await
    }

    /// Returns the attributes of the inode that a name refers to.
    pub async fn lookup(
        &self,
        request: RequestId,
        snapshot: SnapshotId,
        parent: InodeId,
        name: Name,
    ) -> Result<Attributes> {
        self.query_attributes(request, Some(snapshot), typed!(Query::Lookup { parent, name })).await
    }

    /// Returns the attributes of an inode. This always asks the leader, so it detects that the snapshot was deleted.
    pub async fn attributes(
        &self,
        request: RequestId,
        snapshot: Option<SnapshotId>,
        inode: InodeId,
    ) -> Result<Attributes> {
        self.query_attributes(request, snapshot, typed!(Query::Attributes { inode })).await
    }

    /// Returns the attributes of a directory's parent. The directory of the snapshot is its own parent.
    pub async fn parent(&self, request: RequestId, snapshot: SnapshotId, inode: InodeId) -> Result<Attributes> {
        self.query_attributes(request, Some(snapshot), typed!(Query::Parent { inode })).await
    }

    /// Fails with `Stale` if an inode lies outside a directory.
    pub(super) async fn check_within(
        &self,
        request: RequestId,
        snapshot: SnapshotId,
        inode: InodeId,
        top: InodeId,
    ) -> Result<()> {
        let is_within = self.ask(request, Some(snapshot), typed!(Query::LiesWithin { inode, top })).await?;
        if is_within { Ok(()) } else { Err(FsError::Stale.into()) }
    }

    async fn ask<T>(&self, request: RequestId, snapshot: Option<SnapshotId>, query: Typed<Query, T>) -> Result<T> {
        let result = match snapshot {
            Some(snapshot) => self.backend.query_at(request, snapshot, query.message).await?,
            None => {
                (self.store_log)().await?;
                self.backend.query(request, query.message, false).await?.result?
            }
        };
        Ok(query.expected.of(result)?)
    }

    async fn query_attributes(
        &self,
        request: RequestId,
        snapshot: Option<SnapshotId>,
        query: Typed<Query, Attributes>,
    ) -> Result<Attributes> {
        let attributes = self.ask(request, snapshot, query).await?;
        if let Some(snapshot) = snapshot.filter(|snapshot| *snapshot != MetadataClient::TRASH) {
            self.xattr_kinds.lock().insert(snapshot, &attributes);
        }
        Ok(attributes)
    }

    /// Returns one page of the entries that follow the cookie `after`, with their attributes. The flag is true for the
    /// last page.
    pub async fn entries(
        &self,
        request: RequestId,
        snapshot: SnapshotId,
        inode: InodeId,
        after: u64,
    ) -> Result<(Vec<DirectoryEntry>, bool)> {
        let limit = tunables().first_page_entries;
        let query = typed!(Query::ReadDirectory { inode, after, up_to: u64::MAX, limit, attributes: true });
        let (entries, end, _) = self.ask(request, Some(snapshot), query).await?;
        let mut kinds = self.xattr_kinds.lock();
        entries.iter().flat_map(|entry| &entry.attributes).for_each(|attributes| kinds.insert(snapshot, attributes));
        Ok((entries, end))
    }

    /// Reads `length` bytes of a block, without reading ahead.
    pub async fn read_block(&self, request: RequestId, reference: BlockReference, length: u32) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        self.data.blocks.read(request, reference, &mut bytes).await?;
        Ok(bytes)
    }

    /// Returns the target of a symlink.
    pub async fn read_link(&self, request: RequestId, snapshot: SnapshotId, inode: InodeId) -> Result<Bytes> {
        self.ask(request, Some(snapshot), typed!(Query::ReadLink { inode })).await
    }

    /// Returns the value of an extended attribute.
    pub async fn xattr(
        &self,
        request: RequestId,
        snapshot: Option<SnapshotId>,
        inode: InodeId,
        name: Bytes,
    ) -> Result<Bytes> {
        check_name(&name)?;
        if snapshot
            .and_then(|snapshot| self.xattr_kinds.lock().get(snapshot, inode))
            .is_some_and(|kinds| !kinds.may_have(&name))
        {
            return Err(FsError::NoAttribute.into());
        }
        self.ask(request, snapshot, typed!(Query::Xattr { inode, name })).await
    }

    /// Returns the flags that an inode had.
    pub async fn flags(&self, request: RequestId, snapshot: Option<SnapshotId>, inode: InodeId) -> Result<InodeFlags> {
        flags_in(self.ask(request, snapshot, typed!(Query::Xattr { inode, name: FLAGS_XATTR.into() })).await)
    }

    /// Returns the names of all extended attributes, each followed by a NUL. Names in the `trusted.` namespace are
    /// included only if `shows_trusted` is set.
    pub async fn xattr_names(
        &self,
        request: RequestId,
        snapshot: Option<SnapshotId>,
        inode: InodeId,
        shows_trusted: bool,
    ) -> Result<Bytes> {
        if snapshot.and_then(|snapshot| self.xattr_kinds.lock().get(snapshot, inode)).is_some_and(|kinds| !kinds.any())
        {
            return Ok(Bytes::new());
        }
        Ok(join_names(&self.ask(request, snapshot, typed!(Query::Xattrs { inode })).await?, shows_trusted))
    }

    /// Returns whether executing a file would change the user, the group or the capabilities of the process.
    pub async fn grants_privileges(&self, request: RequestId, snapshot: SnapshotId, inode: InodeId) -> Result<bool> {
        let mode = self.attributes(request, Some(snapshot), inode).await?.mode;
        if mode & SETUID != 0 || (mode & SETGID != 0 && mode & GROUP_EXECUTE != 0) {
            return Ok(true);
        }
        match self.xattr(request, Some(snapshot), inode, Bytes::from_static(CAPABILITY_XATTR)).await {
            Ok(_) => Ok(true),
            Err(ClientError::Fs(FsError::NoAttribute)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
