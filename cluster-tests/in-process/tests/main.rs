//! The client on a cluster in memory, fuzzing, and the frozen messages. These tests need neither root nor a mount.

mod decoder_fuzz;
mod delegated;
mod extreme_requests;
mod filesystem;
mod frozen_messages;
mod grants;
mod holds;
mod locks;
pub mod memory_cluster;
mod snapshot_copies;
mod snapshots;
mod trash_view;
