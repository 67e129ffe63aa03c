//! Prepares the changes to one inode. The ranges of a file are prepared one page of extents at a time.

use std::ops::Range;

use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::tunables::tunables;

use crate::change::{Action, Content};
use crate::error::Result;
use crate::metadata::Metadata;
use crate::ranges::{Mismatch, block_hash, mismatches};
use crate::tree::{Entry, Tree};

/// How the changes describe the data of files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Data {
    /// As ranges of the new tree, for a copy within its cluster.
    Shared,
    /// As ranges that remain to be read, each of at most one block.
    Unread,
    /// As one allocated range at offset 0, which has the allocated size of the whole file. The other changes are those
    /// of a copy, but none can be applied.
    Measured,
    /// Only by its amount. The changes cannot be applied.
    Estimated,
    /// Not at all. The changes cannot be applied.
    Omitted,
}

impl Data {
    pub(super) fn is_for_copy(self) -> bool {
        matches!(self, Self::Shared | Self::Unread | Self::Measured)
    }
}

/// The changes to one inode.
pub(super) struct Plan {
    pub(super) inode: InodeId,
    /// The next changes.
    pub(super) actions: Vec<Action>,
    /// The part of the file that has not been examined yet.
    rest: Range<u64>,
    is_new: bool,
    /// The metadata to set after the data.
    metadata: Option<Metadata>,
}

impl Plan {
    pub(super) fn of(inode: InodeId, action: Action) -> Self {
        Self { inode, actions: vec![action], rest: 0..0, is_new: false, metadata: None }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.rest.is_empty() && self.metadata.is_none()
    }
}

/// The two trees, as one task needs them.
#[derive(Clone)]
pub(super) struct Planner {
    pub(super) old: Option<Tree>,
    pub(super) new: Tree,
    pub(super) data: Data,
}

impl Planner {
    /// Plans an inode that only the new tree has. A directory is finished separately, after its entries.
    pub(super) async fn create(self, entry: Entry, has_links: bool) -> Result<Plan> {
        let attributes = self.new.attributes_of(&entry).await?;
        let create = Action::Create { place: entry.place, node: self.new.node(&attributes).await?, has_links };
        let mut plan = Plan { is_new: true, ..Plan::of(entry.inode, create) };
        if entry.kind == NodeKind::File && attributes.allocated > 0 {
            if self.data == Data::Estimated {
                let (length, content) = (attributes.allocated, Content::Unread(None));
                plan.actions.push(Action::Write { offset: 0, length, content });
            } else {
                plan.rest = 0..attributes.size;
            }
        }
        if entry.kind == NodeKind::Directory { Ok(plan) } else { self.complete(plan, &attributes).await }
    }

    /// Plans an inode that both trees have.
    pub(super) async fn update(self, old: Attributes, new: Attributes) -> Result<Plan> {
        let has_new_data = new.kind == NodeKind::File && old.data_version != new.data_version;
        let rest = 0..if has_new_data { new.size } else { 0 };
        self.complete(Plan { inode: new.inode, actions: Vec::new(), rest, is_new: false, metadata: None }, &new).await
    }

    /// Plans the last change to a directory.
    pub(super) async fn finish(self, directory: InodeId) -> Result<Plan> {
        Ok(Plan::of(directory, Action::Finish(self.new.metadata_of(directory).await?)))
    }

    async fn complete(&self, mut plan: Plan, attributes: &Attributes) -> Result<Plan> {
        plan.metadata = Some(match self.data.is_for_copy() {
            true => self.new.metadata(attributes).await?,
            false => Metadata::new(attributes, Vec::new()),
        });
        if self.data == Data::Measured && !plan.rest.is_empty() {
            plan.actions.push(Action::Write { offset: 0, length: attributes.allocated, content: Content::Allocated });
        }
        if matches!(self.data, Data::Measured | Data::Omitted) {
            plan.rest = 0..0;
        }
        self.advance(&mut plan).await?;
        Ok(plan)
    }

    /// Adds the next changes to a plan.
    pub(super) async fn advance(&self, plan: &mut Plan) -> Result<()> {
        if !plan.rest.is_empty() {
            let old = self.old.as_ref().filter(|_| !plan.is_new).map(|old| (old, plan.inode));
            let (found, end) = mismatches(old, (&self.new, plan.inode), plan.rest.clone()).await?;
            for mismatch in found {
                let (range, content) = (mismatch.range.clone(), self.content(plan, mismatch));
                append(&mut plan.actions, range, content);
            }
            plan.rest.start = end;
        }
        if plan.rest.is_empty() {
            plan.actions.extend(plan.metadata.take().map(Action::Finish));
        }
        Ok(())
    }

    fn content(&self, plan: &Plan, Mismatch { range, new, .. }: Mismatch) -> Content {
        // Writing a whole small file needs no request of its own, and its data stays in the metadata.
        let is_small = plan.is_new && range == (0..plan.rest.end) && range.end <= tunables().inline_bytes as u64;
        match new {
            None => Content::Hole,
            Some(ExtentContent::Inline(bytes)) if is_small || self.data != Data::Shared => Content::Bytes(bytes),
            Some(_) if self.data == Data::Shared => Content::Shared(self.new.snapshot, plan.inode),
            Some(ExtentContent::Unwritten) => Content::Allocated,
            Some(content) => Content::Unread(block_hash(&content, range.end - range.start)),
        }
    }
}

/// Adds a range, and merges it with the previous one if possible. Unread data is merged only within the limits of the
/// block that the destination will make of it.
fn append(actions: &mut Vec<Action>, range: Range<u64>, new: Content) {
    if let Some(Action::Write { offset, length, content }) = actions.last_mut()
        && *offset + *length == range.start
    {
        let block_bytes = tunables().block_bytes;
        let merged = match (&*content, &new) {
            (Content::Unread(_), Content::Unread(_)) => {
                (*offset / block_bytes == (range.end - 1) / block_bytes).then_some(Content::Unread(None))
            }
            (Content::Hole | Content::Allocated | Content::Shared(..), _) if *content == new => Some(new.clone()),
            _ => None,
        };
        if let Some(merged) = merged {
            (*length, *content) = (range.end - *offset, merged);
            return;
        }
    }
    actions.push(Action::Write { offset: range.start, length: range.end - range.start, content: new });
}
