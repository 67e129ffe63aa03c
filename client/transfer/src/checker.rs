//! Proves that a snapshot is the result of applying a sequence of changes to an earlier snapshot, and of nothing else.
//!
//! Each change is compared with the result. The history of the destination then shows whether anything else has
//! changed. A directory has no unexpected entry if it has lost no other entry and has the expected number of entries.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::block::BlockHash;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind};
use cairn_runtime::boxed;
use parking_lot::Mutex;

use crate::change::{Action, Change, Content, Place, Sink};
use crate::cursor::Cursor;
use crate::delta::Delta;
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::paths::name_in;
use crate::ranges::{are_equal, have_hashes};
use crate::scheduler::Scheduler;
use crate::step::{Step, Write};
use crate::tree::Tree;
use crate::window::for_all;

/// A sink that fails with `Differs` if the result does not match the changes.
pub(crate) struct Checker {
    trees: Arc<Trees>,
    scheduler: Scheduler,
}

struct Trees {
    /// The tree before the changes, or `None` if it was empty.
    start: Option<Tree>,
    result: Tree,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The inodes that later changes may refer to, by their numbers at the source.
    inodes: HashMap<InodeId, Known>,
    /// The entries of the start that the changes remove.
    removed: HashSet<Place>,
    /// The inodes of the start that the changes describe completely.
    finished: HashSet<InodeId>,
    /// The new files with more than one name.
    linked: HashSet<InodeId>,
}

#[derive(Clone)]
struct Known {
    /// The number at the destination.
    inode: InodeId,
    /// The attributes in the result, if the inode is new.
    created: Option<Box<Attributes>>,
    is_needed_later: bool,
    /// The end of the part of the file that has been checked.
    checked_to: u64,
}

impl Known {
    fn old(inode: InodeId) -> Self {
        Self { inode, created: None, is_needed_later: true, checked_to: 0 }
    }
}

impl Checker {
    /// `top` is the number that the top directory has in the changes.
    pub(crate) fn new(start: Option<Tree>, result: Tree, top: InodeId) -> Self {
        let state = Mutex::new(State { inodes: HashMap::from([(top, Known::old(result.top))]), ..State::default() });
        let trees = Arc::new(Trees { start, result, state });
        let checking = trees.clone();
        Self { trees, scheduler: Scheduler::new(move |step| Box::pin(checking.clone().check(step))) }
    }

    /// Completes the check. `pushed` tells whether all changes were pushed.
    pub(crate) async fn finish(mut self, pushed: Result<()>) -> Result<()> {
        self.scheduler.drain(pushed).await?;
        let Some(start) = &self.trees.start else { return Ok(()) };
        let State { removed, finished, .. } = std::mem::take(&mut *self.trees.state.lock());
        let mut delta = Delta::between(start, &self.trees.result).await?;
        if let Some(entry) = delta.removed.iter().find(|entry| !removed.contains(&entry.place)) {
            return Err(wrong_entry(start, entry.place.parent, &entry.place.name).await);
        }
        if let Some(entry) = delta.added.iter().find(|entry| !finished.contains(&entry.place.parent)) {
            return Err(wrong_entry(&self.trees.result, entry.place.parent, &entry.place.name).await);
        }
        delta.modified.retain(|(old, _)| !finished.contains(&old.inode));
        for_all(delta.modified, |(old, new)| self.trees.clone().check_unchanged(old, new)).await.map(drop)
    }
}

/// Fails with `Differs` unless two snapshots of a directory have the same inodes, names, metadata and data.
pub(crate) async fn require_unchanged(start: &Tree, result: &Tree) -> Result<()> {
    Checker::new(Some(start.clone()), result.clone(), result.top).finish(Ok(())).await
}

#[async_trait]
impl Sink for Checker {
    async fn push(&mut self, change: Change) -> Result<()> {
        self.scheduler.push(change).await
    }
}

impl Trees {
    fn known(&self, source: InodeId) -> Result<Known> {
        self.state.lock().inodes.get(&source).cloned().ok_or(Error::INCONSISTENT)
    }

    async fn find(&self, tree: &Tree, place: &Place) -> Result<Attributes> {
        let parent = self.known(place.parent)?.inode;
        match tree.lookup(parent, place.name.clone()).await? {
            Some(found) => Ok(found),
            None => Err(wrong_entry(tree, parent, &place.name).await),
        }
    }

    async fn require_entry(&self, is_right: bool, place: &Place) -> Result<()> {
        let parent = self.known(place.parent)?.inode;
        if is_right { Ok(()) } else { Err(wrong_entry(&self.result, parent, &place.name).await) }
    }

    /// `part` is the part of an inode of the result that has been compared.
    async fn require(&self, is_right: bool, part: &str, inode: InodeId) -> Result<()> {
        if is_right {
            return Ok(());
        }
        Err(Error::Differs { what: format!("{part} of {}", name_in(&self.result, inode).await) })
    }

    async fn check(self: Arc<Self>, step: Step) -> Result<()> {
        match self.check_step(step).await {
            // A query also fails in this way if the result lacks the inode.
            Err(Error::SnapshotGone) => Err(Error::Differs { what: "a file that is missing".to_owned() }),
            outcome => outcome,
        }
    }

    async fn check_step(&self, Step { inode: source, writes, action }: Step) -> Result<()> {
        let Some(action) = action else {
            let (known, end) = (self.known(source)?, writes.last().map_or(0, |last| last.range.end));
            self.check_data(&known, writes, end).await?;
            self.state.lock().inodes.insert(source, Known { checked_to: end, ..known });
            return Ok(());
        };
        match action {
            Action::Identify(place) => {
                let found = self.find(self.start.as_ref().ok_or(Error::INCONSISTENT)?, &place).await?;
                self.state.lock().inodes.insert(source, Known::old(found.inode));
                Ok(())
            }
            Action::Remove { place, .. } => {
                let parent = self.known(place.parent)?.inode;
                self.state.lock().removed.insert(Place { parent, ..place });
                Ok(())
            }
            Action::Link { place, .. } => {
                let found = self.find(&self.result, &place).await?;
                self.require_entry(found.inode == self.known(source)?.inode, &place).await
            }
            Action::Create { place, node, has_links } => self.check_create(source, place, node, has_links).await,
            Action::Write { .. } => Err(Error::INCONSISTENT),
            Action::Finish(metadata) => self.check_finish(source, writes, metadata).await,
        }
    }

    async fn check_create(&self, source: InodeId, place: Place, node: NewNode, has_links: bool) -> Result<()> {
        let found = self.find(&self.result, &place).await?;
        let mut is_right = self.result.node(&found).await? == node;
        // Two files must not have become one.
        if found.kind != NodeKind::Directory && found.links > 1 {
            is_right &= self.state.lock().linked.insert(found.inode);
            if let Some(start) = &self.start {
                is_right &= start.locate([found.inode].into()).await?.is_empty();
            }
        }
        let known = Known { created: Some(Box::new(found)), is_needed_later: has_links, ..Known::old(found.inode) };
        self.state.lock().inodes.insert(source, known);
        self.require_entry(is_right, &place).await
    }

    /// Checks a page of writes, and that the rest of the unchecked part of the file before `end` is as it was at the
    /// start.
    #[boxed]
    async fn check_data(&self, known: &Known, writes: Vec<Write>, end: u64) -> Result<()> {
        let mut at = known.checked_to;
        let from = writes.first().map_or(at, |first| first.range.start.min(at));
        let bounds = from..writes.last().map_or(end, |last| last.range.end.max(end));
        let (mut gaps, mut zeros, mut hashes) = (Vec::new(), Vec::new(), Vec::new());
        let mut shared = BTreeMap::<(SnapshotId, InodeId), Vec<Range<u64>>>::new();
        for Write { range, content } in writes {
            gaps.push(at..range.start);
            at = range.end;
            match content {
                Content::Hole | Content::Allocated => zeros.push(range),
                Content::Bytes(bytes) => hashes.push((range, BlockHash::of(&bytes))),
                Content::Hashed(hash) => hashes.push((range, hash)),
                Content::Shared(snapshot, inode) => shared.entry((snapshot, inode)).or_default().push(range),
                Content::Unread(_) | Content::Removed(_) => return Err(Error::INCONSISTENT),
            }
        }
        gaps.push(at..end);
        let old = self.start.as_ref().filter(|_| known.created.is_none()).map(|start| (start, known.inode));
        let mut file = Cursor::new(Some((&self.result, known.inode)), bounds.clone());
        let mut is_right = are_equal(&mut Cursor::new(old, bounds.clone()), &mut file, gaps).await?
            && are_equal(&mut Cursor::new(None, bounds.clone()), &mut file, zeros).await?
            && have_hashes(&mut file, hashes).await?;
        for ((snapshot, inode), ranges) in shared {
            let source = Tree { snapshot, ..self.result.clone() };
            let bounds = ranges[0].start..ranges[ranges.len() - 1].end;
            is_right &= are_equal(&mut Cursor::new(Some((&source, inode)), bounds), &mut file, ranges).await?;
        }
        self.require(is_right, "the data", known.inode).await
    }

    /// `writes` are the last writes to the inode.
    async fn check_finish(&self, source: InodeId, writes: Vec<Write>, wanted: Metadata) -> Result<()> {
        let known = self.known(source)?;
        let found = match &known.created {
            Some(attributes) => self.result.metadata(attributes).await?,
            None => self.result.metadata_of(known.inode).await?,
        };
        self.require(found == wanted, "the attributes or the size", known.inode).await?;
        self.check_data(&known, writes, if found.kind == NodeKind::File { found.size } else { 0 }).await?;
        let mut state = self.state.lock();
        if known.created.is_none() {
            state.finished.insert(known.inode);
        } else if !known.is_needed_later {
            state.inodes.remove(&source);
        }
        Ok(())
    }

    async fn check_unchanged(self: Arc<Self>, old: Attributes, new: Attributes) -> Result<()> {
        let before = self.start.as_ref().ok_or(Error::INCONSISTENT)?.metadata(&old).await?;
        self.require(before == self.result.metadata(&new).await?, "the attributes", new.inode).await?;
        let end = if new.kind == NodeKind::File { new.size } else { 0 };
        self.check_data(&Known::old(new.inode), Vec::new(), end).await
    }
}

async fn wrong_entry(tree: &Tree, directory: InodeId, name: &Name) -> Error {
    Error::Differs { what: format!("the entry {name:?} of the directory {}", name_in(tree, directory).await) }
}
