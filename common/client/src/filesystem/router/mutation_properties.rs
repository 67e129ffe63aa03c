//! The table of the properties that determine how each kind of mutation is routed.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Mutation;

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct MutationProperties {
    pub(super) shortcut: Shortcut,
    pub(super) follows: Follows,
    pub(super) visible: Visible,
    pub(super) writes_back: WritesBack,
    pub(super) after_timeout: AfterTimeout,
}

/// The way in which a mutation may avoid a request of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shortcut {
    /// It always needs its own request.
    None,
    /// The client can perform it locally if it holds the necessary delegations.
    Local,
    /// The cluster decides its outcome. If the client holds this file exclusively, the mutation is sent through the
    /// operation log, so that many such mutations share one message.
    Log(InodeId),
}

/// The logged operations that must be stored before a mutation is sent in a request of its own. This ensures that the
/// changes that survive a crash are a prefix of those that applications made.
#[derive(Clone, Copy, Debug)]
pub(super) enum Follows {
    /// None of them.
    Nothing,
    /// All except flushes and releases. A shared directory almost always has one of those pending for an earlier file.
    LocalChanges,
    /// Those that affect this inode.
    Inode(InodeId),
    /// All of them.
    Everything,
}

/// The time at which other clients can see a mutation's effects.
#[derive(Clone, Copy, Debug)]
pub(super) enum Visible {
    /// As soon as the leader has applied it.
    AtOnce,
    /// As soon as the leader has applied it and this client does not hold the file's exclusive lease.
    UnlessLeased(InodeId),
    /// Never, as for registrations.
    Never,
}

/// The state that a mutation may be storing after it was buffered under a file's exclusive lease.
#[derive(Clone, Copy, Debug)]
pub(super) enum WritesBack {
    /// No buffered state.
    Nothing,
    /// The data or attributes of this file.
    Changes(InodeId),
    /// The locks on this file.
    Locks(InodeId),
}

/// The handling of a mutation that has not been sent when the application's call times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterTimeout {
    /// It is not sent.
    Abandon,
    /// It is still sent, because it stores what the application did earlier or releases a resource.
    Send,
}

impl MutationProperties {
    /// Returns the row for a mutation.
    pub(super) fn of(mutation: &Mutation) -> Self {
        use AfterTimeout::Send;
        use Shortcut::{Local, Log};
        use Visible::{AtOnce, UnlessLeased};

        // Each row lists its differences from these values.
        let base = Self {
            shortcut: Shortcut::None,
            follows: Follows::Everything,
            visible: Visible::Never,
            writes_back: WritesBack::Nothing,
            after_timeout: AfterTimeout::Abandon,
        };
        let flush = |inode| Self { visible: UnlessLeased(inode), writes_back: WritesBack::Changes(inode), ..base };
        match *mutation {
            Mutation::Create { .. } => {
                Self { shortcut: Local, follows: Follows::LocalChanges, visible: AtOnce, ..base }
            }
            Mutation::SetAttributes { inode, changes } if changes.was_kept_in_memory() => {
                Self { shortcut: Log(inode), ..flush(inode) }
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
            | Mutation::CopyRange { .. } => Self { visible: AtOnce, ..base },
            Mutation::CommitStored { inode, append: false, .. } => {
                Self { shortcut: Log(inode), after_timeout: Send, ..flush(inode) }
            }
            Mutation::CommitStored { inode, append: true, .. } => Self { after_timeout: Send, ..flush(inode) },
            Mutation::Commit { inode, .. } => Self { visible: UnlessLeased(inode), after_timeout: Send, ..base },
            Mutation::Open { inode, .. } | Mutation::AcquireExclusive { inode } => {
                Self { follows: Follows::Inode(inode), ..base }
            }
            Mutation::Release { .. } => Self { shortcut: Local, after_timeout: Send, ..base },
            Mutation::GiveUpExclusive { .. } | Mutation::Accessed { .. } => Self { after_timeout: Send, ..base },
            Mutation::SetLock { lock, .. } => {
                Self { follows: Follows::Inode(lock.inode), writes_back: WritesBack::Locks(lock.inode), ..base }
            }
            Mutation::Unlock { inode, .. } => Self { follows: Follows::Inode(inode), after_timeout: Send, ..base },
            Mutation::ReserveInodes { .. } | Mutation::Hold { .. } => Self { follows: Follows::Nothing, ..base },
            Mutation::CreateUnnamed { .. } | Mutation::Batch { .. } => base,
        }
    }
}
