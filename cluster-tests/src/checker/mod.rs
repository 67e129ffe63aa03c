//! A linearizability checker (Herlihy and Wing) for simulated and real mounts. It decides whether a history of
//! concurrent calls could have happened one call at a time. A program records its clients' calls and replies in a
//! [`History`] and passes them to [`check()`]. A history is linearizable if the history of each object is, so each
//! object is checked separately. The whole namespace is one object, and so is each file's data.
//!
//! The models expect a history to be recorded as follows:
//!
//! - Directories and files are identified by their inode numbers (`st_ino`). The root is [`ROOT`]. A call on a path
//!   with several components counts as several calls, so hold directories open and use the `*at` calls.
//! - A file is a sequence of [`cells`], and each write fills its cells with a value that was never used before. Files
//!   are created with mode 0644.
//! - A call whose error guarantees that nothing changed is `Refused`. A call that was abandoned, or whose failure
//!   leaves the outcome open (EIO, ETIMEDOUT, a dead client), is `Unknown`.
//! - `Lose` records the loss of a client's machine. Changes that the client had not made durable may be lost.
//! - When the cluster revokes a client's lease on a file, `Revoke` and `Restore` enclose the time in which others may
//!   miss its writes. A change of a name or a mode that is stored late is [postponed](Operation::postpone).

mod bytes;
pub mod cells;
mod check;
mod history;
mod names;
mod revoked;
mod search;
mod shorten;
#[cfg(test)]
mod tests;

pub use check::{Checked, check};
pub use history::{Call, History, Inode, Life, Operation, Reply, Value};
pub use names::ROOT;
pub use shorten::shorten;
