//! Compares, clones, rolls back, sends and receives snapshots of directories (`docs/design/snapshot-copies.md`).
//!
//! Every operation is built from the same parts. `producer` lists the changes that turn one tree into another,
//! `applier` performs them in a live directory, and `checker` proves that a snapshot has exactly these changes.
//! `send_file` stores them. All operations need a client whose grant includes the user root.

mod applier;
mod change;
mod checker;
mod cursor;
mod delta;
mod diff;
mod directory;
mod equality;
mod error;
mod file_writer;
mod holds;
mod loader;
mod local;
mod marks;
mod metadata;
mod paths;
mod producer;
mod progress;
mod protection;
mod ranges;
mod receive;
mod replaced;
mod resumption;
mod returning;
mod rights;
mod room;
mod route;
mod scheduler;
mod send;
mod send_file;
mod snapshot_admin;
mod spans;
mod step;
mod target;
pub mod trash;
mod tree;
pub mod watch;
mod window;
mod workspace;

pub use diff::{Difference, diff};
pub use directory::Directory;
pub use error::Error;
pub use holds::SessionHold;
pub use local::{clone, roll_back};
pub use progress::{Amount, Progress, Stage, Status};
pub use receive::Received;
pub use route::{Options, Route};
pub use send::{check_file, choose, receive_file, receive_file_with, send, send_to_file, send_with, verify};
pub use snapshot_admin::{Manager, SnapshotAdmin};
pub use tree::Tree;
