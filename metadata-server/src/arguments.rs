//! The command line of `cairn-meta`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_proto::ids::{ClusterId, Incarnation};
use cairn_runtime::address;
use cairn_runtime::help_text::examples;
use cairn_runtime::unit::{ANY_U32, Unit};
use clap::{Args, Parser, Subcommand};

/// Run a Cairn metadata server, which replicates directories, file attributes and the locations of file data.
#[derive(Parser)]
#[command(name = "cairn-meta", version = cairn_runtime::program_version::text(), args_conflicts_with_subcommands = true)]
#[command(after_help = examples(&[
    ("Start a server whose data directory has been initialized", "cairn-meta --config /etc/cairn/meta1.toml"),
    ("Also serve metrics and the status page", "cairn-meta --config /etc/cairn/meta1.toml --metrics 127.0.0.1:9001"),
]))]
pub struct Arguments {
    /// The maintenance command to run instead of the server.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// The options for running the server.
    #[command(flatten)]
    pub run: Option<RunArguments>,
}

/// The maintenance commands, which do not start the server.
#[derive(Subcommand)]
pub enum Command {
    /// Initialize a new data directory.
    ///
    /// Run this command once, before the server starts for the first time.
    #[command(after_help = examples(&[
        (
            "Initialize a member of a new group, with the files from `cairnctl cluster init`",
            "cairn-meta format --config /etc/cairn/meta1.toml --members /etc/cairn/members.toml",
        ),
    ]))]
    Format(FormatArguments),
    /// Recover from the permanent loss of a majority of the metadata servers.
    ///
    /// Prints the last Raft log entry that this server has. With `--alone`, the command also makes this server the only
    /// metadata server.
    #[command(after_help = examples(&[
        ("Print a surviving server's last log entry", "cairn-meta recover --config /etc/cairn/meta3.toml"),
        ("Continue with only this server", "cairn-meta recover --config /etc/cairn/meta3.toml --alone"),
    ]))]
    Recover(RecoverArguments),
    /// Restore a backup after the loss of all metadata servers.
    ///
    /// Creates a new metadata group from a file that `cairnctl meta backup` wrote. When the server starts, it learns
    /// from the chunk servers which rights were withdrawn after the backup, and serves nobody until then.
    #[command(after_help = examples(&[
        ("Restore a backup", "cairn-meta restore /backup/cairn-metadata --config /etc/cairn/meta1.toml"),
    ]))]
    Restore(RestoreArguments),
    /// End the suspension of access after a restore or a recovery, although access lists are missing.
    ///
    /// Run this command on the machine of the running server. Every certificate, grant and S3 right that the cluster
    /// lists becomes valid, even if it was withdrawn in the lost period.
    #[command(after_help = examples(&[
        ("Continue without a chunk server that is lost for good", "cairn-meta confirm --config /etc/cairn/meta1.toml"),
    ]))]
    Confirm(ConfirmArguments),
    /// Return to the metadata from before an upgrade.
    ///
    /// Stop all metadata servers, and run this command on each of them at the same time. It refuses if the cluster has
    /// changed since the upgrade. Afterwards, install and start the earlier release.
    #[command(after_help = examples(&[
        ("Roll this server back, together with the others", "cairn-meta roll-back --config /etc/cairn/meta1.toml"),
    ]))]
    RollBack(RollBackArguments),
}

/// `cairn-meta roll-back`
#[derive(Args)]
pub struct RollBackArguments {
    /// Configuration file (TOML) of the server, which must be stopped.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Time to wait for the other metadata servers.
    #[arg(long, value_name = "SECONDS", default_value_t = 600, value_parser = Unit::Seconds.parser::<u32>(ANY_U32))]
    pub timeout: u32,
}

/// `cairn-meta restore`
#[derive(Args)]
pub struct RestoreArguments {
    /// Backup file, or `-` for standard input.
    pub backup: PathBuf,
    /// Configuration file (TOML) of the new server. The server's data directory must be empty.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
}

/// `cairn-meta confirm`
#[derive(Args)]
pub struct ConfirmArguments {
    /// Configuration file (TOML) of the restored or recovered server, which must be running.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
}

/// `cairn-meta recover`
#[derive(Args)]
pub struct RecoverArguments {
    /// Configuration file (TOML) of the server, which must be stopped.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Make this server the only member of the metadata group. The other metadata servers must never run again with
    /// their existing data.
    #[arg(long)]
    pub alone: bool,
}

/// The options for running the server.
#[derive(Args)]
pub struct RunArguments {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Data directory [default: `data` in the configuration]
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// UDP address to listen on [default: `listen` in the configuration]
    #[arg(long, value_name = "HOST:PORT", value_parser = address::one)]
    pub listen: Option<SocketAddr>,
    /// TCP address on which to serve Prometheus metrics and the status page [default: `metrics` in the configuration,
    /// or none]
    #[arg(long, value_name = "HOST:PORT", value_parser = address::one)]
    pub metrics: Option<SocketAddr>,
    /// Size of the namespace database's cache [default: `cache_mib` in the configuration, or an eighth of the memory]
    #[arg(long, value_name = "MIB", value_parser = Unit::Mib.parser::<u32>(8..=1 << 22))]
    pub cache_mib: Option<u32>,
    /// Silence after which a client loses its exclusive leases and its locks if another client needs one of them
    /// [default: `lease_timeout_s` in the configuration, or 45]
    #[arg(long, value_name = "SECONDS", help_heading = "Timeouts for clients")]
    #[arg(value_parser = Unit::Seconds.parser::<u32>(ANY_U32))]
    pub lease_timeout_s: Option<u32>,
    /// Silence after which a session expires in any case
    /// [default: `session_timeout_s` in the configuration, or 300]
    #[arg(long, value_name = "SECONDS", help_heading = "Timeouts for clients")]
    #[arg(value_parser = Unit::Seconds.parser::<u32>(ANY_U32))]
    pub session_timeout_s: Option<u32>,
}

/// `cairn-meta format`
#[derive(Args)]
pub struct FormatArguments {
    /// Configuration file (TOML). Its `data` setting names the directory to initialize.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// ID of this server in the metadata group. The ID must never have been used before [default: the ID in the
    /// `--members` file]
    #[arg(long, value_name = "N", required_unless_present = "members", help_heading = "Identity of the server")]
    pub node_id: Option<u64>,
    /// Unique ID of this data directory. A directory gets a new incarnation each time it is initialized [default: the
    /// incarnation in the `--members` file]
    #[arg(long, value_name = "UUID", required_unless_present = "members", help_heading = "Identity of the server")]
    pub incarnation: Option<Incarnation>,
    /// Cluster ID [default: the cluster of the server's certificate]
    #[arg(long, value_name = "UUID", help_heading = "Identity of the server")]
    pub cluster: Option<ClusterId>,
    /// File (TOML) that lists the initial members of a new group [default: the server joins an existing group]
    #[arg(long, value_name = "FILE")]
    pub members: Option<PathBuf>,
}
