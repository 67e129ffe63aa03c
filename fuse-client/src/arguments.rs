//! The command line of `cairn-mount`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_runtime::address;
use cairn_runtime::help_text::examples;
use clap::Parser;

/// Mount a Cairn cluster as an ordinary directory.
#[derive(Debug, Parser)]
#[command(version = cairn_runtime::program_version::text())]
#[command(after_help = examples(&[
    (
        "Mount the whole file system; the client stays in the foreground",
        "cairn-mount --config /etc/cairn/mount1.toml /mnt/cairn",
    ),
    (
        "Mount one directory read-only",
        "cairn-mount --config /etc/cairn/mount1.toml --folder /teams/one --read-only /mnt/one",
    ),
    ("Prevent writes to a mount point while nothing is mounted on it", "cairn-mount --protect /mnt/cairn"),
]))]
pub struct Arguments {
    /// Read the configuration from this TOML file. Required unless --protect is given
    #[arg(long, required_unless_present = "protect", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Protect the mount point instead of mounting, so that applications cannot write to the local directory. This
    /// option creates the mount point, detaches any Cairn mount whose client has died, and makes the directory
    /// immutable if it is empty. To undo the protection, run `chattr -i`
    #[arg(long, conflicts_with = "config")]
    pub protect: bool,
    /// Connect to the metadata servers at these comma-separated addresses [default: `metadata` in the configuration]
    #[arg(long, value_delimiter = ',', value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metadata: Vec<SocketAddr>,
    /// Serve Prometheus metrics at this address [default: `metrics` in the configuration, or none]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT", help_heading = "Network")]
    pub metrics: Option<SocketAddr>,
    /// Buffer at most this many MiB of data that has been written but not yet stored in the cluster. Values below 8 are
    /// treated as 8
    #[arg(long, default_value_t = 64, value_name = "MIB", help_heading = "Buffering")]
    pub dirty_limit_mib: u64,
    /// Fail a file system call with ETIMEDOUT after this many seconds without progress
    #[arg(long, default_value_t = 30, value_name = "SECONDS", help_heading = "Network")]
    pub call_timeout_s: u64,
    /// Use this directory of the cluster as the root of the mount
    #[arg(long, default_value = "/", value_name = "PATH")]
    pub folder: PathBuf,
    /// Mount read-only. Reads then do not update access times either
    #[arg(long, help_heading = "Access control")]
    pub read_only: bool,
    /// Do not update access times on reads. Without this option, they are updated as with relatime
    #[arg(long, help_heading = "Access times")]
    pub noatime: bool,
    /// Update the access time on every read. Files then bypass the kernel's page cache, which makes reads slower
    #[arg(long, conflicts_with = "noatime", help_heading = "Access times")]
    pub strictatime: bool,
    /// Do not update the access time of a directory when it is listed
    #[arg(long, help_heading = "Access times")]
    pub nodiratime: bool,
    /// Store the data of every write in the cluster before the write returns, as with O_DSYNC. Implies
    /// --delay-names=false
    #[arg(long, help_heading = "Buffering")]
    pub sync: bool,
    /// Perform namespace operations (such as create, rename and unlink) and acquire file locks locally where possible.
    /// The client sends namespace operations to the cluster within a second. It sends operations and locks immediately
    /// when another client needs to see them. With `false`, each operation waits for the cluster
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = true, action = clap::ArgAction::Set, help_heading = "Buffering")]
    pub delay_names: bool,
    /// Bypass the network for chunk servers on this machine: read blocks directly from their files, and write over a
    /// local socket. With `false`, all data goes over the network
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(default_value_t = true, action = clap::ArgAction::Set, help_heading = "Network")]
    pub local_files: bool,
    /// Ignore setuid bits, setgid bits and file capabilities when executing files
    #[arg(long, help_heading = "Access control")]
    pub nosuid: bool,
    /// Do not allow access to devices through device files
    #[arg(long, help_heading = "Access control")]
    pub nodev: bool,
    /// Do not allow files to be executed
    #[arg(long, help_heading = "Access control")]
    pub noexec: bool,
    /// Do not follow symbolic links when resolving paths. Requires root
    #[arg(long, help_heading = "Access control")]
    pub nosymfollow: bool,
    /// Allow other users to access the mount. If root mounts the file system, other users always have access
    #[arg(long, help_heading = "Access control")]
    pub allow_other: bool,
    /// Show this name as the source in the kernel's mount table
    #[arg(long, default_value = "cairn", value_name = "NAME")]
    pub source: String,
    /// Notify the parent process when the mount is ready: see [`crate::background`]
    #[arg(long, hide = true)]
    pub in_background: bool,
    /// The file to which the mount helper has redirected standard error. A remount compares its `log=` option with this
    /// path
    #[arg(long, hide = true)]
    pub log: Option<PathBuf>,
    /// The empty directory to mount on
    pub mount_point: PathBuf,
}
