//! Tests of the client without a kernel, against the real namespace and leader. They check what the client answers,
//! caches, holds and releases when messages are late or lost and calls fail.

mod access_times;
mod acknowledged;
mod change_times;
mod defects;
mod disk_cache;
mod extent_costs;
mod extent_limits;
mod handover;
mod handover_crash;
mod handover_support;
mod kept_locks;
mod kept_pages;
mod leases;
mod lock_limits;
mod locked_pages;
mod locks;
mod logged_mutations;
mod neighbours;
mod objects;
mod opens;
mod overdue_pages;
mod quota_bound;
mod quotas;
mod read_ahead;
mod removed_directories;
mod slow_kernel;
mod slow_reads;
mod small_files;
mod streaming_writers;
mod succession;
mod sync_after_burst;
mod two_mounts;
mod unleased_pages;
mod write_reserve;
mod writes;
