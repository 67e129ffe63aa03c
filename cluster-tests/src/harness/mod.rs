//! Clusters of real processes for tests: started by `cairnctl dev up` as people start them, killed
//! by pid, asked by `dev status --json`, and gone when the test ends, however it ends. The harness
//! knows files and programs of a local cluster, never the code of a server.

mod addresses;
mod administration;
mod booted_machine;
mod cases;
mod clients;
mod cluster;
pub mod csi_client;
mod encrypted_disk;
mod failures;
mod far_machine;
mod files;
mod flip;
mod gateway;
mod guest;
mod locker;
mod loop_disk;
mod mapping;
mod metrics;
mod own_files;
mod own_mount;
mod pause;
mod power_loss_host;
mod process;
mod programs;
mod s3_request;
mod seed;
mod shared;
mod small_disks;
mod status;
mod stored;
mod thin_disk;
mod tree_copy;
mod usage;
mod wait;

pub use addresses::{free_address, own_loopback};
pub use booted_machine::BootedMachine;
pub use cairn_testing::{FULL, scale, size};
pub use cases::Cases;
pub use cluster::{DevCluster, PreparedStart, Shape};
pub use encrypted_disk::{EncryptedDisk, Policy};
pub use far_machine::{FarMachine, Link, NEAR, ip, own_network};
pub use files::{
    allow_many_open_files, any_file_contains, errno, names, open, read_log, repository, show_log, sync, write_config,
    write_synced, write_to_repository,
};
pub use flip::Flipper;
pub use gateway::{OwnGateway, S3Access, TlsFiles};
pub use guest::pass_in_guest;
pub use locker::Locker;
pub use loop_disk::{FileSystem, FrozenDisk, LoopDisk};
pub use mapping::SharedMapping;
pub use metrics::http;
pub use own_files::OwnFiles;
pub use own_mount::OwnMount;
pub use pause::{PauseMeter, Pauses};
pub use power_loss_host::PowerLossHost;
pub use process::{Running, Slowed, Stopped, is_alive, mounts_under, signal};
pub use programs::{cairnctl, program, release_directory, require_program, require_sqlite, run, said, shell};
pub use s3_request::{S3Connection, S3Key, S3Response};
pub use seed::{Seed, random_bytes};
pub use small_disks::SmallDisks;
pub use status::{Availability, Disk, Mount, Node, Status};
pub use thin_disk::ThinDisk;
pub use tree_copy::TreeCopy;
pub use usage::Usage;
pub use wait::{Raise, drop_cached_pages, drop_caches, wait_for, wait_until};
