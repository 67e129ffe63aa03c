//! The command line of `cairn-meta`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_common::address;
use cairn_common::ids::{ClusterId, Incarnation};
use clap::{Args, Parser, Subcommand};

/// Metadata server of the Cairn distributed file system.
#[derive(Parser)]
#[command(name = "cairn-meta", version = cairn_common::program_version::text(), args_conflicts_with_subcommands = true)]
pub struct Arguments {
    /// Anything but serving.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// What a server needs.
    #[command(flatten)]
    pub run: Option<RunArguments>,
}

/// Anything but serving.
#[derive(Subcommand)]
pub enum Command {
    /// Makes a new data folder (once, before the first start).
    Format(FormatArguments),
    /// When most metadata servers are lost for ever: says what this one has, and has it go on alone.
    Recover(RecoverArguments),
    /// When all metadata servers are lost: begins a new group with what `cairnctl meta backup` has written.
    Restore(RestoreArguments),
}

/// `cairn-meta restore`
#[derive(Args)]
pub struct RestoreArguments {
    /// The file of the backup, or `-` for standard input.
    pub backup: PathBuf,
    /// Configuration file (TOML) of the new server, whose data folder is empty.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// The file `access-list.json` from the data directory of a chunk server. It has the revocations, grants and machines
    /// that are newer than the backup.
    #[arg(long, value_name = "FILE")]
    pub access_list: Option<PathBuf>,
}

/// `cairn-meta recover`
#[derive(Args)]
pub struct RecoverArguments {
    /// Configuration file (TOML) of a server that is stopped.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Goes on alone. The others must never run again with the data that they have.
    #[arg(long)]
    pub alone: bool,
}

/// Serving.
#[derive(Args)]
pub struct RunArguments {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Data folder, instead of the configuration's.
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// UDP address to serve, instead of the configuration's.
    #[arg(long, value_name = "HOST:PORT", value_parser = address::one)]
    pub listen: Option<SocketAddr>,
    /// TCP address of the Prometheus endpoint, instead of the configuration's.
    #[arg(long, value_name = "HOST:PORT", value_parser = address::one)]
    pub metrics: Option<SocketAddr>,
}

/// `cairn-meta format`
#[derive(Args)]
pub struct FormatArguments {
    /// Configuration file (TOML); its `data` is formatted.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Number in the metadata group, never used before; else that of the list of members.
    #[arg(long, value_name = "N", required_unless_present = "members")]
    pub node_id: Option<u64>,
    /// This life of the data folder; else that of the list of members.
    #[arg(long, value_name = "UUID", required_unless_present = "members")]
    pub incarnation: Option<Incarnation>,
    /// The cluster; else that of the certificate.
    #[arg(long, value_name = "UUID")]
    pub cluster: Option<ClusterId>,
    /// The first members of a new group (TOML); without it the server joins a group that exists.
    #[arg(long, value_name = "FILE")]
    pub members: Option<PathBuf>,
}
