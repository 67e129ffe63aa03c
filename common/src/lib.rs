//! Types and utilities that all Cairn binaries share: IDs, block hashes, messages, the codec, the transport,
//! identities, limits, clocks and telemetry. This crate contains no server code and does not use RocksDB, FUSE or Raft.
//! The other crates depend on this crate but not on each other, except for `cluster-tests` and `cairn`.

pub mod address;
pub mod backing_device;
pub mod backup_file;
pub mod block;
pub mod block_tree;
pub mod blocking;
pub mod client;
pub mod clock;
pub mod cluster_report;
pub mod codec;
pub mod config;
pub mod durable_file;
pub mod exit_status;
pub mod extent;
pub mod grant_rules;
pub mod identity;
pub mod ids;
pub mod limits;
pub mod listen_address;
pub mod lock_spans;
pub mod locked_storage;
pub mod mode;
pub mod name;
pub mod name_rules;
pub mod page_cache;
pub mod partition_table;
pub mod persistent;
pub mod pools;
pub mod posix_acl;
pub mod printable;
pub mod program_version;
pub mod protocol;
pub mod rooted_ids;
pub mod service_notify;
pub mod short_circuit;
pub mod telemetry;
pub mod transport;
pub mod tunables;
mod unwritten_ranges;
pub mod workers;
