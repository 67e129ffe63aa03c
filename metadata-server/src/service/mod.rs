//! Handles requests from clients, chunk servers, administrators and other metadata servers. This is the first layer
//! that a write passes through: service → leader → raft → namespace → storage. The service changes the state only
//! through the Raft group, and serves a read only after the group has confirmed that the read is linearizable. The
//! service keeps its in-memory state in [`crate::leader`].

mod access_distribution;
mod access_report;
mod admin;
mod admission;
mod audit;
mod block_report;
mod checks;
mod chunk_control;
mod claim_uses;
mod classes;
mod disk_places;
mod events;
mod expected_transfers;
mod folder_replicas;
mod full_metadata;
mod gateways;
mod grant_change;
mod heartbeats;
mod holds;
mod identities;
#[cfg(feature = "in-memory")]
pub mod in_memory;
mod inspection;
mod joining;
mod lease_releases;
mod lease_report;
mod lock_releases;
mod lock_report;
mod lock_wait;
mod loss_reports;
mod maintenance;
mod management;
mod metadata;
mod moved_directories;
mod mutations;
mod next_names;
mod operation_log;
mod parity_check;
mod plan;
mod queries;
mod quota_admin;
mod restores;
mod resumption;
mod router;
mod scope;
mod sessions;
mod short_read;
mod snapshot_admin;
mod snapshot_reads;
mod status;
mod status_page;
mod status_report;
mod suspension;
mod tables;
mod tokens;
mod trash;
mod turns;
mod unsent_inodes;
mod waiting_work;

pub use router::MetadataService;

pub use crate::leader::access::joining_authority::JoiningAuthority;
pub use crate::leader::cluster::data_directory::DataDirectory;
pub use crate::leader::configured_timeouts::TimeoutError;
pub use crate::leader::options::{ServiceOptions, ServiceTimings};
pub use crate::leader::test_timeouts::{TEST_TIMEOUTS, TestTimeoutsError};
pub use crate::leader::workers::start_worker_thread;
