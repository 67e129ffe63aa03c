//! The block store and the chunk service, tested through their public interfaces.

mod access;
mod client_reads;
mod collection;
mod compose;
mod crash_points;
mod damage;
mod deleted_blocks;
mod direct_writes;
mod floor;
mod forward;
mod group_commit;
mod index_kept;
mod lost_files;
mod mixed_records;
mod rebuild;
mod server;
mod shards;
mod stalled_disk;
mod support;
