//! Clusters of real processes for tests: started by `cairnctl dev up` as people start them, killed
//! by pid, asked by `dev status --json`, and gone when the test ends, however it ends. The harness
//! knows files and programs of a local cluster, never the code of a server.

mod addresses;
mod administration;
mod booted_machine;
mod cases;
mod cluster;
mod encrypted_disk;
mod failures;
mod far_machine;
mod flip;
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
mod seed;
mod size;
mod small_disks;
mod status;
mod stored;
mod thin_disk;
mod tree_copy;
mod usage;
mod wait;

pub use addresses::{free_address, own_loopback};
pub use booted_machine::BootedMachine;
pub use cases::Cases;
pub use cluster::{DevCluster, PreparedStart, Shape};
pub use encrypted_disk::{EncryptedDisk, Policy};
pub use far_machine::{FarMachine, Link, NEAR, ip, own_network};
pub use flip::Flipper;
pub use locker::Locker;
pub use loop_disk::{FileSystem, LoopDisk};
pub use mapping::SharedMapping;
pub use own_files::{OwnFiles, said};
pub use own_mount::OwnMount;
pub use pause::{PauseMeter, Pauses};
pub use power_loss_host::PowerLossHost;
pub use process::{Slowed, Stopped, is_alive};
pub use programs::{program, release_directory, require_program, require_sqlite, run};
pub use seed::Seed;
pub use size::size;
pub use status::{Disk, Mount, Node, Status};
pub use thin_disk::ThinDisk;
pub use tree_copy::TreeCopy;
pub use usage::Usage;
pub use wait::{drop_cached_pages, drop_caches, wait_for};
