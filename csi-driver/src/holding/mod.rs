//! What the roles `node` and `mounts` have in common: both hold the descriptors of every staged volume, and each gets
//! those that it lacks from the other.

mod holder;
pub(crate) mod mount_table;
pub(crate) mod peer;
mod volume;

pub(crate) use holder::Holder;
pub(crate) use volume::{Client, Staging, Volume};
