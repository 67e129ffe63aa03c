//! Handles lookups and listings of `.snapshots`, of `.cairn-trash`, and of the directories below them. No lease covers
//! these names, so the kernel may cache an existing name of a snapshot for a fixed time, and nothing else.

use std::ffi::OsStr;

use cairn_client::calls::errno::errno;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::snapshots::{Node, SnapshotTree, is_reserved, is_tagged, owner_of_snapshots};
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::protocol::trash::TRASH_DIRECTORY;
use fuser::{Errno, FileHandle, FopenFlags, Generation, INodeNo, ReplyEntry, ReplyOpen};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::callers::kernel_stack::looks_up_in_layer;
use crate::fuse_adapter::convert::{file_attr, name};
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::handlers::listing_reply::ListingReply;
use crate::fuse_adapter::replies::reply_lookup;

/// What a reserved name refers to in a live directory.
enum Found {
    Real(Attributes),
    Virtual(Node),
    Nothing,
}

async fn find(
    filesystem: &Filesystem,
    tree: &SnapshotTree,
    caller: Caller,
    parent: InodeId,
    name: Name,
) -> Result<Found, ClientError> {
    let is_trash = name.as_bytes() == TRASH_DIRECTORY.as_bytes();
    match filesystem.lookups.lookup(caller, parent, name).await {
        Ok(attributes) => Ok(Found::Real(attributes)),
        Err(ClientError::Fs(FsError::NotFound)) if is_trash => {
            let node = tree.trash_directory(filesystem.snapshots(), caller.request, parent).await?;
            Ok(node.map_or(Found::Nothing, Found::Virtual))
        }
        Err(ClientError::Fs(FsError::NotFound)) => {
            match SnapshotTree::snapshots_directory(filesystem.snapshots(), caller.request, parent).await {
                Ok(Some(node)) => Ok(Found::Virtual(node)),
                // Under a grant, the leader may refuse a directory that exists only in this client's operation log.
                Ok(None) | Err(ClientError::Refused { .. }) => Ok(Found::Nothing),
                Err(error) => Err(error),
            }
        }
        Err(error) => Err(error),
    }
}

/// Fails with `ReadOnly` if a name in a live directory refers to its snapshots or its trash. The kernel's requests to
/// remove or rename an entry contain only the parent's inode number, which has no tag.
pub(crate) async fn check_is_live(
    filesystem: &Filesystem,
    caller: Caller,
    parent: InodeId,
    name: &Name,
) -> Result<(), ClientError> {
    if !is_reserved(name.as_bytes()) {
        return Ok(());
    }
    // The kernel never receives the node, so it needs no tag of the mount.
    match Box::pin(find(filesystem, &SnapshotTree::default(), caller, parent, name.clone())).await? {
        Found::Virtual(_) => Err(ClientError::ReadOnly),
        Found::Real(_) | Found::Nothing => Ok(()),
    }
}

fn reply_node(reply: ReplyEntry, node: &Node) {
    node.count_lookup();
    reply.entry(&node.ttl(), &file_attr(&node.attributes), Generation(node.generation().into()));
}

impl FuseAdapter {
    /// Handles a LOOKUP of a reserved name in a live directory, or of any name in a tagged directory.
    pub(crate) fn look_up_in_snapshots(&self, call: Call, parent: INodeNo, child: &OsStr, reply: ReplyEntry) {
        let (parent, goes_up) = (InodeId(parent.0), child == "..");
        if goes_up && let Some(live) = owner_of_snapshots(parent) {
            return self.look_up_handle(call, INodeNo(live.0), OsStr::new("."), reply);
        }
        // The kernel looks up `.` and `..` to resolve NFS file handles.
        let child = match (child != "." && !goes_up).then(|| name(child)).transpose() {
            Ok(Some(child)) if !is_tagged(parent) => return self.look_up_snapshots(call, parent, child, reply),
            Ok(child) => child,
            Err(errno) => return reply.error(errno),
        };
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        let work = async move |filesystem: Core| match child {
            Some(child) => tree.lookup(filesystem.snapshots(), request, parent, child).await,
            None if goes_up => tree.parent(filesystem.snapshots(), request, parent).await,
            None => {
                match owner_of_snapshots(parent) {
                    Some(live) => filesystem.directories.check_in_root(request, live).await?,
                    None => tree.check_handle(filesystem.snapshots(), request, parent).await?,
                }
                tree.node(filesystem.snapshots(), request, parent).await
            }
        };
        self.perform(call, work, |result| match result {
            Ok(node) => reply_node(reply, &node),
            Err(errno) => reply.error(errno),
        });
    }

    /// Handles a LOOKUP of a reserved name in a live directory. Creating a snapshot recalls no shared lease, so a
    /// lease proves only that there is no real entry. An overlay must not show what its layers once contained.
    fn look_up_snapshots(&self, call: Call, parent: InodeId, child: Name, reply: ReplyEntry) {
        let (caller, ttls, thread, wanted) = (call.caller, self.cache_ttls(), call.thread, child.clone());
        let tree = self.snapshots.clone();
        let work = async move |core: Core| match find(&core, &tree, caller, parent, wanted).await? {
            Found::Virtual(_) if looks_up_in_layer(thread).await => Ok(Found::Nothing),
            found => Ok(found),
        };
        self.perform(call, work, move |result| match result {
            Ok(Found::Real(attributes)) => reply_lookup(reply, &ttls, (parent, &child), thread, Ok(attributes)),
            Ok(Found::Virtual(node)) => {
                ttls.kernel.directories.forget(parent, &child);
                reply_node(reply, &node);
            }
            Ok(Found::Nothing) => {
                ttls.kernel.directories.forget(parent, &child);
                reply.error(Errno::ENOENT);
            }
            Err(errno) => reply.error(errno),
        });
    }

    pub(crate) fn open_snapshot_directory(&self, ino: INodeNo, reply: ReplyOpen) {
        match self.snapshots.open_directory(InodeId(ino.0)) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(error) => reply.error(Errno::from_i32(errno(&error))),
        }
    }

    pub(crate) fn list_in_snapshots<R: ListingReply>(&self, call: Call, fh: FileHandle, offset: u64, reply: R) {
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        self.run_listing(call, reply, move |filesystem, mut reply| async move {
            let listed = tree.list(filesystem.snapshots(), request, fh.0, offset, |entry| reply.get().take(entry));
            (listed.await, reply)
        });
    }
}
