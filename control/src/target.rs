//! Selects the cluster on which a command operates.

use std::fmt;
use std::path::{Path, PathBuf};

use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_runtime::config;
use clap::Args;

use crate::admin::AdminClient;
use crate::admin::connect::connect;
use crate::dev;
use crate::error::ControlError;
use crate::files::locations::{observer_config, only_config};
use crate::system::units::CONFIG_DIRECTORY;

/// How to select a cluster if this machine has no configuration, or several.
const ALTERNATIVES: &str = "--config FILE, or the directory of a local cluster with --data DIR";

/// The options that select a cluster.
#[derive(Args)]
#[group(multiple = false)]
pub(crate) struct Target {
    /// The administrator's configuration file, which specifies the metadata servers and the certificate to use
    /// [default: the only NAME-admin.toml in /etc/cairn]
    #[arg(long, value_name = "FILE", help_heading = "Cluster selection")]
    config: Option<PathBuf>,
    /// Use the local cluster that `cairnctl dev up` created in this directory, instead of a configuration file
    /// [default: none]
    #[arg(long, value_name = "DIR", help_heading = "Cluster selection")]
    data: Option<PathBuf>,
}

/// The options of a command that only lists something.
#[derive(Args)]
pub(crate) struct Listing {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Print the output as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Formats the option that selected the cluster as the user gave it, quoted for a shell.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.config, &self.data) {
            (Some(file), _) => write!(f, "--config {}", ShellPath(file)),
            (None, Some(data)) => write!(f, "--data {}", ShellPath(data)),
            (None, None) => Ok(()),
        }
    }
}

impl Target {
    pub(crate) fn client(&self) -> Result<AdminClient, ControlError> {
        match (&self.config, &self.data) {
            (Some(file), _) => configured(file),
            (None, Some(data)) => dev::administrator(data),
            (None, None) => configured(&own_administrator()?),
        }
    }

    /// Returns whether the user has selected a cluster.
    pub(crate) fn is_named(&self) -> bool {
        self.config.is_some() || self.data.is_some()
    }

    /// Returns a client for a command that only reads the cluster's status. A metadata server may do that too, so its
    /// certificate is used on a machine that has no administrator's.
    pub(crate) fn observer(&self) -> Result<AdminClient, ControlError> {
        match (&self.config, &self.data) {
            (None, None) => configured(&observer_config(Path::new(CONFIG_DIRECTORY), ALTERNATIVES)?),
            _ => self.client(),
        }
    }

    /// Stops a removed server and ensures that it is not started again, if the target is a local cluster.
    pub(crate) fn forget_server(&self, name: &str) -> Result<(), ControlError> {
        self.data.as_deref().map_or(Ok(()), |data| dev::forget_server(data, name))
    }
}

/// Returns the path of the administrator's configuration file on this machine.
pub(crate) fn own_administrator() -> Result<PathBuf, ControlError> {
    only_config(Path::new(CONFIG_DIRECTORY), Role::Admin, ALTERNATIVES)
}

/// Returns an admin client that uses the given configuration file.
pub(crate) fn configured(file: &Path) -> Result<AdminClient, ControlError> {
    let config = config::load(file)?;
    connect(&config.identity, config.metadata)
}
