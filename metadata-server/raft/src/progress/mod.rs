//! Judges the members by how long their oldest entries have waited, because a server whose disk hangs still sends and
//! answers heartbeats.
//!
//! The [`sampler`] measures the waits and publishes them ([`super::standing`]). A stalled member does not stand for
//! election, and takes no further entries into its memory ([`intake`]). A stalled leader gives up its term if the
//! others can continue without it ([`resignation`]).

mod age;
pub(super) mod intake;
mod recent;
pub(super) mod reports;
pub(super) mod resignation;
pub(super) mod sampler;
