//! The parts of `Metadata` messages that concern leases.

use serde::{Deserialize, Serialize};

use crate::ids::{CommitSequence, InodeId, LeaseGeneration, RequestId};
use crate::protocol::attributes::Attributes;

/// A bit in the ticket of a `SessionEvent::Recall` for an exclusive lease. If the bit is set, the waiting
/// client wants to write or lock the file. The holder may then finish its turn before it handles the recall. A client
/// of release 0.2.0 or older ignores the bit and releases the lease immediately.
pub const AFTER_TURN: u64 = 1 << 62;

/// A bit that may accompany [`AFTER_TURN`]. If the bit is set, only one client is waiting, so the turn may be longer.
pub const SOLE_WAITER: u64 = 1 << 59;

/// A bit in the ticket of a `SessionEvent::Recall` for a shared lease. If the bit is set, the waiting mutations cannot
/// change the file's data. If the client then reports the file as open, it may keep the file's pages, and the leader
/// recalls them before the data changes. An older client ignores the bit and drops the pages.
pub const SAME_DATA: u64 = 1 << 60;

/// The highest bit that is set in a [`wake_ticket`]. The tickets of recalls do not have this bit, and those of release
/// checks have a higher one.
const WAKE: u64 = 1 << 61;

/// Returns the ticket of the `SessionEvent::Recall` that tells a client to repeat a request after the response `Busy`.
/// Such an event recalls nothing, and is not acknowledged.
pub fn wake_ticket(request: RequestId) -> u64 {
    WAKE | (request.0 % WAKE)
}

/// Returns whether a ticket is the [`wake_ticket`] of a request.
pub fn is_wake_ticket(ticket: u64) -> bool {
    ticket / WAKE == 1
}

/// The shared leases that are granted with a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The generation of the leases. The leases are invalid if the client's current lease generation is different.
    pub generation: LeaseGeneration,
    /// The inodes for which *no* lease is granted. The client gets a lease on the queried inode and on every inode in
    /// the result, except for the inodes in this list.
    pub refused: Vec<InodeId>,
}

/// The effects of a mutation, which the sender uses to update its caches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeEffects {
    /// The last commit that the attributes in `held` reflect.
    pub sequence: CommitSequence,
    /// All inodes whose records the mutation wrote or removed.
    pub changed: Vec<InodeId>,
    /// The attributes of each changed inode on which the session now holds a shared lease. They reflect the commit
    /// `sequence`.
    pub held: Vec<Attributes>,
    /// The generation of these leases.
    pub generation: LeaseGeneration,
}

/// An inode whose cached state the client has suspended because it is waiting for the result of a mutation. Until the
/// response arrives, neither the client nor the kernel on the client's machine serves the inode from a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Covered {
    /// The inode.
    pub inode: InodeId,
    /// True if an application on this client has the file open for reading and the cluster has no record of that open.
    /// If the mutation removes the last link of such a file, the cluster registers the client as a reader, so that the
    /// file stays readable. The client releases that registration when the application closes the file.
    pub open: bool,
}

/// An event that a client must handle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEvent {
    /// The client must release its leases on an inode and then send `RecallDone`, because another client is waiting for
    /// the inode.
    Recall {
        /// The inode.
        inode: InodeId,
        /// The ID of the recall, which the client returns in `RecallDone`.
        ticket: u64,
        /// The recall includes the exclusive lease. The client flushes its changes, sends `GiveUpExclusive`, and then
        /// sends `RecallDone`.
        exclusive: bool,
        /// The inode's last link is being removed. The client must report whether an application has the file open.
        last_name: bool,
    },
}
