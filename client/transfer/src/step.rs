//! Groups changes into steps. Consecutive writes to one file form a page, whose ranges share their requests.

use std::ops::Range;

use cairn_proto::ids::InodeId;
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use cairn_proto::tunables::tunables;

use crate::change::{Action, Change, Content};

/// The new contents of a range of a file.
pub(crate) struct Write {
    pub(crate) range: Range<u64>,
    pub(crate) content: Content,
}

/// Consecutive changes to one inode.
pub(crate) struct Step {
    pub(crate) inode: InodeId,
    /// Ranges in ascending order, which do not overlap.
    pub(crate) writes: Vec<Write>,
    /// The change after the writes. It is never a write, and only `Finish` shares a step with writes.
    pub(crate) action: Option<Action>,
}

impl Step {
    /// Returns the directory whose entries the step concerns.
    pub(crate) fn parent(&self) -> Option<InodeId> {
        Some(self.action.as_ref()?.place()?.parent)
    }

    /// Returns the number of bytes of file data that processing the step may keep in memory. A read that serves several
    /// ranges includes up to one verification group between each two of them.
    pub(crate) fn data_bytes(&self) -> u64 {
        let lengths = self.writes.iter().filter(|write| write.content.is_data());
        let lengths = lengths.map(|write| write.range.end - write.range.start);
        lengths.reduce(|sum, length| sum + VERIFY_GROUP_BYTES as u64 + length).unwrap_or(0)
    }

    /// Returns the changes that form the step.
    pub(crate) fn into_changes(self) -> Vec<Change> {
        let writes = self.writes.into_iter().map(|Write { range, content }| Action::Write {
            offset: range.start,
            length: range.end - range.start,
            content,
        });
        writes.chain(self.action).map(|action| Change { inode: self.inode, action }).collect()
    }

    fn continues_with(&self, change: &Change) -> bool {
        self.inode == change.inode
            && match change.action {
                Action::Write { offset, .. } => self.writes.last().is_none_or(|last| last.range.end <= offset),
                Action::Finish(_) => true,
                _ => false,
            }
    }
}

/// Collects the next step.
#[derive(Default)]
pub(crate) struct Pager {
    /// The page that may still grow, and the amount of data in it.
    open: Option<(Step, u64)>,
}

impl Pager {
    /// Adds a change, and returns the steps that are now complete.
    pub(crate) fn push(&mut self, change: Change) -> Vec<Step> {
        let earlier = self.open.take_if(|(open, _)| !open.continues_with(&change));
        let mut complete = Vec::from_iter(earlier.map(|(step, _)| step));
        let empty = (Step { inode: change.inode, writes: Vec::new(), action: None }, 0);
        let (mut step, mut bytes) = self.open.take().unwrap_or(empty);
        bytes += change.data_bytes();
        match change.action {
            Action::Write { offset, length, content } => {
                step.writes.push(Write { range: offset..offset + length, content });
            }
            action => step.action = Some(action),
        }
        if step.action.is_some() || is_full_page(step.writes.len(), bytes) {
            complete.push(step);
        } else {
            self.open = Some((step, bytes));
        }
        complete
    }

    /// Returns the page that is not complete yet.
    pub(crate) fn take(&mut self) -> Option<Step> {
        self.open.take().map(|(step, _)| step)
    }
}

/// Returns whether a page ends after this many ranges with this much data.
pub(crate) fn is_full_page(ranges: usize, bytes: u64) -> bool {
    ranges >= tunables().copy_page_ranges || bytes >= tunables().block_bytes
}
