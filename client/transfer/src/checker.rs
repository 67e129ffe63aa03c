//! Proves that a snapshot is the result of applying a sequence of changes to an earlier snapshot, and of nothing else.
//!
//! Each change is compared with the result. The history of the destination then shows whether anything else has
//! changed. A directory has no unexpected entry if it has lost no other entry and has the expected number of entries.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::block::BlockHash;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind};
use parking_lot::Mutex;

use crate::change::{Action, Change, Content, Place, Sink};
use crate::delta::Delta;
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::ranges::{hash_of, have_same_bytes};
use crate::scheduler::Scheduler;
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
        Self { trees: Arc::new(Trees { start, result, state }), scheduler: Scheduler::new() }
    }

    /// Completes the check. `pushed` tells whether all changes were pushed.
    pub(crate) async fn finish(mut self, pushed: Result<()>) -> Result<()> {
        pushed.and(self.scheduler.drain().await)?;
        let Some(start) = &self.trees.start else { return Ok(()) };
        let State { removed, finished, .. } = std::mem::take(&mut *self.trees.state.lock());
        let mut delta = Delta::between(start, &self.trees.result).await?;
        for entry in &delta.removed {
            require(removed.contains(&entry.place), || format!("the entry {:?}", entry.place.name))?;
        }
        for entry in &delta.added {
            require(finished.contains(&entry.place.parent), || format!("the entry {:?}", entry.place.name))?;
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
        let trees = self.trees.clone();
        let check = |change| async move {
            match trees.check(change).await {
                // A query also fails in this way if the result lacks the inode.
                Err(Error::SnapshotGone) => require(false, || "a file that is missing".to_owned()),
                outcome => outcome,
            }
        };
        self.scheduler.start(change, check).await
    }
}

impl Trees {
    fn known(&self, source: InodeId) -> Result<Known> {
        self.state.lock().inodes.get(&source).cloned().ok_or(Error::INCONSISTENT)
    }

    async fn find(&self, tree: &Tree, place: &Place) -> Result<Attributes> {
        let found = tree.lookup(self.known(place.parent)?.inode, place.name.clone()).await?;
        found.ok_or_else(|| Error::Differs { what: format!("the entry {:?}", place.name) })
    }

    async fn check(&self, Change { inode: source, action }: Change) -> Result<()> {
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
                require(found.inode == self.known(source)?.inode, || format!("the entry {:?}", place.name))
            }
            Action::Create { place, node, has_links } => self.check_create(source, place, node, has_links).await,
            Action::Write { offset, length, content } => {
                self.check_write(source, offset..offset + length, content).await
            }
            Action::Finish(metadata) => self.check_finish(source, metadata).await,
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
        require(is_right, || format!("the entry {:?}", place.name))
    }

    async fn check_write(&self, source: InodeId, range: Range<u64>, content: Content) -> Result<()> {
        let known = self.known(source)?;
        self.check_gap(&known, range.start).await?;
        self.state.lock().inodes.insert(source, Known { checked_to: range.end, ..known.clone() });
        let (file, length) = ((&self.result, known.inode), range.end - range.start);
        let is_right = match content {
            Content::Hole | Content::Allocated => have_same_bytes(None, file, range).await?,
            Content::Bytes(bytes) => hash_of(file, range.start, length).await? == BlockHash::of(&bytes),
            Content::Hashed(hash) => hash_of(file, range.start, length).await? == hash,
            Content::Shared(snapshot, inode) => {
                have_same_bytes(Some((&Tree { snapshot, ..self.result.clone() }, inode)), file, range).await?
            }
            Content::Unread(_) => return Err(Error::INCONSISTENT),
        };
        require(is_right, || format!("the data of inode {}", known.inode))
    }

    /// Checks that the unchecked part of a file before `end` is as it was at the start.
    async fn check_gap(&self, known: &Known, end: u64) -> Result<()> {
        let old = self.start.as_ref().filter(|_| known.created.is_none()).map(|start| (start, known.inode));
        let is_right = have_same_bytes(old, (&self.result, known.inode), known.checked_to..end).await?;
        require(is_right, || format!("the data of inode {}", known.inode))
    }

    async fn check_finish(&self, source: InodeId, wanted: Metadata) -> Result<()> {
        let known = self.known(source)?;
        let found = match &known.created {
            Some(attributes) => self.result.metadata(attributes).await?,
            None => self.result.metadata_of(known.inode).await?,
        };
        require(found == wanted, || format!("the attributes or the size of inode {}", known.inode))?;
        if found.kind == NodeKind::File {
            self.check_gap(&known, found.size).await?;
        }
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
        require(before == self.result.metadata(&new).await?, || format!("the attributes of inode {}", new.inode))?;
        if new.kind == NodeKind::File { self.check_gap(&Known::old(new.inode), new.size).await } else { Ok(()) }
    }
}

fn require(is_right: bool, what: impl FnOnce() -> String) -> Result<()> {
    if is_right { Ok(()) } else { Err(Error::Differs { what: what() }) }
}
