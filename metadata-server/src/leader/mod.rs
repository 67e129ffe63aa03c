//! The leader's in-memory state and background tasks. [`background`] starts and stops the tasks when the leadership
//! changes. [`leadership`] contains the state for one term. That state is not replicated: the next leader rebuilds it
//! from the replicated state and from the reports of servers and clients. The next leader can safely repeat any of the
//! work.

pub(crate) mod access;
pub(crate) mod access_lists;
pub(crate) mod audit_trail;
pub(crate) mod availability;
pub(crate) mod backfill;
pub(crate) mod background;
pub(crate) mod backups;
pub(crate) mod chunk_server_registry;
pub(crate) mod collection;
pub(crate) mod collector;
pub(crate) mod condemned_batches;
pub(crate) mod context;
pub(crate) mod conversion;
pub(crate) mod conversion_progress;
pub(crate) mod data_folder;
pub(crate) mod drain;
pub(crate) mod early_repair;
pub(crate) mod enforcement;
pub(crate) mod feature_level;
mod garbage;
pub(crate) mod gauges;
#[cfg(test)]
mod healing;
pub(crate) mod held;
pub(crate) mod held_lists;
pub(crate) mod inventory;
pub(crate) mod joining_authority;
pub(crate) mod key_changes;
pub(crate) mod key_records;
pub(crate) mod leadership;
pub(crate) mod leases;
pub(crate) mod lock_waits;
pub(crate) mod members;
pub(crate) mod mount_programs;
pub(crate) mod options;
pub(crate) mod rebalance;
pub(crate) mod redundancy;
pub(crate) mod release_checks;
pub(crate) mod repair;
pub(crate) mod repair_tasks;
pub(crate) mod reserve;
pub(crate) mod second_group;
pub(crate) mod session_activity;
pub(crate) mod session_end;
pub(crate) mod slow_disks;
pub(crate) mod table_cache;
pub(crate) mod test_timeouts;
