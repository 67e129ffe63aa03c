//! The parts of `Metadata` messages that concern leases.

use serde::{Deserialize, Serialize};

use crate::ids::{CommitSequence, InodeId, LeaseGeneration, RequestId};
use crate::name::Name;
use crate::protocol::attributes::Attributes;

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
    /// Another client is waiting for an inode.
    Recall(LeaseRecall),
    /// The client must release its retained lock on this inode, and every lock whose open file description has been
    /// closed. It then sends `RecallsDone` with this ticket, and keeps its leases.
    ReleaseCheck(InodeId, u64),
    /// The client must repeat this request, whose response was `Busy`.
    Wake(RequestId),
    /// The client must measure its load.
    MeasureLoad,
}

/// Tells a client to release its leases on an inode, and then to send `RecallsDone`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRecall {
    /// The inode.
    pub inode: InodeId,
    /// The ID of the recall, which the client returns in `RecallsDone`.
    pub ticket: u64,
    /// The recall includes the exclusive lease. The client first flushes its changes and sends `GiveUpExclusive`.
    pub exclusive: bool,
    /// The inode's last link is being removed. The client must report whether an application has the file open.
    pub last_name: bool,
    /// What can change besides the attributes.
    pub scope: RecallScope,
    /// What the holder may do instead of releasing everything at once.
    pub options: RecallOptions,
}

/// The part of an inode that the mutations which wait for a shared recall can change, besides its attributes. The holder
/// may keep the rest if it acknowledges the recall with `open`. The leader then recalls it again before the next change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RecallScope {
    /// Anything can change.
    #[default]
    Everything,
    /// These entries of a directory.
    Entries(Vec<Name>),
    /// The data of a file from this offset on.
    DataFrom(u64),
}

impl RecallScope {
    /// Returns whether this scope contains all of `other`.
    pub fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) => true,
            (Self::Entries(names), Self::Entries(others)) => others.iter().all(|name| names.contains(name)),
            (Self::DataFrom(offset), Self::DataFrom(other)) => offset <= other,
            _ => false,
        }
    }
}

/// What a recall allows the holder to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecallOptions {
    /// The waiting client wants to write or lock the file, so the holder of the exclusive lease may finish its turn.
    pub after_turn: bool,
    /// Only one client is waiting, so the turn may be longer.
    pub sole_waiter: bool,
    /// The waiting mutations cannot change the file's data. If the holder of a shared lease reports the file as open,
    /// it may keep the file's pages, and the leader recalls them before the data changes.
    pub same_data: bool,
}
