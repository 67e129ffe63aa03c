//! The parts of `Metadata` messages that concern leases.

use serde::{Deserialize, Serialize};

use crate::ids::{CommitSequence, InodeId, LeaseGeneration};
use crate::protocol::attributes::Attributes;

/// The shared leases that are granted with a response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseGrant {
    /// The generation of the leases. The leases are invalid if the client's current lease generation is different.
    pub generation: LeaseGeneration,
    /// The inodes for which *no* lease is granted. The client gets a lease on every other inode that the response
    /// describes, which means the queried inode and the inodes in the result.
    pub refused: Vec<InodeId>,
}

/// The effects of a mutation, which the sender uses to update its caches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeEffects {
    /// The last commit that the attributes in `held` reflect.
    pub sequence: CommitSequence,
    /// All inodes whose records the mutation wrote or removed.
    pub changed: Vec<InodeId>,
    /// The attributes, as of `sequence`, of the changed inodes on which the session now holds a shared lease.
    pub held: Vec<Attributes>,
    /// The generation of these leases.
    pub generation: LeaseGeneration,
}

/// An inode whose cached state the client has suspended while it waits for the result of a mutation. Until the response
/// arrives, the client does not serve the inode from its cache, and the client's kernel does not use its cached state
/// of the inode either.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Covered {
    /// The inode.
    pub inode: InodeId,
    /// Whether an application on this client has the file open for reading without the cluster having a record of the
    /// open. If so, and if the mutation removes the file's last link, the cluster registers the client as a reader. The
    /// client releases that registration when the application closes the file.
    pub open: bool,
}
