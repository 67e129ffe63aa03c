//! The record of the clients' operations, with the order in which they began and ended. Threads may share a
//! [`History`]. An operation begins before its call is made and ends after the call has returned, so the recorded
//! interval contains the real one. A simulation records events in the order in which it runs them. Events on two
//! machines within one tick cannot influence each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

/// One run of a client process, from its start to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Life {
    /// Number of the client.
    pub client: u32,
    /// How many times the client has been started.
    pub number: u32,
}

/// An inode's number.
pub type Inode = u64;
/// The value that one write put into a cell. Zero stands for a hole.
pub type Value = u32;

/// A file system call. Where a variant's comment names a [`Reply`], that is the reply to a successful call.
#[allow(missing_docs, reason = "the fields say what they are")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// open(O_CREAT), with O_EXCL if exclusive: `Node`.
    Create { directory: Inode, name: String, exclusive: bool },
    /// mkdir: `Node`.
    MakeDirectory { directory: Inode, name: String },
    /// unlink.
    Unlink { directory: Inode, name: String },
    /// rmdir.
    RemoveDirectory { directory: Inode, name: String },
    /// rename, which replaces an existing target.
    Rename { from: (Inode, String), to: (Inode, String) },
    /// link.
    Link { inode: Inode, directory: Inode, name: String },
    /// Gives an unnamed file its first name, in place of any file that has the name.
    Publish { inode: Inode, directory: Inode, name: String },
    /// stat of a name: `Node`.
    Lookup { directory: Inode, name: String },
    /// The whole listing of a directory: `Entries`.
    List { directory: Inode },
    /// fstat of a file: `Attributes`.
    Stat { inode: Inode },
    /// chmod of a file.
    ChangeMode { inode: Inode, mode: u32 },
    /// pwrite of the value to `cells` cells.
    Write { inode: Inode, cell: u32, cells: u32, value: Value },
    /// write with O_APPEND.
    Append { inode: Inode, cells: u32, value: Value },
    /// ftruncate to a length of `cells` cells.
    Truncate { inode: Inode, cells: u32 },
    /// pread of `cells` cells: `Cells`.
    Read { inode: Inode, cell: u32, cells: u32 },
    /// fstat of a file: `Size`.
    Size { inode: Inode },
    /// fsync.
    Sync { inode: Inode },
    /// Not a call: a read's observation of one cell. Each cell is observed at a separate moment during the read.
    Cell { inode: Inode, cell: u32 },
    /// Not a call: from now on, any change that this life has not made durable may be lost.
    Lose,
    /// Not a call: the cluster has revoked this life's lease on a file. Other clients see the file without the writes
    /// that the life has buffered, until those are stored. They may be discarded only if the life has reported a loss.
    Revoke { inode: Inode, is_reported: bool },
    /// Not a call: the revocation is over, so the life's buffered writes are visible or discarded.
    Restore { inode: Inode },
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// The call succeeded.
    Done,
    /// An inode.
    Node(Inode),
    /// The entries of a directory, without `.` and `..`.
    Entries(BTreeSet<(String, Inode)>),
    /// A file's permission bits and link count.
    Attributes(u32, u32),
    /// The cells that were read, up to the end of the file.
    Cells(Vec<Value>),
    /// A file's size in cells.
    Size(u32),
    /// The call failed with an error that guarantees that nothing changed.
    Refused(String),
    /// The outcome is unknown. The call may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// One operation.
#[derive(Clone, Debug)]
pub struct Operation {
    /// The life that made the call.
    pub life: Life,
    /// The call.
    pub call: Call,
    /// The call's result.
    pub reply: Reply,
    /// The logical time at which the operation began. Logical times are unique and increase with real time.
    pub begin: u64,
    /// The logical time at which the operation ended, or `u64::MAX` if it has not ended.
    pub end: u64,
}

impl Operation {
    /// Records that a revocation withheld this change from other clients, and that the change took effect by `moment`.
    /// With `u64::MAX`, it may never take effect. A call that changed nothing is ignored, because it may have seen
    /// withheld changes.
    pub fn postpone(&mut self, moment: u64) {
        if self.call.reads() || matches!(self.reply, Reply::Refused(_)) {
            (self.call, self.reply, self.end) = (Call::List { directory: 0 }, Reply::Unknown, u64::MAX);
        }
        self.end = self.end.max(moment);
    }
}

/// All operations, and the clients' errors that cannot be expressed as a [`Reply`].
#[derive(Default)]
pub struct History {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    order: u64,
    operations: Vec<Operation>,
    broken: Vec<String>,
    settled: u64,
}

impl History {
    /// Creates an empty history.
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Records the start of an operation and returns its index.
    pub fn begin(&self, life: Life, call: Call) -> usize {
        let mut state = self.state.lock();
        state.order += 1;
        let begin = state.order;
        state.operations.push(Operation { life, call, reply: Reply::Unknown, begin, end: u64::MAX });
        state.operations.len() - 1
    }

    /// Returns a moment that lies between the events so far and all later ones. The next number is unused too, so an
    /// event that the caller adds to the history can end there.
    pub fn moment(&self) -> u64 {
        let mut state = self.state.lock();
        state.order += 2;
        state.order - 1
    }

    /// Records an operation's reply. An operation with the reply `Unknown` never ends.
    pub fn end(&self, place: usize, reply: Reply) {
        let mut state = self.state.lock();
        state.order += 1;
        state.settled += 1;
        let end = state.order;
        let operation = &mut state.operations[place];
        if reply != Reply::Unknown {
            operation.end = end;
        }
        operation.reply = reply;
    }

    /// Makes the checker ignore an operation that was lost with its client before another client could see it.
    pub fn retract(&self, place: usize) {
        let operation = &mut self.state.lock().operations[place];
        (operation.call, operation.reply, operation.end) = (Call::List { directory: 0 }, Reply::Unknown, u64::MAX);
    }

    /// Records that an operation may have been lost with its client. If it was not lost, its reply is accurate.
    pub fn may_be_lost(&self, place: usize) {
        let operation = &mut self.state.lock().operations[place];
        operation.end = u64::MAX;
        if operation.call.reads() {
            operation.reply = Reply::Unknown;
        }
    }

    /// Records that a client observed something that must never happen.
    pub fn broken(&self, what: String) {
        self.state.lock().broken.push(what);
    }

    /// Returns the number of operations that have returned, including those with an unknown outcome.
    pub fn settled(&self) -> u64 {
        self.state.lock().settled
    }

    /// Removes and returns all operations and all messages passed to [`Self::broken`].
    pub fn take(&self) -> (Vec<Operation>, Vec<String>) {
        let mut state = self.state.lock();
        (std::mem::take(&mut state.operations), std::mem::take(&mut state.broken))
    }
}

impl Call {
    /// Returns the file whose data the call accesses, if any.
    pub fn file(&self) -> Option<Inode> {
        match self {
            Self::Write { inode, .. }
            | Self::Append { inode, .. }
            | Self::Truncate { inode, .. }
            | Self::Read { inode, .. }
            | Self::Size { inode }
            | Self::Cell { inode, .. }
            | Self::Revoke { inode, .. }
            | Self::Restore { inode }
            | Self::Sync { inode } => Some(*inode),
            _ => None,
        }
    }

    /// Returns whether the client may buffer the call's data.
    pub(super) fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Append { .. })
    }

    /// Returns whether the call changes nothing that an application can see.
    pub fn reads(&self) -> bool {
        matches!(
            self,
            Self::Read { .. }
                | Self::Cell { .. }
                | Self::Size { .. }
                | Self::Stat { .. }
                | Self::List { .. }
                | Self::Lookup { .. }
                | Self::Sync { .. }
        )
    }

    /// Returns the call's name for statistics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Create { .. } => "create",
            Self::MakeDirectory { .. } => "mkdir",
            Self::Unlink { .. } => "unlink",
            Self::RemoveDirectory { .. } => "rmdir",
            Self::Rename { .. } => "rename",
            Self::Link { .. } => "link",
            Self::Lookup { .. } => "lookup",
            Self::List { .. } => "readdir",
            Self::Stat { .. } | Self::Size { .. } => "stat",
            Self::ChangeMode { .. } => "chmod",
            Self::Write { .. } => "write",
            Self::Append { .. } => "append",
            Self::Truncate { .. } => "truncate",
            Self::Read { .. } | Self::Cell { .. } => "read",
            Self::Sync { .. } => "fsync",
            Self::Publish { .. } => "publish",
            Self::Lose => "loss",
            Self::Revoke { is_reported: false, .. } => "revocation",
            Self::Revoke { is_reported: true, .. } => "revocation with a loss",
            Self::Restore { .. } => "end of a revocation",
        }
    }
}
