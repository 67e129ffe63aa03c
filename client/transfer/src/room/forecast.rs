//! Books a sequence of changes in a ledger. What the affected inodes count as before the changes is read from a
//! snapshot of the destination, with many requests in flight.

use std::collections::HashMap;
use std::ops::Range;

use async_trait::async_trait;
use cairn_proto::charge;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind};
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;

use super::incoming::Incoming;
use super::ledger::{Charge, Course, Ledger, LinkedFile, TOP};
use crate::change::{Action, Change, Content, Place, Sink};
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::tree::Tree;
use crate::window::for_all;

/// An inode in the snapshot, and the bytes that it counts as apart from its data.
#[derive(Clone, Copy)]
struct Old {
    attributes: Attributes,
    extra: u64,
}

/// A directory that the changes have mentioned.
#[derive(Clone, Copy)]
struct Directory {
    account: usize,
    /// The bytes of its extended attributes before the changes.
    extra: u64,
}

/// Any other inode that the changes have mentioned.
#[derive(Default)]
struct File {
    old: Option<Old>,
    /// The name by which the changes identify the file, unless they have removed it.
    identified: Option<Place>,
    /// The accounts of the directories of its known old names, and of the added ones.
    before: Vec<usize>,
    added: Vec<usize>,
    has_links: bool,
    is_gone: bool,
    /// As in [`LinkedFile`].
    is_charged_here: bool,
    /// The bytes that the changes allocate, if they change the data.
    written: Option<u64>,
    /// The ranges of the old data that a send file replaces.
    replaced: Vec<Range<u64>>,
    /// The new size, and the new bytes apart from the data.
    finished: Option<(u64, u64)>,
}

/// A sink that changes nothing.
pub(super) struct Forecast<'a> {
    ledger: &'a mut Ledger,
    start: Option<Tree>,
    top: InodeId,
    /// Whether the data is described as in `Data::Measured`, and not by its ranges.
    is_measured: bool,
    /// Whether the changes use the numbers of the destination's snapshots, which a later stage finds in its own.
    is_rollback: bool,
    /// The changes that wait for their lookups. They contain no data.
    waiting: Vec<Change>,
    /// The numbers that the identified directories have in the snapshot.
    numbers: HashMap<InodeId, InodeId>,
    directories: HashMap<InodeId, Directory>,
    files: HashMap<InodeId, File>,
}

impl<'a> Forecast<'a> {
    /// The changes are a rollback if their old tree is `start` itself.
    pub(super) fn new(ledger: &'a mut Ledger, start: Option<&Tree>, of: &Incoming<'_>) -> Self {
        let top = of.top();
        let (is_measured, is_rollback) = match of {
            Incoming::Trees { old, .. } => (true, old.zip(start).is_some_and(|(old, start)| std::ptr::eq(old, start))),
            Incoming::File { .. } => (false, false),
        };
        Self {
            ledger,
            start: start.cloned(),
            top,
            is_measured,
            is_rollback,
            waiting: Vec::new(),
            numbers: start.map(|start| (top, start.top)).into_iter().collect(),
            directories: HashMap::new(),
            files: HashMap::new(),
        }
    }

    /// Books the remaining changes and files.
    pub(super) async fn finish(mut self) -> Result<()> {
        self.catch_up().await?;
        let (start, is_measured) = (self.start.clone(), self.is_measured);
        let files = for_all(std::mem::take(&mut self.files).into_values().collect(), |mut file: File| {
            let start = start.clone();
            let parent = file.identified.as_ref().and_then(|place| self.numbers.get(&place.parent).copied());
            async move {
                let kept = match &start {
                    Some(start) if !is_measured => file.kept_bytes(start).await?,
                    _ => file.kept_bytes_if_measured(),
                };
                let Course { old, new, .. } = file.course(kept);
                if let (Some(start), Some(parent), Some(Old { attributes, .. })) = (start, parent, file.old)
                    && file.has_links
                    && new.0[0] < old.0[0]
                {
                    let (own, of_parent) =
                        (start.client.usage(attributes.inode).await, start.client.usage(parent).await);
                    file.is_charged_here = matches!((own, of_parent), (Ok(a), Ok(b)) if a.tightest == b.tightest);
                }
                Ok((file, kept))
            }
        });
        files.await?.into_iter().try_for_each(|(file, kept)| self.book_file(file, kept))
    }

    /// Looks up the old inodes of the waiting changes, one level of directories at a time, and books the changes.
    #[boxed]
    async fn catch_up(&mut self) -> Result<()> {
        if !self.directories.contains_key(&self.top) {
            let extra = match &self.start {
                Some(start) => extra_of(&start.metadata_of(start.top).await?),
                None => 0,
            };
            self.directories.insert(self.top, Directory { account: TOP, extra });
        }
        let changes = std::mem::take(&mut self.waiting);
        let mut found = vec![None; changes.len()];
        let mut open = Vec::from_iter(changes.iter().enumerate().filter_map(|(index, change)| match &change.action {
            Action::Identify(place) | Action::Remove { place, is_kept: false, .. } => Some((index, place.clone())),
            _ => None,
        }));
        while !open.is_empty() {
            let ready = open.extract_if(.., |(_, place)| self.numbers.contains_key(&place.parent));
            let ready = Vec::from_iter(ready.map(|(index, place)| (index, self.numbers[&place.parent], place.name)));
            let start = self.start.as_ref().filter(|_| !ready.is_empty()).ok_or(Error::INCONSISTENT)?;
            let looked_up = for_all(ready, |(index, parent, name)| {
                let start = start.clone();
                async move {
                    let attributes = start.lookup(parent, name).await?.ok_or(Error::INCONSISTENT)?;
                    let extra = extra_of(&start.metadata(&attributes).await?);
                    Ok((index, Old { attributes, extra }))
                }
            });
            for (index, old) in looked_up.await? {
                if old.attributes.kind == NodeKind::Directory {
                    self.numbers.insert(changes[index].inode, old.attributes.inode);
                }
                found[index] = Some(old);
            }
        }
        changes.into_iter().zip(found).try_for_each(|(change, old)| self.book(change, old).ok_or(Error::INCONSISTENT))
    }

    /// Returns `None` if the change refers to an unknown inode.
    fn book(&mut self, change: Change, old: Option<Old>) -> Option<()> {
        let parent = match change.action.place() {
            Some(place) => self.directories.get(&place.parent)?.account,
            None => TOP,
        };
        let (inode, directory) = (change.inode, self.directories.get(&change.inode).copied());
        match (change.action, directory) {
            (Action::Identify(_), None) if old?.attributes.kind == NodeKind::Directory => {
                let account = self.ledger.find(old?.attributes.inode, parent);
                self.directories.insert(inode, Directory { account, extra: old?.extra });
            }
            (Action::Create { node: NewNode::Directory, .. }, None) => {
                let account = self.ledger.create(parent);
                self.ledger.numbers.extend(self.is_rollback.then_some((inode, account)));
                self.directories.insert(inode, Directory { account, extra: 0 });
            }
            (Action::Remove { is_kept: true, .. }, Some(_)) => {}
            (Action::Remove { .. }, Some(Directory { account, extra })) => {
                self.ledger.accounts[account].is_removed = true;
                self.ledger.book(Some(account), None, Course { old: Charge::bytes(extra), ..Course::default() });
            }
            (Action::Link { .. }, Some(Directory { account, .. })) => self.ledger.accounts[account].parent = parent,
            (Action::Finish(metadata), Some(Directory { account, extra })) => {
                let [old, new] = [extra, extra_of(&metadata)].map(Charge::bytes);
                self.ledger.book(Some(account), Some(account), Course { old, peak: new, new });
            }
            (_, Some(_)) => return None,
            (action, None) => self.change_file(inode, parent, action, old)?,
        }
        Some(())
    }

    /// Books a file at once if no further change can refer to it, so that a complete copy needs no memory for it.
    fn change_file(&mut self, inode: InodeId, parent: usize, action: Action, old: Option<Old>) -> Option<()> {
        let mut is_last = false;
        match action {
            Action::Identify(place) => {
                let file = File { identified: Some(place), before: vec![parent], ..File::of(old?) };
                self.files.insert(inode, file);
            }
            Action::Create { has_links, .. } => {
                self.files.insert(inode, File { added: vec![parent], has_links, ..File::default() });
            }
            Action::Remove { place, is_kept, .. } => {
                if !is_kept {
                    self.files.entry(inode).or_insert(File::of(old?)).is_gone = true;
                }
                let file = self.files.get_mut(&inode)?;
                if file.identified.take_if(|identified| *identified == place).is_none() {
                    file.before.push(parent);
                }
                is_last = !is_kept && !file.has_links;
            }
            Action::Link { .. } => {
                let file = self.files.get_mut(&inode)?;
                file.has_links |= !file.added.is_empty() || file.identified.is_some();
                file.added.push(parent);
            }
            Action::Write { offset, length, content } => {
                let file = self.files.get_mut(&inode)?;
                let allocated = if content == Content::Hole { 0 } else { length };
                file.written = Some(file.written.unwrap_or(0).saturating_add(allocated));
                file.replaced.extend((file.old.is_some() && !self.is_measured).then(|| offset..offset + length));
            }
            Action::Finish(metadata) => {
                let finished = Some((metadata.size, extra_of(&metadata)));
                let file = self.files.get_mut(&inode)?;
                (file.finished, is_last) = (finished, file.old.is_none() && !file.has_links);
            }
        }
        if is_last {
            let file = self.files.remove(&inode)?;
            self.book_file(file, 0).ok()?;
        }
        Some(())
    }

    /// `kept` is the number of old allocated bytes that the changes leave in place.
    fn book_file(&mut self, file: File, kept: u64) -> Result<()> {
        let (course, links) = (file.course(kept), file.old.map_or(0, |old| old.attributes.links));
        let File { before, added: mut after, is_charged_here, .. } = file;
        // A file that only loses a name stays somewhere in the tree.
        if file.identified.is_some() || after.is_empty() && !file.is_gone {
            after.push(*before.first().ok_or(Error::INCONSISTENT)?);
        }
        if file.has_links {
            let is_complete = before.len() >= links as usize;
            self.ledger.linked.push(LinkedFile { course, before, after, is_complete, is_charged_here });
        } else {
            self.ledger.book(before.first().copied(), after.first().copied(), course);
        }
        Ok(())
    }
}

#[async_trait]
impl Sink for Forecast<'_> {
    async fn push(&mut self, mut change: Change) -> Result<()> {
        if let Action::Write { content: content @ Content::Bytes(_), .. } = &mut change.action {
            *content = Content::Allocated;
        }
        self.waiting.push(change);
        if self.waiting.len() >= tunables().server_page_entries as usize { self.catch_up().await } else { Ok(()) }
    }
}

impl File {
    fn of(old: Old) -> Self {
        Self { old: Some(old), has_links: old.attributes.links > 1, ..Self::default() }
    }

    fn course(&self, kept: u64) -> Course {
        let charge = |allocated: u64, extra: u64| Charge::file(charge::of_data(allocated).saturating_add(extra));
        let (old_size, allocated, old_extra) =
            self.old.map_or((0, 0, 0), |old| (old.attributes.size, old.attributes.allocated, old.extra));
        let ((size, extra), written) = (self.finished.unwrap_or((old_size, old_extra)), self.written.unwrap_or(0));
        // Holes may be filled before other ranges are freed.
        let most = allocated.saturating_add(written).min(size.max(old_size));
        Course {
            old: if self.old.is_some() { charge(allocated, old_extra) } else { Charge::default() },
            peak: charge(most, extra.max(old_extra)),
            new: charge(kept.saturating_add(written), extra),
        }
    }

    /// A measured write replaces all data. A file without one is unchanged or has become empty.
    fn kept_bytes_if_measured(&self) -> u64 {
        let Some(old) = self.old.filter(|_| self.written.is_none()) else { return 0 };
        old.attributes.allocated.min(self.finished.map_or(u64::MAX, |(size, _)| size))
    }

    /// Returns the old allocated bytes that lie neither in a replaced range nor beyond the new size.
    async fn kept_bytes(&self, start: &Tree) -> Result<u64> {
        let Some(Old { attributes: Attributes { inode, kind: NodeKind::File, size, allocated, .. }, .. }) = self.old
        else {
            return Ok(0);
        };
        let cut_off = self.finished.map(|(new_size, _)| new_size..size);
        let lost = self.replaced.iter().cloned().chain(cut_off).map(|range| range.start..range.end.min(size));
        let lost = Vec::from_iter(lost.filter(|range| !range.is_empty()));
        if allocated == size {
            return Ok(lost.iter().fold(allocated, |kept, range| kept.saturating_sub(range.end - range.start)));
        }
        let (mut kept, mut rest, mut at) = (allocated, &lost[..], 0);
        while let Some(first) = rest.first() {
            let (extents, end) = start.extents(inode, first.start.max(at)..size).await?;
            for extent in extents {
                let overlapping = rest[rest.partition_point(|range| range.end <= extent.offset)..].iter();
                for range in overlapping.take_while(|range| range.start < extent.end()) {
                    let overlap = range.end.min(extent.end()).saturating_sub(range.start.max(extent.offset));
                    kept = kept.saturating_sub(overlap);
                }
            }
            (rest, at) = (&rest[rest.iter().take_while(|range| range.end <= end).count()..], end);
        }
        Ok(kept)
    }
}

/// Returns the bytes that an inode counts as apart from its data.
fn extra_of(metadata: &Metadata) -> u64 {
    let xattrs = metadata.xattrs.iter().map(|(name, value)| charge::of_xattr(name, value.len()));
    xattrs.fold(charge::of_target(metadata.kind, metadata.size), u64::saturating_add)
}
