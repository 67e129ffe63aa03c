//! The reference for snapshots: each one is a full copy of its tree, made with ordinary queries when it is taken.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query, QueryResult};

use crate::command::{Action, NewSnapshot, Outcome};
use crate::keys::{self, Table, VOLUME};
use crate::snapshots::{SnapshotView, catalog, reads};
use crate::storage::ReadView;
use crate::test_kit::builders::named;
use crate::{access, answer, condemned, read};

/// The contents of all blocks.
pub(super) type Blocks = BTreeMap<BlockId, Bytes>;
type Tree = BTreeMap<InodeId, Node>;

/// Everything that can be read from an inode.
#[derive(Debug, PartialEq)]
struct Node {
    attributes: Attributes,
    xattrs: Vec<(Bytes, QueryResult)>,
    target: Result<QueryResult, FsError>,
    /// The names, cookies and inodes of a directory.
    entries: Vec<(Bytes, u64, InodeId)>,
    /// The allocated bytes of a file by their offset, and zero for unwritten bytes.
    bytes: BTreeMap<u64, u8>,
}

/// The snapshots that exist, each with its directory and its copy.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<SnapshotId, (InodeId, Tree)>);

/// Returns the command that creates a snapshot with this name.
pub(super) fn create(directory: InodeId, name: &str) -> Action {
    let (name, uuid) = (name.into(), SnapshotUuid(1));
    Action::CreateSnapshot(NewSnapshot { directory, name, uuid, is_scheduled: false, manager: None })
}

impl Copies {
    /// Copies the tree if the outcome is a new snapshot.
    pub(super) fn add(&mut self, live: &dyn ReadView, blocks: &Blocks, directory: InodeId, outcome: &Outcome) {
        if let Outcome::Snapshot(Ok(id)) = outcome {
            self.0.insert(*id, (directory, copy(live, blocks, directory, &|query| answer(live, query).unwrap())));
        }
    }

    /// Returns one of the snapshots.
    pub(super) fn pick(&self, pick: usize) -> Option<SnapshotId> {
        self.0.keys().nth(pick % self.0.len().max(1)).copied()
    }

    /// Forgets one of the snapshots, and returns the command that deletes it.
    pub(super) fn delete(&mut self, pick: usize) -> Option<Action> {
        let snapshot = self.pick(pick)?;
        self.0.remove(&snapshot);
        Some(Action::DeleteSnapshot { snapshot })
    }

    /// Asserts that each snapshot equals its copy, and that no other inode is visible in it.
    pub(super) fn compare(&self, live: &dyn ReadView, blocks: &Blocks) {
        assert_eq!(catalog::summary(live).unwrap().snapshots, self.0.len() as u64);
        for (id, (directory, tree)) in &self.0 {
            let view = SnapshotView::open(live, *id).unwrap().unwrap();
            let found = copy(live, blocks, *directory, &|query| reads::answer(&view, InodeId::ROOT, query).unwrap());
            for (inode, node) in tree {
                assert_eq!(found.get(inode), Some(node), "snapshot {id} of directory {directory}");
            }
            // The newest directory of the tree stands for a grant below the snapshot's directory, or for one on it.
            let (lower, _) = tree.iter().rfind(|(_, node)| node.attributes.kind == NodeKind::Directory).unwrap();
            let is_above_now = crate::ancestry::lies_within(live, *directory, *lower).unwrap();
            let granted = subtree(tree, if is_above_now { *directory } else { *lower });
            for inode in (0..=access::last_inode(live).unwrap().0 + 1).map(InodeId) {
                let is_visible = |granted| view.is_visible(inode, granted).unwrap();
                assert_eq!(is_visible(InodeId::ROOT), tree.contains_key(&inode), "inode {inode} in snapshot {id}");
                assert_eq!(is_visible(*lower), granted.contains(&inode), "inode {inode} in {lower} in snapshot {id}");
            }
        }
    }
}

/// Returns the allocated bytes of an existing file by their offset.
pub(super) fn bytes_of(live: &dyn ReadView, blocks: &Blocks, file: InodeId) -> BTreeMap<u64, u8> {
    copy(live, blocks, file, &|query| answer(live, query).unwrap()).remove(&file).unwrap().bytes
}

/// Returns everything that can be read from the live files.
pub(super) fn all_files(live: &dyn ReadView, blocks: &Blocks) -> impl PartialEq + std::fmt::Debug + use<> {
    copy(live, blocks, InodeId::ROOT, &|query| answer(live, query).unwrap())
}

fn subtree(tree: &Tree, top: InodeId) -> BTreeSet<InodeId> {
    tree[&top].entries.iter().flat_map(|(_, _, inode)| subtree(tree, *inode)).chain([top]).collect()
}

fn copy(
    live: &dyn ReadView,
    blocks: &Blocks,
    top: InodeId,
    ask: &dyn Fn(&Query) -> Result<QueryResult, FsError>,
) -> Tree {
    let (mut tree, mut pending) = (Tree::new(), vec![top]);
    while let Some(inode) = pending.pop() {
        let Ok(QueryResult::Attributes(attributes)) = ask(&Query::Attributes { inode }) else {
            panic!("{inode} is lost")
        };
        let Ok(QueryResult::Names(names)) = ask(&Query::Xattrs { inode }) else { panic!() };
        let value = |name: Bytes| (name.clone(), ask(&Query::Xattr { inode, name }).unwrap());
        let mut node = Node {
            attributes: Attributes { atime: attributes.mtime, ..attributes },
            xattrs: names.into_iter().map(value).collect(),
            target: ask(&Query::ReadLink { inode }),
            entries: Vec::new(),
            bytes: BTreeMap::new(),
        };
        let listing = Query::ReadDirectory { inode, after: 0, up_to: u64::MAX, limit: 4096, attributes: false };
        if let Ok(QueryResult::Entries { entries, .. }) = ask(&listing) {
            for entry in entries {
                let found = ask(&Query::Lookup { parent: inode, name: entry.name.clone() });
                assert!(matches!(found, Ok(QueryResult::Attributes(found)) if found.inode == entry.inode), "{found:?}");
                node.entries.push((Bytes::copy_from_slice(entry.name.as_bytes()), entry.cookie, entry.inode));
                pending.push(entry.inode);
            }
            let names = ask(&Query::Neighbors { parent: inode, name: named("b"), limit: 4096 });
            assert!(matches!(&names, Ok(QueryResult::Neighbors { names, .. }) if names.len() == node.entries.len()));
        }
        // A range that begins inside the file makes the query scan backwards.
        for (from, to) in [(0, attributes.size / 2), (attributes.size / 2, u64::MAX)] {
            let Ok(QueryResult::Extents { extents, .. }) = ask(&Query::Extents { inode, from, to }) else { break };
            for extent in extents.iter().filter_map(|extent| extent.slice(from, to)) {
                let bytes = match extent.content {
                    ExtentContent::Inline(bytes) => bytes,
                    ExtentContent::Unwritten => vec![0; extent.length as usize].into(),
                    ExtentContent::Block(used) => {
                        assert!(condemned::is_referenced(live, &used.block).unwrap(), "{} is not retained", used.block);
                        blocks[&used.block].slice(used.block_offset as usize..).slice(..extent.length as usize)
                    }
                };
                node.bytes.extend((extent.offset..).zip(bytes));
            }
        }
        tree.insert(inode, node);
    }
    tree
}

/// Asserts that no record of any snapshot remains.
pub(super) fn assert_no_history(live: &dyn ReadView) {
    use Table::{FormerDirectory, History, HistoryByEnd, HistoryRelease, Snapshot, SnapshotTotals};
    for table in [Snapshot, SnapshotTotals, History, HistoryByEnd, FormerDirectory, HistoryRelease] {
        assert!(!read::any(live, keys::table_range(table, VOLUME)).unwrap(), "{table:?} is not empty");
    }
}
