//! The command line of `cairn-mount`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_common::address;
use clap::Parser;

/// Mounts a Cairn cluster as an ordinary directory.
#[derive(Debug, Parser)]
#[command(version = cairn_common::program_version::text())]
pub struct Arguments {
    /// Configuration file (TOML)
    #[arg(long, required_unless_present = "protect")]
    pub config: Option<PathBuf>,
    /// Do not mount, but keep applications from writing to the local directory: create the mount point, detach a dead
    /// Cairn mount from it, and make it immutable if it is empty. `chattr -i` reverts that
    #[arg(long, conflicts_with = "config")]
    pub protect: bool,
    /// Addresses of the metadata servers, instead of the file's
    #[arg(long, value_delimiter = ',', value_parser = address::one)]
    pub metadata: Vec<SocketAddr>,
    /// Address of the Prometheus endpoint, instead of the file's
    #[arg(long, value_parser = address::one)]
    pub metrics: Option<SocketAddr>,
    /// Bytes that may be written and not yet stored, in MiB
    #[arg(long, default_value_t = 64)]
    pub dirty_limit_mib: u64,
    /// Seconds without progress after which a call fails with ETIMEDOUT
    #[arg(long, default_value_t = 30)]
    pub call_timeout_s: u64,
    /// A folder of the cluster that becomes the root of the mount
    #[arg(long, default_value = "/")]
    pub folder: PathBuf,
    /// Nothing can be changed, and reads change no access times
    #[arg(long)]
    pub read_only: bool,
    /// Reads do not change access times (else they do as with relatime)
    #[arg(long)]
    pub noatime: bool,
    /// Listings do not change the access times of directories
    #[arg(long)]
    pub nodiratime: bool,
    /// Every write is stored before it returns, as with O_DSYNC. Implies --delay-names=false
    #[arg(long)]
    pub sync: bool,
    /// Changes of names, and locks, are told to the cluster up to a second later, or before another mount could notice.
    /// With `false`, each waits for it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = true, action = clap::ArgAction::Set)]
    pub delay_names: bool,
    /// Data of chunk servers on this machine is read from their files, and sent to them without the network. With
    /// `false`, all goes over the network
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = true, action = clap::ArgAction::Set)]
    pub local_files: bool,
    /// Programs get no rights from suid, sgid and capabilities of their files
    #[arg(long)]
    pub nosuid: bool,
    /// Device files do not work
    #[arg(long)]
    pub nodev: bool,
    /// No program can be run
    #[arg(long)]
    pub noexec: bool,
    /// Paths do not follow symbolic links. Only for root
    #[arg(long)]
    pub nosymfollow: bool,
    /// Other users get in, too, as they do when root mounts
    #[arg(long)]
    pub allow_other: bool,
    /// What the kernel's table of mounts shows as the source
    #[arg(long, default_value = "cairn")]
    pub source: String,
    /// A program waits until the mount serves: see [`crate::background`]
    #[arg(long, hide = true)]
    pub in_background: bool,
    /// The file to which the mount helper has connected standard error. A remount compares its `log=` option with this
    #[arg(long, hide = true)]
    pub log: Option<PathBuf>,
    /// An empty directory
    pub mount_point: PathBuf,
}
