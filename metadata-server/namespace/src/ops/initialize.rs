//! Initializes a cluster, and allocates metadata node IDs.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{ClusterId, DataVersion, InodeId, MetadataNodeId};
use cairn_proto::name_rules;
use cairn_proto::protocol::metadata::NodeKind;

use crate::keys::Counter;
use crate::migrate::rules::FIRST_FORMAT;
use crate::records::{Cluster, FIRST_COOKIE, Inode};
use crate::state::State;
use crate::storage::StorageError;

/// Node IDs up to this value are reserved for the founding members, whose IDs are assigned in advance.
const LAST_FOUNDING_NODE: u64 = 100;

/// Creates the cluster record and the root directory, unless the cluster already exists.
pub(crate) fn initialize(
    state: &mut State<'_, '_>,
    cluster: ClusterId,
    partitions: u32,
    replicas: u8,
) -> Result<(), StorageError> {
    if state.cluster()?.is_some() {
        return Ok(());
    }
    state.put_cluster(Cluster {
        cluster,
        partitions,
        replicas,
        feature_level: FIRST_FORMAT,
        trash_keep_s: None,
        trash_shown: None,
    });
    state.next(Counter::LastInode, InodeId::ROOT.0 - 1)?;
    state.next(Counter::Inodes, 0)?;
    let root = new_inode(NodeKind::Directory, 0o755, 0, 0, state.time);
    state.put_inode(InodeId::ROOT, &Inode { parent: InodeId::ROOT, ..root })?;
    Ok(())
}

/// Returns a new inode without a directory entry or content.
pub(crate) fn new_inode(kind: NodeKind, mode: u32, uid: u32, gid: u32, time: Timestamp) -> Inode {
    Inode {
        kind,
        mode: mode & 0o7777,
        links: name_rules::first_links(kind),
        uid,
        gid,
        size: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        data_version: DataVersion(0),
        xattr_list_bytes: 0,
        access_acl: false,
        default_acl: false,
        device: 0,
        allocated: 0,
        trim: None,
        parent: InodeId(0),
        next_cookie: if kind == NodeKind::Directory { FIRST_COOKIE } else { 0 },
        charged_to: None,
        xattr_bytes: 0,
        stamps: None,
    }
}

/// Allocates a node ID above the range of the founding members.
pub(crate) fn allocate_metadata_node(state: &mut State<'_, '_>) -> Result<MetadataNodeId, StorageError> {
    state.next(Counter::LastMetadataNode, LAST_FOUNDING_NODE).map(MetadataNodeId)
}
