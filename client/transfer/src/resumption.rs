//! Tells what an interrupted transfer has left in a directory from what others have changed there since.
//!
//! The cluster does not record who has changed a file. A change therefore counts as the transfer's own if the transfer
//! could have made it. Each name, attribute and byte must be the one that was there when the transfer began, or one
//! that its rollback or its copy had to put there.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_proto::tunables::tunables;

use crate::change::{Action, Change, Content, Each, Sink};
use crate::cursor::Cursor;
use crate::diff::{Difference, diff};
use crate::equality::are_equal;
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::producer::{Data, produce};
use crate::ranges::is_mixture;
use crate::room::Incoming;
use crate::step::{Pager, Write};
use crate::target::STAGING_PREFIX;
use crate::tree::Tree;
use crate::window::Window;

/// Returns whether the transfer that has left `marker` explains all differences between that snapshot and `present`.
/// `incoming` are the changes that it had to apply to `base`.
pub(crate) async fn explains(
    marker: &VisibleSnapshot,
    base: &Tree,
    present: &Tree,
    mut incoming: Incoming<'_>,
) -> Result<bool> {
    let begun = Tree { snapshot: marker.id, ..present.clone() };
    let mut work = Work::of(&begun, base, &mut incoming).await?;
    let differences = diff(&begun, present).await?;
    let Some(origins) = work.origins(present.top, differences) else { return Ok(false) };
    // The names take most of the memory.
    work.entries = HashMap::new();
    let mut pending = HashMap::<Id, Pending>::new();
    for (inode, ids) in &origins {
        ids.iter().for_each(|id| pending.entry(*id).or_default().inodes.push(*inode));
    }
    let sent = if let Incoming::Trees { new, .. } = &incoming { Some(*new) } else { None };
    let (pager, window) = (Pager::default(), Window::new());
    let comparer = Comparer { work, begun: &begun, base, present, sent, origins, pending, pager, window };
    match comparer.run(incoming).await {
        Err(Error::Changed) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// An inode, as both the rollback and the copy know it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Id {
    /// An inode that the copy refers to, by its number at the source.
    Sent(InodeId),
    /// Any other inode of the destination.
    Own(InodeId),
    Staging,
}

/// What the transfer had to do.
#[derive(Default)]
struct Work {
    /// The source's numbers for the inodes that the copy finds at the destination.
    numbers: HashMap<InodeId, InodeId>,
    /// The entries that the changes concern, with their ancestors, before, amid and after the changes.
    entries: HashMap<(Id, Vec<u8>), Vec<Id>>,
    /// The inodes that lose a name.
    removed: HashSet<Id>,
    created: HashSet<Id>,
    /// The inodes that get their contents and attributes from the copy, with their new sizes.
    copied: HashMap<Id, u64>,
    /// The inodes that get them from the rollback, with their numbers in the base.
    restored: HashMap<Id, InodeId>,
}

impl Work {
    async fn of(begun: &Tree, base: &Tree, incoming: &mut Incoming<'_>) -> Result<Self> {
        let (mut work, mut places, top) = (Self::default(), Vec::new(), incoming.top());
        let note = |change: Change| {
            match &change.action {
                Action::Identify(place) => places.push((change.inode, place.clone())),
                Action::Finish(metadata) => {
                    work.copied.insert(Id::Sent(change.inode), metadata.size);
                }
                _ => {}
            }
            work.add(&change, Id::Sent);
            Ok(())
        };
        incoming.push_to(Data::Measured, &mut Each(note)).await?;
        // Without a rollback, files that equal those of the base stay, even if they have other inode numbers.
        let rolls_back = !are_equal(base, begun).await?;
        let start = if rolls_back { base } else { begun };
        let found = start.translate(top, places).await?;
        let mut numbers = HashMap::from([(start.top, top)]);
        numbers.extend(found.into_iter().map(|(sent, (own, _))| (own, sent)));
        if rolls_back {
            let note = |change: Change| {
                if matches!(change.action, Action::Finish(_)) {
                    work.restored.insert(id_in(&numbers, change.inode), change.inode);
                }
                work.add(&change, |inode| id_in(&numbers, inode));
                Ok(())
            };
            produce(Some(begun), base, Data::Measured, &mut Each(note)).await?;
        }
        Ok(Self { numbers, ..work })
    }

    /// Notes what a change does to names.
    fn add(&mut self, Change { inode, action }: &Change, id_of: impl Fn(InodeId) -> Id) {
        let (id, Some(place)) = (id_of(*inode), action.place()) else { return };
        self.entries.entry((id_of(place.parent), place.name.as_bytes().to_vec())).or_default().push(id);
        if let Action::Remove { is_kept, .. } = action {
            self.removed.insert(id);
            if *is_kept {
                self.entries.entry((Id::Staging, inode.to_string().into_bytes())).or_default().push(id);
            }
        } else if matches!(action, Action::Create { .. }) {
            self.created.insert(id);
        }
    }

    /// Returns the inodes that a path can lead to. Amid the changes, it can mix old and new entries.
    fn resolve(&self, top: InodeId, path: &[u8]) -> HashSet<Id> {
        let mut reached = HashSet::from([id_in(&self.numbers, top)]);
        for (depth, name) in path.split(|byte| *byte == b'/').enumerate() {
            let next = reached.iter().filter_map(|parent| self.entries.get(&(*parent, name.to_vec())));
            let staging = (depth == 0 && name.starts_with(STAGING_PREFIX.as_bytes())).then_some(Id::Staging);
            reached = next.flatten().copied().chain(staging).collect();
        }
        reached
    }

    /// Returns what each new or modified inode can be, or `None` if the names alone show a change of others.
    fn origins(&self, top: InodeId, differences: Vec<Difference>) -> Option<HashMap<InodeId, Vec<Id>>> {
        let mut origins = HashMap::<InodeId, Vec<Id>>::new();
        for Difference { old, new, kind, is_modified, inode, .. } in differences {
            if old.is_some_and(|path| self.resolve(top, &path).is_disjoint(&self.removed)) {
                return None;
            }
            let Some(path) = new else { continue };
            let own = id_in(&self.numbers, inode);
            let ids = if is_modified {
                let is_finished = self.copied.contains_key(&own) || self.restored.contains_key(&own);
                Vec::from_iter((is_finished || self.removed.contains(&own)).then_some(own))
            } else {
                let ids = self.resolve(top, &path);
                let has_moved = ids.contains(&own) && !self.created.contains(&own);
                if has_moved || (kind == NodeKind::Directory && ids.contains(&Id::Staging)) {
                    continue;
                }
                Vec::from_iter(ids.into_iter().filter(|id| self.created.contains(id)))
            };
            // All names of an inode must have the same explanation.
            let known = origins.entry(inode).and_modify(|known| known.retain(|id| ids.contains(id))).or_insert(ids);
            if known.is_empty() {
                return None;
            }
        }
        Some(origins)
    }
}

fn id_in(numbers: &HashMap<InodeId, InodeId>, own: InodeId) -> Id {
    numbers.get(&own).map_or(Id::Own(own), |sent| Id::Sent(*sent))
}

/// Compares the new and modified inodes with their origins. It fails with `Changed` once an inode has none left.
struct Comparer<'a> {
    work: Work,
    begun: &'a Tree,
    base: &'a Tree,
    present: &'a Tree,
    /// The sent snapshot, unless it is in a send file.
    sent: Option<&'a Tree>,
    origins: HashMap<InodeId, Vec<Id>>,
    pending: HashMap<Id, Pending>,
    pager: Pager,
    /// A task returns its inode and origin if they do not fit.
    window: Window<Option<(InodeId, Id)>>,
}

/// The inodes that remain to be compared with an origin.
#[derive(Default)]
struct Pending {
    inodes: Vec<InodeId>,
    /// The inode that a send file creates.
    node: Option<NewNode>,
    /// The offset from which their data has not been compared.
    from: u64,
}

impl Comparer<'_> {
    async fn run(mut self, mut incoming: Incoming<'_>) -> Result<()> {
        // A send file can only be read in its order.
        if self.sent.is_none() {
            incoming.push_to(Data::Measured, &mut self).await?;
        }
        let rest = Vec::from_iter(self.pending.keys().copied());
        for id in rest {
            let bytes = self.work.copied.get(&id).copied().unwrap_or(0).min(tunables().block_bytes);
            self.compare(id, Vec::new(), None, bytes).await?;
        }
        while let Some(misfit) = self.window.next().await? {
            self.exclude(misfit)?;
        }
        Ok(())
    }

    /// Starts to compare the next part of the inodes that can be `id`. That may keep `bytes` of each file in memory.
    async fn compare(&mut self, id: Id, writes: Vec<Write>, metadata: Option<Metadata>, bytes: u64) -> Result<()> {
        let Some(Pending { inodes, node, from }) = self.pending.remove(&id) else { return Ok(()) };
        let to = writes.last().filter(|_| metadata.is_none()).map(|last| last.range.end);
        if let Some(to) = to {
            self.pending.insert(id, Pending { inodes: inodes.clone(), node: node.clone(), from: to });
        }
        let part = Arc::new(Part { from, to, node, writes, metadata });
        for inode in inodes {
            while let Some(misfit) = self.window.make_room().await? {
                self.exclude(misfit)?;
            }
            let (suspect, part) = (self.suspect(inode, id), part.clone());
            self.window.start(bytes, async move {
                let fits = suspect.fits(&part).await?;
                Ok((!fits).then_some((inode, id)))
            });
        }
        Ok(())
    }

    fn suspect(&self, inode: InodeId, id: Id) -> Suspect {
        let is_new = self.work.created.contains(&id);
        let mut versions = if is_new { Vec::new() } else { vec![(self.begun.clone(), inode)] };
        versions.extend(self.work.restored.get(&id).map(|number| (self.base.clone(), *number)));
        if let (Some(sent), Id::Sent(number)) = (self.sent, id)
            && self.work.copied.contains_key(&id)
        {
            versions.push((sent.clone(), number));
        }
        Suspect { present: self.present.clone(), inode, is_new, versions }
    }

    fn exclude(&mut self, misfit: Option<(InodeId, Id)>) -> Result<()> {
        let Some((inode, id)) = misfit else { return Ok(()) };
        let ids = self.origins.entry(inode).or_default();
        ids.retain(|other| *other != id);
        if ids.is_empty() { Err(Error::Changed) } else { Ok(()) }
    }
}

#[async_trait]
impl Sink for Comparer<'_> {
    async fn push(&mut self, change: Change) -> Result<()> {
        for step in self.pager.push(change) {
            let (id, bytes) = (Id::Sent(step.inode), step.data_bytes());
            match step.action {
                None => self.compare(id, step.writes, None, bytes).await?,
                Some(Action::Finish(metadata)) => self.compare(id, step.writes, Some(metadata), bytes).await?,
                Some(Action::Create { node, .. }) => {
                    self.pending.entry(id).and_modify(|pending| pending.node = Some(node));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

/// A part of an inode, with what a send file has for it.
struct Part {
    from: u64,
    /// `None` stands for the rest of the data, together with the attributes.
    to: Option<u64>,
    node: Option<NewNode>,
    writes: Vec<Write>,
    metadata: Option<Metadata>,
}

/// A new or modified inode, with one of its origins.
struct Suspect {
    present: Tree,
    inode: InodeId,
    /// Whether the transfer had to create it.
    is_new: bool,
    /// The states that it had or was to get, apart from the one in a send file.
    versions: Vec<(Tree, InodeId)>,
}

impl Suspect {
    async fn fits(&self, part: &Part) -> Result<bool> {
        let attributes = self.present.attributes(self.inode).await?;
        if part.to.is_none() && !self.attributes_fit(&attributes, part).await? {
            return Ok(false);
        }
        if attributes.kind != NodeKind::File {
            return Ok(true);
        }
        self.data_fits(part, part.to.unwrap_or(u64::MAX).min(attributes.size)).await
    }

    async fn attributes_fit(&self, attributes: &Attributes, part: &Part) -> Result<bool> {
        let (mut node, mut versions) = (part.node.clone(), Vec::from_iter(part.metadata.clone()));
        for (tree, inode) in &self.versions {
            let known = tree.attributes(*inode).await?;
            if self.is_new && node.is_none() {
                node = Some(tree.node(&known).await?);
            }
            versions.push(tree.metadata(&known).await?);
        }
        if self.is_new && Some(self.present.node(attributes).await?) != node {
            return Ok(false);
        }
        Ok(self.present.metadata(attributes).await?.is_on_the_way(&versions, self.is_new))
    }

    async fn data_fits(&self, part: &Part, end: u64) -> Result<bool> {
        let (mut gaps, mut written, mut extents, mut at) = (Vec::new(), Vec::new(), Vec::new(), part.from);
        for Write { range, content } in &part.writes {
            gaps.push(at..range.start.min(end));
            written.push(range.start..range.end.min(end));
            at = range.end;
            if let Content::Bytes(bytes) = content {
                let (offset, length) = (range.start, range.end - range.start);
                extents.push(Extent { offset, length, content: ExtentContent::Inline(bytes.clone()) });
            }
        }
        gaps.push(at..end);
        let (file, bounds) = ((&self.present, self.inode), part.from..end);
        let mut files = vec![Cursor::new(Some(file), bounds.clone())];
        for (tree, inode) in &self.versions {
            files.push(Cursor::new(Some((tree, *inode)), bounds.clone()));
        }
        if self.is_new {
            files.push(Cursor::new(None, bounds.clone()));
        }
        if !is_mixture(&mut files, gaps).await? {
            return Ok(false);
        }
        // The send file has a version of only the ranges that it writes.
        files.push(Cursor::loaded(file, bounds, extents));
        is_mixture(&mut files, written).await
    }
}
