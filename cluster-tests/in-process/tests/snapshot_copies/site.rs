//! A cluster with a user's client, and with a second client that copies snapshots.

use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

use crate::memory_cluster::{MemoryCluster, caller, mount, name, read_write};
use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::api::Client;
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::snapshots::{SnapshotReply, SnapshotRequest, SnapshotsOf, VisibleSnapshot};
use cairn_transfer::{Directory, Error, Progress, Received, SnapshotAdmin};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::walk::Walked;

pub(super) struct Site {
    pub(super) cluster: Arc<MemoryCluster>,
    pub(super) user: Arc<Filesystem>,
    pub(super) copier: Client,
}

impl Site {
    pub(super) async fn start() -> Self {
        Self::on(MemoryCluster::start().await).await
    }

    pub(super) async fn on(cluster: Arc<MemoryCluster>) -> Self {
        Self { user: mount(&cluster).await.filesystem, copier: Client::of(mount(&cluster).await.filesystem), cluster }
    }

    pub(super) async fn directory(&self, path: &str) -> Directory {
        Directory::open_or_create(&self.copier, Path::new(path)).await.expect("a directory")
    }

    pub(super) async fn mkdir(&self, parent: InodeId, text: &str, mode: u32) -> InodeId {
        self.user.names.make_node(caller(), parent, name(text), NewNode::Directory, mode).await.expect("mkdir").inode
    }

    /// Creates a directory below the root that passes a group and an ACL on to its entries.
    pub(super) async fn mkdir_with_inheritance(&self, text: &str) {
        let owner = cairn_client::filesystem::Caller { gid: 77, ..caller() };
        let made = self.user.names.make_node(owner, InodeId::ROOT, name(text), NewNode::Directory, 0o2775).await;
        let inode = made.expect("mkdir").inode;
        self.user.updates.set_acl(caller(), inode, AclKind::Default, Some(acl(77)), false).await.expect("setfacl");
    }

    /// Writes to a file, and creates it if necessary.
    pub(super) async fn write(&self, parent: InodeId, text: &str, offset: u64, data: Bytes) -> InodeId {
        let (file, handle) =
            self.user.handles.create(caller(), parent, name(text), 0o644, read_write()).await.expect("open");
        self.user
            .writer
            .write(caller(), &self.user.handles.handle(handle).expect("open"), offset, data)
            .await
            .expect("write");
        self.user.handles.release(handle);
        file.inode
    }

    pub(super) async fn snapshot(&self, directory: &Directory, text: &str) -> VisibleSnapshot {
        self.create(directory.inode(), text, SnapshotUuid::random()).await.expect("a snapshot");
        directory.snapshot(text).await.expect("it is listed")
    }

    pub(super) async fn walk(&self, directory: &Directory, snapshot: SnapshotId) -> Walked {
        Walked::of(&self.user, snapshot, directory.inode()).await
    }

    pub(super) async fn walk_live(&self, directory: &Directory) -> Walked {
        let id = self.snapshot(directory, "walked").await.id;
        let walked = self.walk(directory, id).await;
        self.cluster.delete_snapshot(id).await;
        walked
    }

    /// Returns the names of all snapshots of a directory, including the temporary ones.
    pub(super) async fn names(&self, directory: &Directory) -> Vec<String> {
        let reply = self.ask(SnapshotRequest::List(SnapshotsOf::Number(directory.inode()))).await;
        let SnapshotReply::Snapshots(_, snapshots) = reply else { panic!("{reply:?}") };
        snapshots.into_iter().map(|snapshot| snapshot.name).collect()
    }

    pub(super) async fn receive(&self, file: &[u8], directory: &Directory) -> Result<Received, Error> {
        let amount = cairn_transfer::check_file(file)?;
        cairn_transfer::receive_file(Cursor::new(file), amount, directory, self, &Progress::default()).await
    }

    async fn ask(&self, request: SnapshotRequest) -> SnapshotReply {
        match self.cluster.administer(&AdminRequest::Snapshot(request)).await {
            Ok(AdminReply::Snapshot(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }
}

#[async_trait]
impl SnapshotAdmin for Site {
    async fn create(&self, directory: InodeId, name: &str, uuid: SnapshotUuid) -> Result<SnapshotId, Error> {
        let reply = self.ask(SnapshotRequest::List(SnapshotsOf::Number(directory))).await;
        let SnapshotReply::Snapshots(found, _) = reply else { panic!("{reply:?}") };
        match self.ask(SnapshotRequest::Create { path: found.path.expect("a path"), name: name.into(), uuid }).await {
            SnapshotReply::Created(created) => Ok(created.id),
            other => panic!("{other:?}"),
        }
    }

    async fn rename(&self, snapshot: SnapshotId, name: &str, uuid: SnapshotUuid) -> Result<(), Error> {
        assert_eq!(self.ask(SnapshotRequest::Rename { snapshot, name: name.into(), uuid }).await, SnapshotReply::Done);
        Ok(())
    }

    async fn delete(&self, snapshot: SnapshotId) -> Result<(), Error> {
        self.cluster.delete_snapshot(snapshot).await;
        Ok(())
    }
}

pub(super) async fn send_file(from: &Directory, snapshot: &VisibleSnapshot, base: Option<&VisibleSnapshot>) -> Vec<u8> {
    let mut file = Vec::new();
    cairn_transfer::send_to_file(from, snapshot, base, &mut file, &Progress::default()).await.expect("send");
    file
}

pub(super) fn data(seed: u64, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes.into()
}

/// Returns an ACL that names a group.
pub(super) fn acl(group: u32) -> Bytes {
    let tags = [AclTag::UserObj, AclTag::GroupObj, AclTag::Group(group), AclTag::Mask, AclTag::Other];
    let entries = tags.into_iter().zip([7, 5, 6, 7, 1]).map(|(tag, permissions)| AclEntry { tag, permissions });
    PosixAcl::new(entries.collect()).expect("a valid ACL").to_xattr()
}
