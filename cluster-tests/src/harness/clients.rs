//! Further clients of a local cluster, which a test starts with its own flags, certificates or machines.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use cairn_net::identity::ClusterAuthority;
use cairn_proto::protocol::Role;
use cairn_runtime::config::NodeConfig;

use super::cluster::DevCluster;
use super::far_machine::FarMachine;
use super::files::write_config;
use super::own_mount::OwnMount;
use super::programs::{program, spawn};

/// The flags with which a client can use the configuration of `mount1`, whose address for metrics is taken.
const ANY_PORT: [&str; 2] = ["--metrics", "127.0.0.1:0"];

impl DevCluster {
    /// Returns the cluster's CA.
    pub fn authority(&self) -> ClusterAuthority {
        let pki = self.data().join("pki");
        ClusterAuthority::load(&pki.join("ca.pem"), &pki.join("ca.key")).expect("the CA")
    }

    /// Returns the configuration of a client that has a new certificate and no metrics.
    pub fn new_client(&self, name: &str) -> NodeConfig {
        let directory = self.outside().join(format!("{name}-pki"));
        let identity = self.authority().issue_into(&directory, Role::Mount, name).expect("a certificate");
        NodeConfig { name: name.to_owned(), identity, metrics: None, ..self.settings("mount1") }
    }

    /// Writes such a configuration to a file, and returns its path.
    pub fn issue(&self, name: &str) -> PathBuf {
        let path = self.outside().join(format!("{name}.toml"));
        write_config(&path, &self.new_client(name));
        path
    }
}

impl OwnMount {
    /// Mounts a cluster on this machine with the certificate of `mount1` and these flags.
    pub fn with_flags(cluster: &DevCluster, name: &str, flags: &[&str]) -> Self {
        Self::nearby(cluster, name, &cluster.config("mount1"), &[&ANY_PORT, flags].concat())
    }

    /// Does the same through a program such as `unshare`, after which the mount point is named.
    pub fn under(cluster: &DevCluster, wrapper: &[&str], flags: &[&str]) -> Self {
        Self::wrapped(cluster, wrapper[0], wrapper, flags)
    }

    /// Does the same in a new PID namespace, where requests have no thread IDs.
    pub fn in_pid_namespace(cluster: &DevCluster, name: &str) -> Self {
        Self::wrapped(cluster, name, &["unshare", "--pid", "--fork", "--kill-child"], &[])
    }

    fn wrapped(cluster: &DevCluster, name: &str, wrapper: &[&str], flags: &[&str]) -> Self {
        let point = cluster.outside().join(name);
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).arg(program("cairn-mount")).args(ANY_PORT).args(flags);
        command.arg("--config").arg(cluster.config("mount1")).arg(&point);
        let log = point.with_extension("log");
        Self::start(point, log, command, |mut command| command.spawn().expect("the wrapper starts"))
    }

    /// Does the same on another machine.
    pub fn of_cluster(cluster: &DevCluster, machine: &FarMachine, name: &str, flags: &[&str]) -> Self {
        let flags = [&ANY_PORT, flags].concat();
        Self::client(cluster, name, &cluster.config("mount1"), &flags, |command| machine.start(command))
    }

    /// Mounts a cluster on this machine with any configuration.
    pub fn nearby(cluster: &DevCluster, name: &str, config: &Path, flags: &[&str]) -> Self {
        Self::client(cluster, name, config, flags, spawn)
    }

    /// Mounts a cluster with a new certificate, for which `cairnctl grant add` gets these flags.
    pub fn with_grant(cluster: &DevCluster, name: &str, grant: &[&str]) -> Self {
        let config = cluster.issue(name);
        cluster.administer(&[&["grant", "add", "--unused", name], grant].concat());
        Self::nearby(cluster, name, &config, &[])
    }

    /// Starts a mount whose calls fail with ETIMEDOUT after `timeout` (whole seconds) without progress.
    pub fn with_call_timeout(cluster: &DevCluster, name: &str, timeout: Duration) -> Self {
        Self::with_flags(cluster, name, &["--call-timeout-s", &timeout.as_secs().to_string()])
    }

    fn client(
        cluster: &DevCluster,
        name: &str,
        config: &Path,
        flags: &[&str],
        spawn: impl FnOnce(Command) -> Child,
    ) -> Self {
        let (point, log) = (cluster.outside().join(name), cluster.outside().join(format!("{name}.log")));
        let mut command = Command::new(program("cairn-mount"));
        command.args(flags).arg("--config").arg(config).arg(&point);
        Self::start(point, log, command, spawn)
    }
}
