//! Answers requests of mounts, chunk servers, administrators and other metadata servers. It is the first layer of a
//! write: service → leader → raft → namespace → storage. It changes nothing but through the group, and answers no read
//! that the group has not confirmed to be linearizable. What it needs to remember is in [`crate::leader`].

mod access_distribution;
mod access_report;
mod admin;
mod admission;
mod audit;
mod block_report;
mod checks;
mod chunk_control;
mod folder_replicas;
mod identities;
mod joining;
mod lease_report;
mod lock_releases;
mod lock_report;
mod lock_wait;
mod metadata;
mod moved_directories;
mod mutation_fence;
mod mutations;
mod old_commits;
mod operation_log;
mod queries;
mod router;
mod scope;
mod sessions;
mod status;
mod status_page;
mod tokens;
mod unsent_inodes;

pub use crate::leader::data_folder::DataFolder;
pub use crate::leader::joining_authority::JoiningAuthority;
pub use crate::leader::options::{ServiceOptions, ServiceTimings};
pub use crate::leader::test_timeouts::{TEST_TIMEOUTS, TestTimeoutsError};
pub use router::MetadataService;
