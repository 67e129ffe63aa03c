//! Local clusters for development and tests, which consist of real processes on a loopback address. This module knows
//! nothing about the servers' internals. It starts the processes, queries them as an administrator, and stops them.

mod down;
mod gateway;
mod layout;
mod mount_point;
mod own_mount;
mod own_process;
mod ports;
mod process;
mod ready;
mod replace;
mod root_owner;
mod servers;
mod settings;
mod status;
mod up;

use std::path::PathBuf;

use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};

use self::layout::Layout;
use self::settings::{RequestedSettings, Settings};
use crate::admin::AdminClient;
use crate::error::ControlError;

/// `cairnctl dev …`
#[derive(Subcommand)]
pub(crate) enum DevCommand {
    /// Start a local cluster and mount it.
    ///
    /// If the cluster already exists, start only the processes that are not running.
    #[command(after_help = examples(&[
        (
            "Start three metadata servers and three chunk servers",
            "cairnctl dev up --data /tmp/cairn --mount /mnt/cairn",
        ),
        (
            "Start the smallest possible cluster",
            "cairnctl dev up --data /tmp/small --mount /mnt/small --meta 1 --chunk 1",
        ),
        ("Also start an S3 gateway", "cairnctl dev up --data /tmp/cairn --mount /mnt/cairn --s3"),
    ]))]
    Up {
        #[command(flatten)]
        data: DataDirectory,
        /// The mount point, which is created if necessary. The command also mounts all mount points from its earlier
        /// runs again [default: only those from earlier runs]
        #[arg(long, value_name = "DIR")]
        mount: Option<PathBuf>,
        /// Start an S3 gateway, and print its endpoint and an access key. Later runs of the command start the gateway
        /// again.
        #[arg(long)]
        s3: bool,
        /// Let the S3 gateway serve the bucket BUCKET at the host name BUCKET.NAME, such as demo.localhost. Can be
        /// repeated [default: the names from earlier runs]
        #[arg(long, requires = "s3", value_parser = gateway::domain, value_name = "NAME")]
        domain: Vec<String>,
        #[command(flatten)]
        requested: RequestedSettings,
    },
    /// Mount a running local cluster at an additional mount point.
    #[command(after_help = examples(&[
        ("Add a second client", "cairnctl dev mount --data /tmp/cairn --mount /mnt/second"),
    ]))]
    Mount {
        #[command(flatten)]
        data: DataDirectory,
        /// The mount point, which is created if necessary.
        #[arg(long, value_name = "DIR")]
        mount: PathBuf,
    },
    /// Unmount one mount point of a local cluster, and do not mount it again.
    #[command(after_help = examples(&[
        ("Remove the second client", "cairnctl dev unmount --data /tmp/cairn --mount /mnt/second"),
    ]))]
    Unmount {
        #[command(flatten)]
        data: DataDirectory,
        /// The mount point.
        #[arg(long, value_name = "DIR")]
        mount: PathBuf,
    },
    /// Show the leader, servers, mounts and sessions of a local cluster.
    #[command(after_help = examples(&[("Show the state of a local cluster", "cairnctl dev status --data /tmp/cairn")]))]
    Status {
        #[command(flatten)]
        data: DataDirectory,
        /// Print the output as JSON.
        #[arg(long)]
        json: bool,
    },
    /// Unmount a local cluster and stop all its processes.
    ///
    /// The data is kept. The exit code is 1 if a client could not store its last changes.
    #[command(after_help = examples(&[("Stop a local cluster", "cairnctl dev down --data /tmp/cairn")]))]
    Down {
        #[command(flatten)]
        data: DataDirectory,
    },
    /// Replace a metadata server whose data directory was lost.
    ///
    /// The new server gets a new node ID.
    #[command(after_help = examples(&[("Replace the server meta2", "cairnctl dev replace --data /tmp/cairn meta2")]))]
    Replace {
        #[command(flatten)]
        data: DataDirectory,
        /// The name of the server, such as meta1.
        name: String,
    },
}

/// The directory of a local cluster.
#[derive(Args)]
pub(crate) struct DataDirectory {
    /// The directory that contains the local cluster's data, logs, certificates and settings.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
}

/// Runs a `dev` command.
pub(crate) async fn run(command: &DevCommand) -> Result<(), ControlError> {
    match command {
        DevCommand::Up { data, mount, s3, domain, requested } => {
            up::up(&data.data, mount.as_deref(), *s3, domain, *requested).await
        }
        DevCommand::Mount { data, mount } => up::mount(&data.data, mount).await,
        DevCommand::Unmount { data, mount } => down::unmount(&data.data, mount),
        DevCommand::Status { data, json } => status::status(&data.data, *json).await,
        DevCommand::Down { data } => down::down(&data.data),
        DevCommand::Replace { data, name } => replace::replace(&data.data, name).await,
    }
}

/// Returns an admin client for the local cluster in `data`.
pub(crate) fn administrator(data: &std::path::Path) -> Result<AdminClient, ControlError> {
    let layout = Layout::open(data)?;
    let settings = Settings::load(&layout)?;
    servers::admin_client(&layout, &settings)
}

/// Stops a server that was removed from the local cluster in `data`, and ensures that the server is not started again.
/// The server's data directory is kept.
pub(crate) fn forget_server(data: &std::path::Path, name: &str) -> Result<(), ControlError> {
    let (layout, _lock, mut settings) = Settings::lock(data)?;
    settings.chunk.retain(|server| server.name != name);
    settings.metadata.retain(|server| server.name != name);
    settings.save(&layout)?;
    process::stop(&layout, &[name.to_owned()], process::STOP_TIMEOUT).map(drop)
}
