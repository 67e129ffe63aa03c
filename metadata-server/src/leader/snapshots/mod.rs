//! The leader's background work for snapshots of directories.

pub(crate) mod creation;
pub(crate) mod health;
pub(crate) mod progress;
pub(crate) mod release;
pub(crate) mod schedule;
pub(crate) mod watch;
