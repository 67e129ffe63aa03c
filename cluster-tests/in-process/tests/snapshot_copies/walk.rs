//! Reads a whole tree of a snapshot, with none of the code under test.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use cairn_client::filesystem::Filesystem;
use cairn_client::snapshots::SnapshotFile;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query, QueryResult};

/// What a copy must preserve of an inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Node {
    kind: NodeKind,
    /// The mode, the owner and the group.
    permissions: (u32, u32, u32),
    device: u64,
    size: u64,
    mtime: Timestamp,
    xattrs: BTreeMap<Vec<u8>, Bytes>,
    /// The hash of the data or of the symlink's target.
    contents: blake3::Hash,
    /// The ranges that are not holes, and whether they have been written.
    ranges: Vec<(u64, u64, bool)>,
}

pub(super) struct Found {
    pub(super) parent: InodeId,
    pub(super) attributes: Attributes,
    pub(super) node: Node,
}

/// The inodes of a tree by path.
pub(super) struct Walked(pub(super) BTreeMap<Vec<u8>, Found>);

impl Walked {
    pub(super) async fn of(core: &Filesystem, snapshot: SnapshotId, top: InodeId) -> Self {
        let (reader, request) = (core.snapshots(), RequestId::random());
        let mut pending =
            vec![(b".".to_vec(), top, reader.attributes(request, Some(snapshot), top).await.expect("stat"))];
        let mut all = BTreeMap::new();
        while let Some((path, parent, attributes)) = pending.pop() {
            let (mut after, mut is_complete) = (0, attributes.kind != NodeKind::Directory);
            while !is_complete {
                let (entries, end) = reader.entries(request, snapshot, attributes.inode, after).await.expect("list");
                for entry in entries {
                    let name = entry.name.as_bytes();
                    let below = if path == b"." { name.to_vec() } else { [&path, &b"/"[..], name].concat() };
                    pending.push((below, attributes.inode, entry.attributes.expect("attributes")));
                    after = entry.cookie;
                }
                is_complete = end;
            }
            all.insert(path, Found { parent, attributes, node: node(core, snapshot, attributes).await });
        }
        Self(all)
    }

    /// A directory returns from the trash with the time of the last removal in it.
    pub(super) fn without_times_of_directories(mut self) -> Self {
        for found in self.0.values_mut().filter(|found| found.node.kind == NodeKind::Directory) {
            found.node.mtime = Timestamp::default();
        }
        self
    }

    /// Returns each path with its node and with the first path of the same inode.
    fn comparable(&self) -> Vec<(String, &Node, String)> {
        let (mut first, mut all) = (HashMap::new(), Vec::new());
        for (path, Found { attributes, node, .. }) in &self.0 {
            let path = path.escape_ascii().to_string();
            all.push((path.clone(), node, first.entry(attributes.inode).or_insert(path).clone()));
        }
        all
    }

    #[track_caller]
    pub(super) fn assert_same(&self, source: &Self, what: &str) {
        let (copy, source) = (self.comparable(), source.comparable());
        for (copy, source) in copy.iter().zip(&source) {
            assert_eq!(copy, source, "{what}");
        }
        assert_eq!(copy.len(), source.len(), "{what}");
    }
}

async fn node(core: &Filesystem, snapshot: SnapshotId, attributes: Attributes) -> Node {
    let Attributes { inode, kind, mode, uid, gid, device, size, mtime, .. } = attributes;
    let (reader, request, mut xattrs) = (core.snapshots(), RequestId::random(), BTreeMap::new());
    let names = reader.xattr_names(request, Some(snapshot), inode, true).await.expect("listxattr");
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let value = reader.xattr(request, Some(snapshot), inode, Bytes::copy_from_slice(name)).await.expect("getxattr");
        xattrs.insert(name.to_vec(), value);
    }
    let (mut contents, mut ranges) = (Vec::new(), Vec::<(u64, u64, bool)>::new());
    if kind == NodeKind::Symlink {
        contents = reader.read_link(request, snapshot, inode).await.expect("readlink").into();
    } else if kind == NodeKind::File {
        let file = SnapshotFile::open(reader, request, snapshot, inode).await.expect("open");
        contents = file.read(reader, request, 0, u32::MAX).await.expect("read");
        let mut from = 0;
        while from < size {
            let answer = core.backend().query_at(request, snapshot, Query::Extents { inode, from, to: size }).await;
            let Ok(QueryResult::Extents { extents, complete_to, .. }) = answer else { panic!("{answer:?}") };
            for extent in extents {
                let is_written = extent.content != ExtentContent::Unwritten;
                match ranges.last_mut() {
                    Some(last) if (last.1, last.2) == (extent.offset, is_written) => last.1 = extent.end(),
                    _ => ranges.push((extent.offset, extent.end(), is_written)),
                }
            }
            from = complete_to;
        }
    }
    Node { kind, permissions: (mode, uid, gid), device, size, mtime, xattrs, contents: blake3::hash(&contents), ranges }
}
