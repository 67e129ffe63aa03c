//! Finds the configuration of a cluster's client, and that of its administrator if this machine has one.

use std::path::{Path, PathBuf};

use cairn_net::identity::Identity;
use cairn_proto::ids::ClusterId;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_runtime::config::{self, NodeConfig};
use clap::Args;

use crate::error::{ControlError, FileContext};
use crate::files::locations::only_config;
use crate::system::units::CONFIG_DIRECTORY;

/// The options of all commands that connect as a client. They select the output format, a cluster and a certificate.
#[derive(Args)]
pub(crate) struct ClientOptions {
    /// Print the output as JSON.
    #[arg(long)]
    pub(crate) json: bool,
    /// The configuration file of the client that reads and writes the files [default: the only NAME-mount.toml in
    /// /etc/cairn, or beside the file that --config names]
    #[arg(long, value_name = "FILE", help_heading = "Cluster selection")]
    client_config: Option<PathBuf>,
    /// The administrator's configuration file. Without one, only a manager can create snapshots
    /// [default: the only NAME-admin.toml beside the client's file]
    #[arg(long, value_name = "FILE", help_heading = "Cluster selection")]
    config: Option<PathBuf>,
    /// Use the local cluster that `cairnctl dev up` created in this directory, instead of configuration files
    /// [default: none]
    #[arg(long, value_name = "DIR", help_heading = "Cluster selection", conflicts_with = "config")]
    data: Option<PathBuf>,
}

/// The configurations for one cluster.
pub(crate) struct Configs {
    pub(super) cluster: ClusterId,
    pub(super) client: NodeConfig,
    pub(crate) admin: Option<NodeConfig>,
}

impl ClientOptions {
    /// Returns what a printed command needs at its end to select the same cluster and certificate.
    pub(crate) fn suffix(&self) -> String {
        let options = [("--client-config", &self.client_config), ("--config", &self.config), ("--data", &self.data)];
        options.iter().filter_map(|(flag, path)| Some(format!(" {flag} {}", ShellPath(path.as_deref()?)))).collect()
    }

    pub(crate) fn load(&self) -> Result<Configs, ControlError> {
        let (admin, directory) = match (&self.config, &self.data) {
            (Some(file), _) => (Some(file.clone()), directory_of(file)),
            (None, Some(data)) if !data.join("cluster.toml").try_exists().doing("read", data)? => {
                return Err(ControlError::NoCluster { path: data.clone() });
            }
            (None, Some(data)) => (Some(data.join("config/admin.toml")), data.join("config")),
            (None, None) => (None, CONFIG_DIRECTORY.into()),
        };
        match &self.client_config {
            Some(client) => Configs::load(client, admin.as_deref()),
            None => Configs::load(&client_in(&directory, "--client-config FILE")?, admin.as_deref()),
        }
    }
}

impl Configs {
    /// Loads the configurations that the first part of CLUSTER:DIR names.
    pub(super) fn named(cluster: &Path) -> Result<Self, ControlError> {
        let path = path_of(cluster);
        if path.is_file() {
            return Self::load(&path, None);
        }
        let directory = if is_local_cluster(&path) { path.join("config") } else { path };
        Self::load(&client_in(&directory, "FILE:DIR")?, None)
    }

    fn load(file: &Path, admin_file: Option<&Path>) -> Result<Self, ControlError> {
        let client = config::load(file)?;
        let cluster = cluster_of(&client, Role::Mount, file)?;
        let load_admin = |admin_file: &Path| {
            let admin = config::load(admin_file)?;
            if cluster_of(&admin, Role::Admin, admin_file)? == cluster {
                return Ok(admin);
            }
            let reason = "it belongs to another cluster than the administrator's configuration: specify a client of \
                the same cluster with --client-config FILE";
            Err(ControlError::unusable(file, reason))
        };
        let admin = match admin_file {
            Some(admin_file) => Some(load_admin(admin_file)?),
            None => find(&directory_of(file), Role::Admin, "admin.toml", "").and_then(|file| load_admin(&file)).ok(),
        };
        Ok(Self { cluster, client, admin })
    }
}

/// Returns the file or the directory that the first part of CLUSTER:DIR names.
fn path_of(cluster: &Path) -> PathBuf {
    let has_slash = cluster.as_os_str().as_encoded_bytes().contains(&b'/');
    if has_slash { cluster.to_owned() } else { Path::new(CONFIG_DIRECTORY).join(cluster) }
}

/// Returns whether this machine has the configuration of a cluster with this name or path.
pub(super) fn is_cluster(cluster: &Path) -> bool {
    let path = path_of(cluster);
    match path.is_file() {
        true => path.extension().is_some_and(|extension| extension == "toml"),
        false => is_local_cluster(&path) || client_in(&path, "").is_ok(),
    }
}

fn cluster_of(config: &NodeConfig, role: Role, file: &Path) -> Result<ClusterId, ControlError> {
    let identity = Identity::load(&config.identity)?;
    if identity.peer().role != role {
        let reason = format!("its certificate has another role: specify a file such as NAME-{}.toml", role.as_str());
        return Err(ControlError::unusable(file, reason));
    }
    Ok(identity.peer().cluster)
}

fn client_in(directory: &Path, flag: &str) -> Result<PathBuf, ControlError> {
    let remedy = format!(
        "{flag}. This command needs a client certificate, which `cairnctl join` creates from a token for clients, and \
         `cairnctl dev mount` creates for a local cluster"
    );
    find(directory, Role::Mount, "mount1.toml", &remedy)
}

/// Returns the configuration file for a role. `local_name` is the name of that file in a local cluster.
fn find(directory: &Path, role: Role, local_name: &str, remedy: &str) -> Result<PathBuf, ControlError> {
    let local = directory.join(local_name);
    if local.is_file() { Ok(local) } else { only_config(directory, role, remedy) }
}

fn is_local_cluster(directory: &Path) -> bool {
    directory.join("cluster.toml").exists()
}

fn directory_of(file: &Path) -> PathBuf {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned()
}
