//! Compares two trees of one cluster by their names, metadata, data and hard links. Inode numbers do not count, because
//! the files of a clone, and those that a rollback has brought back, have new ones.

use std::collections::{BTreeSet, HashMap};

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;

use crate::delta::Delta;
use crate::error::{Error, Result};
use crate::paths::name_in;
use crate::ranges::have_same_bytes;
use crate::tree::{Entry, Tree};
use crate::window::for_all;

/// Returns whether two snapshots of a directory are equal. The work depends on the changes between them.
#[boxed]
pub(crate) async fn are_equal(old: &Tree, new: &Tree) -> Result<bool> {
    match compare_changes(Trees([old.clone(), new.clone()]), Delta::between(old, new).await?).await {
        Err(Error::Differs { .. }) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

async fn compare_changes(trees: Trees, Delta { removed, added, modified }: Delta) -> Result<()> {
    let mut added = HashMap::<_, _>::from_iter(added.into_iter().map(|entry| (entry.place.clone(), entry)));
    let mut pairs = Vec::new();
    for old in removed {
        let new = added.remove(&old.place).ok_or_else(|| entry_differs(&old.place.name))?;
        pairs.push([old, new]);
    }
    if let Some(place) = added.keys().next() {
        return Err(entry_differs(&place.name));
    }
    for_all(modified, |(old, new)| trees.clone().compare_versions([old, new])).await?;
    compare_subtrees(trees, pairs, Vec::new()).await
}

/// Fails with `Differs` unless another directory, which may be live, is a copy of a tree.
#[boxed]
pub(crate) async fn require_copy(source: &Tree, copy: &Tree) -> Result<()> {
    let trees = Trees([source.clone(), copy.clone()]);
    let outcome = async {
        compare_subtrees(trees, Vec::new(), vec![Directories::new([source.top, copy.top])]).await?;
        let is_same = source.metadata_of(source.top).await? == copy.metadata_of(copy.top).await?;
        if is_same { Ok(()) } else { Err(Error::Differs { what: "the attributes of its top directory".to_owned() }) }
    };
    match outcome.await {
        // A query also fails in these ways if a file of the copy has been removed.
        Err(Error::SnapshotGone | Error::Cluster(ClientError::Fs(_))) => {
            source.attributes(source.top).await?;
            Err(Error::Differs { what: "a file that is missing".to_owned() })
        }
        outcome => outcome,
    }
}

/// Compares pairs of entries and pairs of directories, and everything below them.
async fn compare_subtrees(trees: Trees, mut pairs: Vec<[Entry; 2]>, mut pending: Vec<Directories>) -> Result<()> {
    // For each side, the counterparts of the files that have several names.
    let mut counterparts = [HashMap::new(), HashMap::new()];
    loop {
        // The changes to an inode that both trees have are compared separately.
        pairs.retain(|[old, new]| old.inode != new.inode);
        trees.require_replaced(&pairs).await?;
        for (name, [old, new]) in for_all(pairs, |pair| trees.clone().compare_entries(pair)).await? {
            if old.kind == NodeKind::Directory {
                pending.push(Directories::new([old.inode, new.inode]));
            } else if old.links > 1 || new.links > 1 {
                let forward = *counterparts[0].entry(old.inode).or_insert(new.inode);
                let backward = *counterparts[1].entry(new.inode).or_insert(old.inode);
                if (backward, forward) != (old.inode, new.inode) {
                    return Err(entry_differs(&name));
                }
            }
        }
        if pending.is_empty() {
            return Ok(());
        }
        let next = pending.split_off(pending.len().saturating_sub(usize::from(tunables().session_slots)));
        pairs = Vec::new();
        for (found, rest) in for_all(next, |directories| directories.next_page(trees.clone())).await? {
            pairs.extend(found);
            pending.extend(rest);
        }
    }
}

/// The old tree and the new one.
#[derive(Clone)]
struct Trees([Tree; 2]);

impl Trees {
    /// Fails if an inode of a pair is elsewhere in the other snapshot of the same directory.
    async fn require_replaced(&self, pairs: &[[Entry; 2]]) -> Result<()> {
        if self.0[0].top != self.0[1].top {
            return Ok(());
        }
        for side in [0, 1] {
            let moved = self.0[1 - side].locate(BTreeSet::from_iter(pairs.iter().map(|pair| pair[side].inode))).await?;
            if let Some(pair) = pairs.iter().find(|pair| moved.contains_key(&pair[side].inode)) {
                return Err(entry_differs(&pair[side].place.name));
            }
        }
        Ok(())
    }

    async fn compare_entries(self, [old, new]: [Entry; 2]) -> Result<(Name, [Attributes; 2])> {
        let both = [self.0[0].attributes_of(&old).await?, self.0[1].attributes_of(&new).await?];
        match self.are_same(&both).await? {
            true => Ok((old.place.name, both)),
            false => Err(Error::Differs { what: name_in(&self.0[0], old.inode).await }),
        }
    }

    async fn compare_versions(self, both: [Attributes; 2]) -> Result<()> {
        if self.are_same(&both).await? {
            Ok(())
        } else {
            Err(Error::Differs { what: format!("inode {}", both[1].inode) })
        }
    }

    async fn are_same(&self, [old, new]: &[Attributes; 2]) -> Result<bool> {
        let [before, after] = &self.0;
        if before.metadata(old).await? != after.metadata(new).await?
            || before.node(old).await? != after.node(new).await?
        {
            return Ok(false);
        }
        if new.kind != NodeKind::File || (old.allocated, new.allocated) == (0, 0) {
            return Ok(true);
        }
        have_same_bytes(Some((before, old.inode)), (after, new.inode), 0..new.size).await
    }
}

/// Two directories that are being listed side by side.
struct Directories {
    inodes: [InodeId; 2],
    /// The cookies of the next pages.
    cookies: [Option<u64>; 2],
    /// The entries whose names the other side has not listed yet.
    unmatched: [HashMap<Name, Entry>; 2],
}

impl Directories {
    fn new(inodes: [InodeId; 2]) -> Self {
        Self { inodes, cookies: [Some(0); 2], unmatched: Default::default() }
    }

    /// Returns further pairs of entries with the same name, and the directories unless they have no more entries.
    async fn next_page(mut self, trees: Trees) -> Result<(Vec<[Entry; 2]>, Option<Self>)> {
        let mut pairs = Vec::new();
        for side in [0, 1] {
            let Some(after) = self.cookies[side] else { continue };
            let (entries, next) = trees.0[side].entries(self.inodes[side], after).await?;
            self.cookies[side] = next;
            for entry in entries {
                match self.unmatched[1 - side].remove(&entry.place.name) {
                    Some(other) => pairs.push(if side == 0 { [entry, other] } else { [other, entry] }),
                    None => {
                        self.unmatched[side].insert(entry.place.name.clone(), entry);
                    }
                }
            }
        }
        if self.cookies != [None; 2] {
            return Ok((pairs, Some(self)));
        }
        let Some(name) = self.unmatched.iter().find_map(|side| side.keys().next()) else { return Ok((pairs, None)) };
        Err(Error::Differs { what: format!("the entry {name:?} of {}", name_in(&trees.0[0], self.inodes[0]).await) })
    }
}

fn entry_differs(name: &Name) -> Error {
    Error::Differs { what: format!("the entry {name:?}") }
}
