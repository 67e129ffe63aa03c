//! The Raft group: openraft with Cairn's log, state machine, network and snapshots. Writes flow service → leader → raft
//! → namespace → storage. This crate knows nothing about client requests. It orders commands, makes them durable on a
//! majority, and applies them.

mod acquaintances;
mod admission;
mod ballot;
pub mod checkpoint;
mod clock_watch;
mod command_counts;
mod commit_notices;
mod damage;
mod disk_space;
mod elapsed;
pub mod errors;
pub mod group;
mod handle;
mod handover;
mod last_stamp;
mod leader_lease;
mod leadership_check;
pub mod lineage;
mod link;
pub mod log;
mod log_writes;
pub mod logic;
mod maintenance;
mod member_search;
mod membership;
#[cfg(any(test, feature = "in-memory"))]
pub mod memory_log;
mod metrics;
mod network;
mod new_address;
pub mod node_identity;
pub mod options;
mod progress;
mod proposer;
mod quorum;
mod readiness;
pub mod records;
mod recovered_access;
pub mod recovery;
pub mod restore;
mod retention;
pub mod rocksdb_engine;
pub mod roll_back;
mod runtime;
pub mod service;
mod slowest_commands;
pub mod snapshot_directory;
mod snapshot_inbox;
mod snapshot_sender;
pub mod stalls;
mod standing;
mod startup;
pub mod state_machine;
pub mod state_store;
pub mod status;
#[cfg(test)]
mod suite_tests;
#[cfg(test)]
mod test_directory;
pub mod types;
mod watcher;
mod whereabouts;
pub mod wire;

pub use disk_space::sizes::measure as measure_disk;
pub use group::MetadataGroup;
pub use logic::StateMachineLogic;
pub use node_identity::NodeIdentity;
pub use options::{GroupError, GroupOptions, GroupTimings};
pub use service::RaftService;
pub use status::{GroupStatus, MemberRole, MemberStatus};
