//! The command line of `cairn-csi`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_runtime::address;
use cairn_runtime::cache_arguments::CacheArguments;
use cairn_runtime::held_mount::SUCCESSOR_TIMEOUT;
use cairn_runtime::help_text::examples;
use cairn_runtime::unit::Unit;
use clap::{Args, Parser, Subcommand, ValueEnum};

/// The longest time that a flag can set, in seconds.
const MAX_SECONDS: u64 = 3600;
/// The length of the longest driver name that CSI allows.
const MAX_NAME_BYTES: usize = 63;

/// Provide directories of a Cairn cluster as Kubernetes volumes.
#[derive(Debug, Parser)]
#[command(name = "cairn-csi", version = cairn_runtime::program_version::text())]
#[command(after_help = examples(&[("Show the options of a role", "cairn-csi node --help")]))]
pub struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The roles of the driver, and the commands that support them.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create, expand and delete volumes and snapshots. The certificate must be that of a manager
    #[command(after_help = examples(&[(
        "Serve the sidecars in the same pod",
        "cairn-csi controller --state-dir /var/lib/cairn-csi/controller --token-file /etc/cairn/token --endpoint \
         /csi/csi.sock",
    )]))]
    Controller(ControllerArguments),
    /// Serve the kubelet of a node, and keep the node's mounts alive while the role `mounts` is replaced
    #[command(after_help = examples(&[(
        "Register with the kubelet",
        "cairn-csi node --state-dir /var/lib/cairn-csi/node --token-file /etc/cairn/token --endpoint \
         /var/lib/kubelet/plugins/csi.cairn.dev/csi.sock --registration-dir /var/lib/kubelet/plugins_registry",
    )]))]
    Node(NodeArguments),
    /// Run the mount processes of a node, and take them over from an earlier process of this role
    #[command(after_help = examples(&[(
        "Use the same state directory as the role `node`",
        "cairn-csi mounts --state-dir /var/lib/cairn-csi/node --token-file /etc/cairn/token",
    )]))]
    Mounts(MountsArguments),
    /// Exit with status 0 if the process in this container has taken over all volumes of the node, and no newer
    /// process has done so since
    #[command(after_help = examples(&[("A readiness probe", "cairn-csi ready --state-dir /var/lib/cairn-csi/node")]))]
    Ready {
        /// The state directory of the process
        #[arg(long, value_name = "DIR")]
        state_dir: PathBuf,
        /// The role of the process
        #[arg(long, value_enum, default_value = "mounts")]
        role: HolderRole,
    },
    /// Create the directory for the volumes, unless it exists
    #[command(after_help = examples(&[(
        "Create /volumes without mounting the file system",
        "cairn-csi prepare --config /etc/cairn/mount1.toml --folder /volumes",
    )]))]
    Prepare {
        /// Read a client's configuration from this TOML file
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The directory to create, with any missing parents
        #[arg(long, value_name = "PATH")]
        folder: PathBuf,
    },
}

/// A role that holds the descriptors of mounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HolderRole {
    /// The role `node`
    Node,
    /// The role `mounts`
    Mounts,
}

/// The options of every role.
#[derive(Debug, Args)]
pub struct Common {
    /// Keep the certificate and the sockets in this directory. The roles `node` and `mounts` of a node must share it
    #[arg(long, value_name = "DIR")]
    pub state_dir: PathBuf,
    /// Read a client's configuration from this TOML file. Required unless --token-file is given
    #[arg(long, value_name = "FILE", required_unless_present = "token_file", help_heading = "Identity")]
    pub config: Option<PathBuf>,
    /// Join the cluster with the token in this file, unless the state directory has a certificate of that cluster.
    /// Required unless --config is given
    #[arg(long, value_name = "FILE", conflicts_with = "config", help_heading = "Identity")]
    pub token_file: Option<PathBuf>,
    /// The name of this node in Kubernetes [default: the host name]
    #[arg(long, value_name = "NAME", help_heading = "Identity")]
    pub node_id: Option<String>,
    /// Serve Prometheus metrics and health checks at this address [default: none]
    #[arg(long, value_parser = address::one, value_name = "HOST:PORT")]
    pub metrics: Option<SocketAddr>,
}

impl Common {
    pub(crate) fn node_name(&self) -> String {
        self.node_id.clone().unwrap_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned())
    }
}

/// The options of the roles that serve CSI.
#[derive(Debug, Args)]
pub struct Service {
    /// Serve CSI at this Unix socket. The path may begin with `unix://`
    #[arg(long, value_name = "PATH", value_parser = socket_path, help_heading = "CSI")]
    pub endpoint: PathBuf,
    /// The name by which StorageClasses and PersistentVolumes refer to the driver
    #[arg(long, value_name = "NAME", default_value = "csi.cairn.dev", value_parser = driver_name, help_heading = "CSI")]
    pub driver_name: String,
}

/// The options of the roles that hold the descriptors of mounts.
#[derive(Debug, Args)]
pub struct Holding {
    /// Abort a mount that has had no process for this many seconds. A role that is told to stop waits equally long for
    /// another process to hold the mounts
    #[arg(long, value_name = "SECONDS", default_value_t = SUCCESSOR_TIMEOUT.as_secs())]
    #[arg(value_parser = Unit::Seconds.parser::<u64>(1..=MAX_SECONDS))]
    pub successor_timeout: u64,
}

/// `cairn-csi controller`
#[derive(Debug, Args)]
pub struct ControllerArguments {
    /// The options of every role.
    #[command(flatten)]
    pub common: Common,
    /// The options for CSI.
    #[command(flatten)]
    pub service: Service,
}

/// `cairn-csi node`
#[derive(Debug, Args)]
pub struct NodeArguments {
    /// The options of every role.
    #[command(flatten)]
    pub common: Common,
    /// The options for CSI.
    #[command(flatten)]
    pub service: Service,
    /// The options for the descriptors.
    #[command(flatten)]
    pub holding: Holding,
    /// Register with the kubelet that watches this directory [default: do not register]
    #[arg(long, value_name = "DIR", help_heading = "CSI")]
    pub registration_dir: Option<PathBuf>,
    /// The path at which the kubelet sees the socket of --endpoint [default: the same path]
    #[arg(long, value_name = "PATH", value_parser = socket_path, help_heading = "CSI")]
    pub kubelet_endpoint: Option<PathBuf>,
}

/// `cairn-csi mounts`
#[derive(Debug, Args)]
pub struct MountsArguments {
    /// The options of every role.
    #[command(flatten)]
    pub common: Common,
    /// The options for the descriptors.
    #[command(flatten)]
    pub holding: Holding,
    /// When told to stop, wait this many seconds for a newer process of this role. Then pause the mounts and exit, so
    /// that Kubernetes starts that process
    #[arg(long, value_name = "SECONDS", default_value_t = 3)]
    #[arg(value_parser = Unit::Seconds.parser::<u64>(0..=MAX_SECONDS))]
    pub linger: u64,
    /// The options for the disk cache, which all volumes of the node share.
    #[command(flatten)]
    pub cache: CacheArguments,
}

fn socket_path(text: &str) -> Result<PathBuf, !> {
    Ok(text.strip_prefix("unix://").unwrap_or(text).into())
}

fn driver_name(text: &str) -> Result<String, String> {
    let is_letter = |character: char| character.is_ascii_alphanumeric();
    let has_valid_ends = text.starts_with(is_letter) && text.ends_with(is_letter);
    if has_valid_ends && text.len() <= MAX_NAME_BYTES && text.chars().all(|c| is_letter(c) || c == '-' || c == '.') {
        return Ok(text.to_owned());
    }
    Err(format!("use up to {MAX_NAME_BYTES} letters, digits, `-` and `.`, with a letter or a digit at each end"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_accepted_up_to_its_bounds() {
        let is_accepted = |flag: &str, seconds: u64| {
            let line = format!("cairn-csi mounts --state-dir s --config c {flag} {seconds}");
            Arguments::try_parse_from(line.split(' ')).is_ok()
        };
        let bounds = [0, 1, MAX_SECONDS, MAX_SECONDS + 1];
        assert_eq!(bounds.map(|seconds| is_accepted("--successor-timeout", seconds)), [false, true, true, false]);
        assert_eq!(bounds.map(|seconds| is_accepted("--linger", seconds)), [true, true, true, false]);
        assert_eq!([1, 63, 64].map(|length| driver_name(&"a".repeat(length)).is_ok()), [true, true, false]);
        assert!(["", "a.", "-a", "a/b"].into_iter().all(|name| driver_name(name).is_err()));
        assert_eq!(socket_path("unix:///csi/csi.sock"), Ok("/csi/csi.sock".into()));
    }
}
