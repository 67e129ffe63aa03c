//! The progress of an operation, which another task can display.

use parking_lot::Mutex;

use crate::change::{Action, Change, Content, Sink, Watched};

/// An inode takes about as long as this many bytes of data.
const INODE_BYTES: u64 = 32 << 10;

/// A part of an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The amount of work is being determined.
    #[default]
    Preparing,
    /// Changes are being undone.
    RollingBack,
    /// Files are being copied.
    Copying,
    /// The copy is being compared with its source.
    Verifying,
}

/// An amount of work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// The number of files and directories that are created or changed.
    pub inodes: u64,
    /// The bytes of file data that are transferred.
    pub bytes: u64,
    /// The bytes of file data that the destination's cluster already has.
    pub shared_bytes: u64,
}

impl Amount {
    /// Returns one number that is roughly proportional to the time that the work takes.
    pub fn weight(&self) -> u64 {
        self.bytes.saturating_add(self.shared_bytes).saturating_add(self.inodes * INODE_BYTES)
    }

    pub(crate) fn add(&mut self, change: &Change) {
        match change.action {
            Action::Finish(_) => self.inodes += 1,
            Action::Write { length, content: Content::Shared(..) | Content::Removed(_), .. } => {
                self.shared_bytes = self.shared_bytes.saturating_add(length);
            }
            _ => self.bytes = self.bytes.saturating_add(change.data_bytes()),
        }
    }
}

/// The state of an operation at one time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Status {
    /// The current stage.
    pub stage: Stage,
    /// The work that the stage has started.
    pub done: Amount,
    /// An estimate of all the work of the stage, if there is one.
    pub total: Option<Amount>,
}

/// The place where an operation reports its status and its warnings.
#[derive(Debug, Default)]
pub struct Progress {
    status: Mutex<Status>,
    warnings: Mutex<Vec<String>>,
}

impl Progress {
    /// Returns the current status.
    pub fn status(&self) -> Status {
        *self.status.lock()
    }

    /// Returns what the user must know about the operation, whether it has succeeded or not.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().clone()
    }

    /// Adds a warning, unless it has been given already.
    pub(crate) fn warn(&self, text: String) {
        let mut warnings = self.warnings.lock();
        if !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    pub(crate) fn begin(&self, stage: Stage, total: Option<Amount>) {
        *self.status.lock() = Status { stage, done: Amount::default(), total };
    }

    /// Returns a sink that counts the changes that it passes on.
    pub(crate) fn counting<'a>(&'a self, sink: &'a mut dyn Sink) -> impl Sink + 'a {
        Watched(move |change: &Change| self.status.lock().done.add(change), sink)
    }
}
