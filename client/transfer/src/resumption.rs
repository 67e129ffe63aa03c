//! Tells what an interrupted transfer has left in a directory from what others have changed there since.
//!
//! The cluster does not record who has changed a file. A change therefore counts as the transfer's own if the transfer
//! could have made it. Each name, attribute and byte must be the one that was there when the transfer began, or one
//! that its rollback or its copy had to put there.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use async_trait::async_trait;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{NewNode, NodeKind};
use cairn_proto::protocol::snapshots::VisibleSnapshot;

use crate::change::{Action, Change, Content, Each, Sink};
use crate::cursor::Cursor;
use crate::diff::{Difference, diff};
use crate::equality::are_equal;
use crate::error::Result;
use crate::metadata::Metadata;
use crate::producer::Data;
use crate::ranges::is_mixture;
use crate::room::Incoming;
use crate::target::STAGING_PREFIX;
use crate::tree::Tree;
use crate::window::{Window, for_all};

/// Returns whether the transfer that has left `marker` explains all differences between that snapshot and `present`.
/// `incoming` are the changes that it had to apply to `base`.
pub(crate) async fn explains(
    marker: &VisibleSnapshot,
    base: &Tree,
    present: &Tree,
    mut incoming: Incoming<'_>,
) -> Result<bool> {
    let (begun, mut work) = (Tree { snapshot: marker.id, ..present.clone() }, Work::default());
    // Without a rollback, files that equal those of the base stay, even if they have other inode numbers.
    let start = if are_equal(base, &begun).await? {
        &begun
    } else {
        let rollback = without_data(&mut Incoming::Trees { old: Some(&begun), new: base }).await?;
        work.add(rollback, Some(base), Id::Own);
        base
    };
    let copy = without_data(&mut incoming).await?;
    let places = Vec::from_iter(copy.iter().filter_map(|change| match &change.action {
        Action::Identify(place) => Some((change.inode, place.clone())),
        _ => None,
    }));
    let top = incoming.top();
    let found = start.translate(top, places).await?;
    let mut numbers = HashMap::from([(top, present.top)]);
    numbers.extend(found.into_iter().map(|(sent, (own, _))| (sent, own)));
    let sent = if let Incoming::Trees { new, .. } = &incoming { Some(*new) } else { None };
    work.add(copy, sent, |inode| id_in(&numbers, inode));

    let Some(origins) = work.origins(present.top, diff(&begun, present).await?) else { return Ok(false) };
    let pairs = Vec::from_iter(origins.iter().flat_map(|(inode, ids)| ids.iter().map(move |id| (*inode, *id))));
    let suspects = for_all(pairs, |(inode, id): (InodeId, Id)| {
        let (node, versions) = (work.created.get(&id).cloned(), work.versions.get(&id).cloned().unwrap_or_default());
        Suspect::of([begun.clone(), present.clone()], (inode, id), node, versions)
    })
    .await?;
    let suspects = Vec::from_iter(suspects.into_iter().flatten());
    if sent.is_none() {
        let mut comparer = Comparer { numbers, suspects: HashMap::new(), window: Window::new() };
        for suspect in &suspects {
            comparer.suspects.entry(suspect.id).or_default().push(suspect.clone());
        }
        incoming.push_to(Data::Measured, &mut comparer).await?;
        while comparer.window.next().await?.is_some() {}
    }
    let explained = for_all(suspects, Suspect::finish).await?;
    Ok(HashSet::<InodeId>::from_iter(explained.into_iter().flatten()).len() == origins.len())
}

async fn without_data(changes: &mut Incoming<'_>) -> Result<Vec<Change>> {
    let mut all = Vec::new();
    let note = |change: Change| {
        if !matches!(change.action, Action::Write { .. }) {
            all.push(change);
        }
        Ok(())
    };
    changes.push_to(Data::Measured, &mut Each(note)).await?;
    Ok(all)
}

/// An inode, as both the rollback and the copy know it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Id {
    /// An inode of the marker or of the base.
    Own(InodeId),
    /// Any other inode of the source.
    Sent(InodeId),
    Staging,
}

/// A state that an inode had, or was to get.
#[derive(Clone)]
struct Version {
    metadata: Metadata,
    /// The file that has the data, unless that is in a send file.
    file: Option<(Tree, InodeId)>,
}

/// What the transfer had to do.
#[derive(Default)]
struct Work {
    /// The entries that the changes concern, with their ancestors, before, amid and after the changes.
    entries: HashMap<(Id, Vec<u8>), Vec<Id>>,
    /// The inodes that lose a name.
    removed: HashSet<Id>,
    created: HashMap<Id, NewNode>,
    versions: HashMap<Id, Vec<Version>>,
}

impl Work {
    /// `result` is the tree to which the changes lead, if it can be read.
    fn add(&mut self, changes: Vec<Change>, result: Option<&Tree>, id_of: impl Fn(InodeId) -> Id) {
        for Change { inode, action } in changes {
            let id = id_of(inode);
            if let Some(place) = action.place() {
                self.entries.entry((id_of(place.parent), place.name.as_bytes().to_vec())).or_default().push(id);
            }
            match action {
                Action::Remove { is_kept, .. } => {
                    self.removed.insert(id);
                    if is_kept {
                        self.entries.entry((Id::Staging, inode.to_string().into_bytes())).or_default().push(id);
                    }
                }
                Action::Create { node, .. } => drop(self.created.insert(id, node)),
                Action::Finish(metadata) => {
                    let file = result.map(|tree| (tree.clone(), inode));
                    self.versions.entry(id).or_default().push(Version { metadata, file });
                }
                Action::Identify(_) | Action::Link { .. } | Action::Write { .. } => {}
            }
        }
    }

    /// Returns the inodes that a path can lead to. Amid the changes, it can mix old and new entries.
    fn resolve(&self, top: InodeId, path: &[u8]) -> HashSet<Id> {
        let mut reached = HashSet::from([Id::Own(top)]);
        for (depth, name) in path.split(|byte| *byte == b'/').enumerate() {
            let next = reached.iter().filter_map(|parent| self.entries.get(&(*parent, name.to_vec())));
            let staging = (depth == 0 && name.starts_with(STAGING_PREFIX.as_bytes())).then_some(Id::Staging);
            reached = next.flatten().copied().chain(staging).collect();
        }
        reached
    }

    /// Returns what each new or modified inode can be, or `None` if the transfer cannot have removed some name.
    fn origins(&self, top: InodeId, differences: Vec<Difference>) -> Option<HashMap<InodeId, HashSet<Id>>> {
        let mut origins = HashMap::<InodeId, HashSet<Id>>::new();
        for Difference { old, new, kind, is_modified, inode, .. } in differences {
            if old.is_some_and(|path| self.resolve(top, &path).is_disjoint(&self.removed)) {
                return None;
            }
            let Some(path) = new else { continue };
            let own = Id::Own(inode);
            let ids = if is_modified {
                HashSet::from_iter((self.versions.contains_key(&own) || self.removed.contains(&own)).then_some(own))
            } else {
                let mut ids = self.resolve(top, &path);
                let has_moved = ids.contains(&own) && !self.created.contains_key(&own);
                if has_moved || (kind == NodeKind::Directory && ids.contains(&Id::Staging)) {
                    continue;
                }
                ids.retain(|id| self.created.contains_key(id));
                ids
            };
            // All names of an inode must have the same explanation.
            origins.entry(inode).and_modify(|known| known.retain(|id| ids.contains(id))).or_insert(ids);
        }
        Some(origins)
    }
}

/// A new or modified inode whose attributes the changes to `id` explain. Its data remains to be compared.
struct Suspect {
    id: Id,
    file: (Tree, InodeId),
    size: u64,
    /// The files whose bytes it may have. `None` is the hole with which a new file begins.
    sources: Vec<Option<(Tree, InodeId)>>,
    /// The end of the part of the file whose comparison has been started.
    compared_to: AtomicU64,
    differs: AtomicBool,
}

impl Suspect {
    /// `node` is the inode that the transfer had to create, if it is new.
    async fn of(
        [begun, present]: [Tree; 2],
        (inode, id): (InodeId, Id),
        node: Option<NewNode>,
        mut versions: Vec<Version>,
    ) -> Result<Option<Arc<Self>>> {
        let (attributes, is_new) = (present.attributes(inode).await?, node.is_some());
        if !is_new {
            let metadata = begun.metadata_of(inode).await?;
            versions.push(Version { metadata, file: Some((begun, inode)) });
        } else if Some(present.node(&attributes).await?) != node {
            return Ok(None);
        }
        let now = present.metadata(&attributes).await?;
        if !now.is_on_the_way(&Vec::from_iter(versions.iter().map(|one| &one.metadata)), is_new) {
            return Ok(None);
        }
        let mut sources = Vec::from_iter(versions.into_iter().map(|one| one.file).filter(Option::is_some));
        sources.extend(is_new.then_some(None));
        let size = if now.kind == NodeKind::File { now.size } else { 0 };
        let (compared_to, differs) = (AtomicU64::new(0), AtomicBool::new(false));
        Ok(Some(Arc::new(Self { id, file: (present, inode), size, sources, compared_to, differs })))
    }

    /// `sent` is what a send file has for the range.
    async fn compare(&self, range: Range<u64>, sent: Option<Content>) -> Result<()> {
        let (file, bounds) = ((&self.file.0, self.file.1), range.start..range.end.min(self.size));
        let mut cursors = vec![Cursor::new(Some(file), bounds.clone())];
        for source in &self.sources {
            cursors.push(Cursor::new(source.as_ref().map(|(tree, inode)| (tree, *inode)), bounds.clone()));
        }
        cursors.extend(sent.map(|content| match content {
            Content::Bytes(bytes) => {
                let (offset, length) = (range.start, bytes.len() as u64);
                Cursor::loaded(file, range, vec![Extent { offset, length, content: ExtentContent::Inline(bytes) }])
            }
            _ => Cursor::new(None, range),
        }));
        if !is_mixture(cursors, bounds).await? {
            self.differs.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Compares the rest of the data, and returns the inode if it is explained.
    async fn finish(self: Arc<Self>) -> Result<Option<InodeId>> {
        self.compare(self.compared_to.load(Ordering::Relaxed)..self.size, None).await?;
        Ok((!self.differs.load(Ordering::Relaxed)).then_some(self.file.1))
    }
}

/// A sink that compares the suspects with the data in a send file, which can only be read in its order.
struct Comparer {
    /// The destination's numbers for the inodes of the source's base.
    numbers: HashMap<InodeId, InodeId>,
    suspects: HashMap<Id, Vec<Arc<Suspect>>>,
    window: Window<()>,
}

#[async_trait]
impl Sink for Comparer {
    async fn push(&mut self, change: Change) -> Result<()> {
        let Action::Write { offset, length, ref content } = change.action else { return Ok(()) };
        for suspect in self.suspects.get(&id_in(&self.numbers, change.inode)).cloned().unwrap_or_default() {
            while self.window.make_room().await?.is_some() {}
            let (from, content) = (suspect.compared_to.swap(offset + length, Ordering::Relaxed), content.clone());
            self.window.start(change.data_bytes(), async move {
                suspect.compare(from..offset, None).await?;
                suspect.compare(offset..offset + length, Some(content)).await
            });
        }
        Ok(())
    }
}

fn id_in(numbers: &HashMap<InodeId, InodeId>, sent: InodeId) -> Id {
    numbers.get(&sent).map_or(Id::Sent(sent), |own| Id::Own(*own))
}
