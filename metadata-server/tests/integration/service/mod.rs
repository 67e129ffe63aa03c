//! The metadata service over real QUIC, Raft and RocksDB, in one process.

mod audit;
mod backups;
mod batches;
mod chunk_control;
mod collection;
mod defrag;
mod leases;
mod maintenance;
mod paused;
mod sessions;
mod status;
mod support;
