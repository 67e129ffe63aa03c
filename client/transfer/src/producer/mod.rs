//! Lists the changes that turn one tree into another, or that build a tree in an empty directory.

mod plan;
mod walk;

use std::collections::{BTreeSet, HashMap, HashSet};

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_runtime::boxed;

pub(crate) use self::plan::Data;
use self::plan::{Plan, Planner};
use self::walk::Walk;
use crate::change::{Action, Change, Place, Sink};
use crate::delta::Delta;
use crate::error::Result;
use crate::tree::{Entry, Tree};
use crate::window::Window;

/// Passes all changes from `old` to `new` to a sink. Both trees must have the same top.
#[boxed]
pub(crate) async fn produce(old: Option<&Tree>, new: &Tree, data: Data, sink: &mut dyn Sink) -> Result<()> {
    produce_from(Delta::since(old, new).await?, old, new, data, sink).await
}

/// Works like [`produce`] with the result of [`Delta::since`].
#[boxed]
pub(crate) async fn produce_from(
    delta: Delta,
    old: Option<&Tree>,
    new: &Tree,
    data: Data,
    sink: &mut dyn Sink,
) -> Result<()> {
    let mut producer = Producer {
        planner: Planner { old: old.cloned(), new: new.clone(), data },
        sink,
        plans: Window::new(),
        places: HashMap::new(),
        identified: HashSet::from([new.top]),
        linked: HashSet::new(),
    };
    let mut arrived = Walk::new(new);
    if let Some(old) = old {
        // The directories of all changed entries are among the modified inodes.
        producer.identify(delta.modified.iter().map(|(old, _)| old.inode).collect()).await?;
        producer.remove(old, delta.removed).await?;
    } else {
        arrived.enter(new.top);
    }
    producer.add(arrived, delta.added).await?;
    producer.modify(delta.modified).await
}

struct Producer<'a> {
    planner: Planner,
    sink: &'a mut dyn Sink,
    /// The inodes whose changes are being prepared, in the order in which the sink gets them.
    plans: Window<Plan>,
    /// A place in the old tree for some of its inodes.
    places: HashMap<InodeId, Place>,
    /// The inodes of the old tree that the sink knows.
    identified: HashSet<InodeId>,
    /// The new files that may have further names.
    linked: HashSet<InodeId>,
}

impl Producer<'_> {
    async fn emit(&mut self, inode: InodeId, action: Action) -> Result<()> {
        self.sink.push(Change { inode, action }).await
    }

    /// Tells the sink where these inodes and their ancestors are in the old tree.
    async fn identify(&mut self, inodes: BTreeSet<InodeId>) -> Result<()> {
        let Some(old) = self.planner.old.as_ref().filter(|_| self.planner.data.is_for_copy()) else { return Ok(()) };
        old.find_ancestors(inodes.clone(), &mut self.places).await?;
        for mut inode in inodes {
            let mut path = Vec::new();
            while self.identified.insert(inode) {
                path.push(inode);
                inode = self.places[&inode].parent;
            }
            while let Some(inode) = path.pop() {
                self.emit(inode, Action::Identify(self.places[&inode].clone())).await?;
            }
        }
        Ok(())
    }

    /// Removes entries, and the subtrees that only the old tree has.
    async fn remove(&mut self, old: &Tree, mut entries: Vec<Entry>) -> Result<()> {
        let (mut left, mut directories) = (Walk::new(old), Vec::new());
        loop {
            let kept = self.planner.new.locate(entries.iter().map(|entry| entry.inode).collect()).await?;
            for Entry { place, inode, kind, .. } in entries {
                let is_kept = kept.contains_key(&inode);
                if is_kept || kind == NodeKind::Directory {
                    self.places.entry(inode).or_insert_with(|| place.clone());
                    self.identify(BTreeSet::from([inode])).await?;
                }
                let action = Action::Remove { place, kind, is_kept };
                if kind == NodeKind::Directory && !is_kept {
                    left.enter(inode);
                    directories.push((inode, action));
                } else {
                    self.emit(inode, action).await?;
                }
            }
            let Some((next, _)) = left.next().await? else { break };
            entries = next;
        }
        // A directory was found before its subdirectories.
        while let Some((inode, action)) = directories.pop() {
            self.emit(inode, action).await?;
        }
        Ok(())
    }

    /// Adds entries, and the subtrees that only the new tree has.
    async fn add(&mut self, mut arrived: Walk, mut entries: Vec<Entry>) -> Result<()> {
        let mut complete = Vec::new();
        loop {
            let kept = match &self.planner.old {
                Some(old) => old.locate(entries.iter().map(|entry| entry.inode).collect()).await?,
                None => HashMap::new(),
            };
            self.identify(kept.keys().copied().collect()).await?;
            for entry in entries {
                let (inode, is_directory) = (entry.inode, entry.kind == NodeKind::Directory);
                let has_links = !is_directory && entry.attributes.is_none_or(|known| known.links > 1);
                if kept.contains_key(&inode) || (has_links && !self.linked.insert(inode)) {
                    let plan = Plan::of(inode, Action::Link { place: entry.place, kind: entry.kind });
                    self.prepare(std::future::ready(Ok(plan))).await?;
                    continue;
                }
                if is_directory {
                    arrived.enter(inode);
                }
                self.prepare(self.planner.clone().create(entry, has_links)).await?;
            }
            for directory in complete {
                if directory != self.planner.new.top {
                    self.prepare(self.planner.clone().finish(directory)).await?;
                }
            }
            let Some(next) = arrived.next().await? else { return Ok(()) };
            (entries, complete) = next;
        }
    }

    /// Updates the inodes that both trees have, and then the top.
    async fn modify(&mut self, modified: Vec<(Attributes, Attributes)>) -> Result<()> {
        let (top, mut finishes_top) = (self.planner.new.top, self.planner.data.is_for_copy());
        for (old, new) in modified {
            if new.inode == top {
                finishes_top = true;
            } else {
                self.prepare(self.planner.clone().update(old, new)).await?;
            }
        }
        if finishes_top {
            self.prepare(self.planner.clone().finish(top)).await?;
        }
        while let Some(plan) = self.plans.next().await? {
            self.emit_plan(plan).await?;
        }
        Ok(())
    }

    async fn prepare(&mut self, plan: impl Future<Output = Result<Plan>> + Send + 'static) -> Result<()> {
        if let Some(oldest) = self.plans.make_room().await? {
            self.emit_plan(oldest).await?;
        }
        self.plans.start(0, plan);
        Ok(())
    }

    async fn emit_plan(&mut self, mut plan: Plan) -> Result<()> {
        while !plan.actions.is_empty() || !plan.is_complete() {
            for action in std::mem::take(&mut plan.actions) {
                self.emit(plan.inode, action).await?;
            }
            self.planner.advance(&mut plan).await?;
        }
        Ok(())
    }
}
