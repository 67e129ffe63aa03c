//! Clusters of real processes whose servers, disks, links or clients fail.

mod bit_rot;
mod databases;
mod deadlocks;
mod forwarding;
mod fsync_survives_kill;
mod full_disk;
mod full_metadata;
mod hanging_metadata;
mod kill_during_copy;
mod leader_kills;
mod links;
mod losses;
mod lost_quorum;
mod lost_server;
mod memory_options;
mod power_loss;
mod replaced_disks;
mod slow_links;
mod slow_servers;
mod stalled_disk;
mod stopped_mount;
mod thin_disk;
mod turns;
