//! Detects responses that are outdated when they arrive. Each request gets a sequence number when it is sent. A recall,
//! or the completion of one of this client's mutations, marks the inode with a higher sequence number. The mark
//! invalidates the responses to earlier requests for that inode. A mark is kept only while such an earlier request may
//! be in flight.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_proto::ids::{InodeId, LeaseGeneration};

/// A request that has been sent and has no response yet. The caller passes this value back when the response arrives or
/// the request is abandoned.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[must_use = "a request that is never given back keeps its marks in memory"]
pub struct InFlightRequest {
    pub(super) moment: u64,
    pub(super) epoch: LeaseGeneration,
}

/// The in-flight requests, and the marks on inodes that were recalled or changed while those requests were in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct InFlightRequests {
    last: u64,
    open: BTreeSet<u64>,
    recalled: Marks,
    changed: Marks,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Marks {
    newest: BTreeMap<InodeId, u64>,
    in_order: VecDeque<(u64, InodeId)>,
}

impl InFlightRequests {
    pub(super) fn begin(&mut self, epoch: LeaseGeneration) -> InFlightRequest {
        self.last += 1;
        self.open.insert(self.last);
        InFlightRequest { moment: self.last, epoch }
    }

    /// Records a recall of the inode. The responses to earlier queries and mutations are no longer valid for that
    /// inode.
    pub(super) fn recalled(&mut self, inode: InodeId) {
        self.last += 1;
        if !self.open.is_empty() {
            self.recalled.set(inode, self.last);
        }
    }

    /// Records that a mutation of the inode by this client has completed. The responses to earlier queries are no
    /// longer valid for that inode.
    pub(super) fn changed(&mut self, inode: InodeId) {
        self.last += 1;
        if !self.open.is_empty() {
            self.changed.set(inode, self.last);
        }
    }

    /// Returns whether the inode has been recalled since the request was sent.
    pub(super) fn was_recalled(&self, request: &InFlightRequest, inode: InodeId) -> bool {
        self.recalled.is_after(inode, request.moment)
    }

    /// Returns whether the response to the request is still valid for the inode.
    pub(super) fn is_current(&self, request: &InFlightRequest, inode: InodeId) -> bool {
        !self.was_recalled(request, inode) && !self.changed.is_after(inode, request.moment)
    }

    pub(super) fn end(&mut self, request: InFlightRequest) {
        self.open.remove(&request.moment);
        let Some(oldest) = self.open.first().copied() else {
            // No request is in flight, so the marks and the counter can be reset.
            *self = Self::default();
            return;
        };
        self.recalled.forget_before(oldest);
        self.changed.forget_before(oldest);
    }
}

impl Marks {
    fn set(&mut self, inode: InodeId, moment: u64) {
        self.newest.insert(inode, moment);
        self.in_order.push_back((moment, inode));
    }

    fn is_after(&self, inode: InodeId, moment: u64) -> bool {
        self.newest.get(&inode).is_some_and(|mark| *mark > moment)
    }

    fn forget_before(&mut self, oldest: u64) {
        while let Some((moment, inode)) = self.in_order.pop_front_if(|(moment, _)| *moment < oldest) {
            if self.newest.get(&inode) == Some(&moment) {
                self.newest.remove(&inode);
            }
        }
    }
}
