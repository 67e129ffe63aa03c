//! Sends requests that take no lease, and whose results are not cached.

use cairn_proto::ids::{InodeId, SessionId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::catalog::{GatewayReply, GatewayRequest};
use cairn_proto::protocol::holds::{HoldReply, HoldRequest};
use cairn_proto::protocol::inspection::{InspectReply, InspectRequest};
use cairn_proto::protocol::losses::MAX_LOSS_TEXT_BYTES;
use cairn_proto::protocol::management::{ManageReply, ManageRequest};
use cairn_proto::protocol::metadata::{MetadataRequest, Query, QueryResult};
use cairn_proto::protocol::quotas::InodeUsage;
use cairn_proto::protocol::restores::{RestoreReply, RestoreRequest};
use cairn_proto::protocol::snapshot_changes::{ChangeCursor, ChangePage, Comparison, Location};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_proto::protocol::trash::{TrashReply, TrashRequest};
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::typed;

use super::{Call, Client};

impl Client {
    /// Performs a query in a snapshot, or in the present state.
    pub fn query<T: 'static>(&self, snapshot: Option<SnapshotId>, query: Typed<Query, T>) -> Call<T> {
        let result = self.query_untyped(snapshot, query.message);
        Box::pin(async move { Ok(query.expected.of(result.await?)?) })
    }

    /// Works like [`Self::query`], but returns the result as it was received.
    pub fn query_untyped(&self, snapshot: Option<SnapshotId>, query: Query) -> Call<QueryResult> {
        self.run("query", move |core, caller| async move {
            match snapshot {
                Some(snapshot) => core.backend().query_at(caller.request, snapshot, query).await,
                None => Ok(core.backend().query(caller.request, query, false).await?.result?),
            }
        })
    }

    /// Sends a request that needs the right to manage the granted directory. An error names it by `what`.
    pub fn manage<T: 'static>(&self, what: &'static str, request: Typed<ManageRequest, T>) -> Call<T> {
        let reply = self.manage_untyped(what, request.message);
        Box::pin(async move { Ok(request.expected.of(reply.await?)?) })
    }

    fn manage_untyped(&self, what: &'static str, request: ManageRequest) -> Call<ManageReply> {
        self.ask(what, |session| typed!(MetadataRequest::Manage { session, request }))
    }

    /// Sends a request about the holds of the client's certificate on snapshots. An error names it by `what`.
    pub fn snapshot_holds<T: 'static>(&self, what: &'static str, request: Typed<HoldRequest, T>) -> Call<T> {
        let reply = self.snapshot_holds_untyped(what, request.message);
        Box::pin(async move { Ok(request.expected.of(reply.await?)?) })
    }

    fn snapshot_holds_untyped(&self, what: &'static str, request: HoldRequest) -> Call<HoldReply> {
        self.run(what, move |core, caller| async move {
            let request = typed!(MetadataRequest::SnapshotHolds { session: core.backend().session(), request });
            core.backend().metadata().request(caller.request, what, request).await
        })
    }

    /// Sends a request about a rollback or a transfer into a directory. An error names it by `what`.
    pub fn restore<T: 'static>(&self, what: &'static str, request: Typed<RestoreRequest, T>) -> Call<T> {
        let reply = self.restore_untyped(what, request.message);
        Box::pin(async move { Ok(request.expected.of(reply.await?)?) })
    }

    fn restore_untyped(&self, what: &'static str, request: RestoreRequest) -> Call<RestoreReply> {
        self.ask(what, |session| typed!(MetadataRequest::Restore { session, request }))
    }

    /// Sends a request about the trash.
    pub fn trash<T: 'static>(&self, request: Typed<TrashRequest, T>) -> Call<T> {
        let reply = self.trash_untyped(request.message);
        Box::pin(async move { Ok(request.expected.of(reply.await?)?) })
    }

    fn trash_untyped(&self, request: TrashRequest) -> Call<TrashReply> {
        self.ask("use the trash", |session| typed!(MetadataRequest::Trash { session, request }))
    }

    /// Sends a request about the catalog of access keys and buckets. An error names it by `what`.
    pub fn use_catalog(&self, what: &'static str, request: GatewayRequest) -> Call<GatewayReply> {
        // A gateway refreshes its catalog even while nobody uses it, which should not make it appear busy.
        self.run_unmeasured(what, move |core, caller| async move {
            let request = typed!(MetadataRequest::Gateway { session: core.backend().session(), request });
            Ok(core.backend().metadata().request(caller.request, what, request).await??)
        })
    }

    /// Asks for the load, or for the description of a file. An error names the request by `what`.
    pub fn inspect(&self, what: &'static str, request: InspectRequest) -> Call<InspectReply> {
        self.run_unmeasured(what, move |core, caller| async move {
            let request = typed!(MetadataRequest::Inspect { session: core.backend().session(), request });
            core.backend().metadata().request(caller.request, what, request).await
        })
    }

    /// Returns the path of an inode as the leader has stored it, and recalls no lease. Returns `None` if the inode has
    /// no name, or if the path is so long that the leader may have shortened it.
    pub fn stored_path(&self, inode: InodeId) -> Call<Option<Vec<u8>>> {
        self.run_unmeasured("find a path", move |core, caller| async move {
            let (session, top) = (core.backend().session(), InodeId::ROOT);
            let request = typed!(MetadataRequest::FileFates { session, top, inodes: vec![inode] });
            let mut fates = core.backend().metadata().request(caller.request, "find a path", request).await?;
            Ok(fates.pop().and_then(|fate| fate.path).filter(|path| path.len() < MAX_LOSS_TEXT_BYTES))
        })
    }

    /// Returns the quota of an inode, and its usage.
    pub fn usage(&self, inode: InodeId) -> Call<InodeUsage> {
        self.ask("read a quota", move |session| typed!(MetadataRequest::Usage { session, inode }))
    }

    /// Returns the snapshots that show a directory, oldest first. The client's root also has those of its ancestors.
    pub fn snapshots(&self, directory: InodeId) -> Call<Vec<VisibleSnapshot>> {
        self.run("list snapshots", move |core, caller| async move {
            core.snapshots().snapshots(caller.request, directory, None).await
        })
    }

    /// Returns the snapshots of exactly this directory, oldest first.
    pub fn own_snapshots(&self, directory: InodeId) -> Call<Vec<VisibleSnapshot>> {
        self.find_snapshots(directory, false, None)
    }

    /// Returns the snapshots that show a directory, optionally with those of its nearest ancestors, or only the nearest
    /// one with a name. A directory that has been removed has none. No lease is recalled.
    pub fn find_snapshots(
        &self,
        directory: InodeId,
        of_ancestors: bool,
        name: Option<Name>,
    ) -> Call<Vec<VisibleSnapshot>> {
        self.run("list snapshots", move |core, caller| async move {
            let session = core.backend().session();
            let request = typed!(MetadataRequest::Snapshots { session, directory, of_ancestors, name });
            core.backend().metadata().request(caller.request, "list snapshots", request).await
        })
    }

    /// Returns a page of the differences between two snapshots.
    pub fn snapshot_changes(&self, comparison: Comparison, from: ChangeCursor) -> Call<ChangePage> {
        self.ask("compare snapshots", move |session| {
            typed!(MetadataRequest::SnapshotChanges { session, comparison, from })
        })
    }

    /// Returns the location of each inode that lies below `top` in a snapshot.
    pub fn locate(&self, snapshot: SnapshotId, top: InodeId, inodes: Vec<InodeId>) -> Call<Vec<Option<Location>>> {
        self.ask("find files in a snapshot", move |session| {
            typed!(MetadataRequest::Locate { session, snapshot, top, inodes })
        })
    }

    fn ask<T: Send + 'static>(
        &self,
        what: &'static str,
        request: impl FnOnce(SessionId) -> Typed<MetadataRequest, Result<T, FsError>> + Send + 'static,
    ) -> Call<T> {
        self.run(what, move |core, caller| async move {
            Ok(core.backend().metadata().request(caller.request, what, request(core.backend().session())).await??)
        })
    }
}
