//! The metadata service over real QUIC, Raft and RocksDB, in one process.

mod access_updates;
mod audit;
mod backups;
mod batches;
mod busy;
mod chunk_control;
mod clocks;
mod collection;
mod counts;
mod defrag;
mod entry_order;
mod grant_changes;
mod leases;
mod listings;
mod loss_reports;
mod maintenance;
mod planned_work;
mod replay_only;
mod resumption;
mod retained_locks;
mod sessions;
mod silent_holders;
mod snapshot_health;
mod status;
mod support;
mod trash;
