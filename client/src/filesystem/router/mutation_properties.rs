//! The table of the properties that determine how each kind of mutation is routed.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Mutation;

use crate::calls::context::check_deadline;
use crate::cluster::ClientError;

/// The routing properties of one kind of mutation.
#[derive(Clone, Copy, Debug)]
pub(super) struct MutationProperties {
    pub(super) shortcut: Shortcut,
    pub(super) follows: Follows,
    pub(super) visible: Visible,
    pub(super) writes_back: WritesBack,
    pub(super) after_timeout: AfterTimeout,
}

/// The way in which a mutation can avoid being sent in a separate request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortcut {
    /// The mutation always needs a separate request.
    None,
    /// The client can perform the mutation locally while it holds the necessary delegations.
    Local,
    /// The mutation is a flush. If the client holds this file's exclusive lease, it is sent through the operation log, so
    /// that many flushes share one message.
    Log(InodeId),
}

/// The logged operations that must be stored before a mutation is sent in a separate request. This order ensures that
/// the changes that survive a crash are a prefix of the changes that applications made.
#[derive(Clone, Copy, Debug)]
pub(super) enum Follows {
    /// No logged operation has to be stored first.
    Nothing,
    /// All logged operations except flushes and releases of files must be stored first. This exception avoids frequent
    /// waits in a directory that other clients also use. In such a directory, the flush or release of a previous file
    /// is almost always pending.
    LocalChanges,
    /// The logged operations that affect this inode must be stored first.
    Inode(InodeId),
    /// The logged operations that precede the close of this file must be stored first, or all if it was not closed.
    Close(InodeId),
    /// All logged operations must be stored first.
    Everything,
}

/// The time at which other clients can see a mutation's effects.
#[derive(Clone, Copy, Debug)]
pub(super) enum Visible {
    /// The effects are visible as soon as the leader has applied the mutation.
    AtOnce,
    /// The effects are visible as soon as the leader has applied the mutation, unless this client holds the file's
    /// exclusive lease. In that case, they become visible when the lease ends.
    UnlessLeased(InodeId),
    /// Other clients never see the effects. An example is the registration of an open file.
    Never,
}

/// The kind of buffered state that a mutation may be writing back. Such state was buffered under a file's exclusive
/// lease.
#[derive(Clone, Copy, Debug)]
pub(super) enum WritesBack {
    /// The mutation writes back no buffered state.
    Nothing,
    /// The data or attributes of this file.
    Changes(InodeId),
    /// The locks on this file.
    Locks(InodeId),
}

/// The handling of a mutation that has not been sent when the application's call times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterTimeout {
    /// The mutation is not sent.
    Abandon,
    /// The mutation is still sent, because it stores the application's earlier changes or releases a resource.
    Send,
}

impl AfterTimeout {
    /// Fails if the mutation must not begin any more.
    pub(super) fn check(self) -> Result<(), ClientError> {
        if self == Self::Abandon { check_deadline("change") } else { Ok(()) }
    }
}

impl MutationProperties {
    /// Returns the routing properties of a mutation.
    pub(super) fn of(mutation: &Mutation) -> Self {
        use AfterTimeout::Send;
        use Shortcut::{Local, Log};
        use Visible::{AtOnce, UnlessLeased};

        // These are the default properties. Each kind of mutation below lists only the properties that differ.
        let base = Self {
            shortcut: Shortcut::None,
            follows: Follows::Everything,
            visible: Visible::Never,
            writes_back: WritesBack::Nothing,
            after_timeout: AfterTimeout::Abandon,
        };
        match *mutation {
            Mutation::Create { .. } => {
                Self { shortcut: Local, follows: Follows::LocalChanges, visible: AtOnce, ..base }
            }
            Mutation::SetAttributes { .. }
            | Mutation::Link { .. }
            | Mutation::Unlink { .. }
            | Mutation::RemoveDirectory { .. }
            | Mutation::Rename { .. } => Self { shortcut: Local, visible: AtOnce, ..base },
            Mutation::SetXattr { .. }
            | Mutation::RemoveXattr { .. }
            | Mutation::SetAcl { .. }
            | Mutation::Allocate { .. }
            | Mutation::CopyRange { .. }
            | Mutation::CopyFromSnapshot { .. }
            | Mutation::CopyFromTrash { .. }
            | Mutation::Publish(_)
            | Mutation::PublishFile { .. }
            | Mutation::ChangeMode { .. }
            | Mutation::RemoveIf { .. } => Self { visible: AtOnce, ..base },
            Mutation::Flush { inode, .. } => Self {
                shortcut: Log(inode),
                follows: Follows::Close(inode),
                visible: UnlessLeased(inode),
                writes_back: WritesBack::Changes(inode),
                after_timeout: Send,
            },
            Mutation::Commit { inode, .. }
            | Mutation::CommitStored { inode, .. }
            | Mutation::CommitMerged { inode, .. } => {
                Self { visible: UnlessLeased(inode), after_timeout: Send, ..base }
            }
            Mutation::Open { inode, .. }
            | Mutation::AcquireExclusive { inode }
            | Mutation::AcquireToRewrite { inode } => Self { follows: Follows::Inode(inode), ..base },
            Mutation::Release { .. } => Self { shortcut: Local, after_timeout: Send, ..base },
            Mutation::GiveUpExclusive { .. } => Self { after_timeout: Send, ..base },
            // A flush may wait for these, so their sender leaves out the inodes that have logged operations.
            Mutation::Accessed { .. } | Mutation::AccessedStrictly { .. } => {
                Self { follows: Follows::Nothing, after_timeout: Send, ..base }
            }
            Mutation::SetLock { lock, .. } => {
                Self { follows: Follows::Inode(lock.inode), writes_back: WritesBack::Locks(lock.inode), ..base }
            }
            Mutation::Unlock { inode, .. } | Mutation::RetainLocks { inode, .. } | Mutation::RetainFile { inode } => {
                Self { follows: Follows::Inode(inode), after_timeout: Send, ..base }
            }
            Mutation::ReserveInodes { .. } | Mutation::LeaseInAdvance { .. } => {
                Self { follows: Follows::Nothing, ..base }
            }
            Mutation::CreateUnnamed { .. } | Mutation::Batch { .. } => base,
        }
    }
}
