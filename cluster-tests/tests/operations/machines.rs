//! Machines that form a cluster with `cairnctl cluster create` and `cairnctl join`. Each machine is a loopback address and a
//! directory. Without systemd, the programs are started as `cairnctl` says.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use cairn_cluster_tests::harness::{Running, mounts_under, program, run, wait_for, wait_until};
use cairn_net::identity::{ClusterAuthority, Validity};
use cairn_proto::protocol::Role;
use rustix::mount::{UnmountFlags, unmount};
use serde_json::Value;

/// The longest time for a step.
pub(crate) const BOUND: Duration = Duration::from_secs(60);

/// The arguments of `cairnctl` for the health check that [`is_healthy`] reads.
pub(crate) const CHECK: [&str; 3] = ["status", "--check", "--json"];

/// What runs, and where everything is.
pub(crate) struct Machines {
    folder: tempfile::TempDir,
    network: [u8; 2],
    running: Vec<Running>,
    mounts: Vec<PathBuf>,
}

impl Machines {
    pub(crate) fn new() -> Self {
        let folder = tempfile::Builder::new().prefix("cairn-joining-").tempdir().expect("temporary folder");
        // A network of its own on the loopback: other tests run beside this one.
        let network = [rand::random_range(20..250), rand::random()];
        Self { folder, network, running: Vec::new(), mounts: Vec::new() }
    }

    /// Creates a cluster on machine 1, and waits until it can issue tokens.
    pub(crate) fn with_cluster(replicas: u8) -> Self {
        let mut machines = Self::new();
        let create = ["cluster", "create", "--replicas", &replicas.to_string()];
        let said = run(&mut machines.command(1, &create));
        machines.start(&said);
        wait_until("a leader", BOUND, || machines.administrator(&["token", "list"]).status.success());
        machines
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The configuration of a program on a machine, such as the `admin` of machine 2.
    pub(crate) fn config(&self, machine: u8, program: &str) -> PathBuf {
        self.path(&format!("m{machine}/etc/m{machine}-{program}.toml"))
    }

    /// Returns the cluster's CA.
    pub(crate) fn authority(&self) -> ClusterAuthority {
        let certificate = self.path("m1/etc/authority/ca.pem");
        ClusterAuthority::load(&certificate, &certificate.with_extension("key")).expect("the CA")
    }

    /// Gives a program a certificate that has lived for more than half of its time.
    pub(crate) fn shorten(&self, role: Role, name: &str, config: &Path) {
        let short = self.authority().issue_for(role, name, Validity { from_s: -9 * 86_400, until_s: 86_400 });
        let [certificate, key] = ["pem", "key"].map(|extension| config.with_extension(extension));
        short.expect("a certificate").write(&certificate, &key).expect("write");
    }

    /// `cairnctl` on a machine, with the arguments that make it one of its own.
    pub(crate) fn command(&self, machine: u8, arguments: &[&str]) -> Command {
        let mut command = Command::new(program("cairnctl"));
        let address = Ipv4Addr::new(127, self.network[0], self.network[1], machine).to_string();
        command.args(arguments).args(["--no-start", "--name", &format!("m{machine}"), "--address", &address]);
        command.arg("--config-dir").arg(self.path(&format!("m{machine}/etc")));
        command.arg("--data-dir").arg(self.path(&format!("m{machine}/var")));
        command
    }

    /// Starts the stopped metadata server of machine 1, and waits until the cluster has a leader.
    pub(crate) fn start_first_metadata_server(&mut self) {
        self.start(&format!("cairn-meta --config {}", self.path("m1/etc/m1-meta.toml").display()));
        wait_until("a leader", BOUND, || self.administrator(&["status"]).status.success());
    }

    /// Starts the programs that the output of `cairnctl` names. It does not wait until they serve requests.
    pub(crate) fn start(&mut self, said: &str) {
        let programs = said.lines().filter_map(|line| line.trim().split_once(" --config "));
        for (name, config) in programs.filter(|(name, _)| name.starts_with("cairn-")) {
            let log = File::create(Path::new(config).with_extension("log")).expect("log");
            // As under `cairnctl dev`, a server has its own session, and with it its own share of the processors.
            let mut command = Command::new("setsid");
            self.running.push(Running::start(command.arg(program(name)).args(["--config", config]).stderr(log)));
        }
    }

    /// Runs `cairnctl join` on a machine, and starts nothing.
    pub(crate) fn try_join(&self, machine: u8, arguments: &[&str]) -> Output {
        self.command(machine, &[&["join"], arguments].concat()).output().expect("cairnctl starts")
    }

    /// Joins with a token. A metadata server is waited for, so the programs start while the command runs.
    pub(crate) fn join(&mut self, machine: u8, token: &str) {
        let said = self.path(&format!("m{machine}.txt"));
        let output = File::create(&said).expect("output");
        let mut joining = self.command(machine, &["join", token]).stdout(output).spawn().expect("cairnctl starts");
        let has_said = || {
            let said = fs::read_to_string(&said).expect("output");
            said.contains("cairn-chunk --config").then_some(said)
        };
        let said = wait_for("how to start the servers", BOUND, has_said);
        self.start(&said);
        let ended = wait_for("the end of joining", BOUND, || joining.try_wait().expect("it is ours"));
        assert!(ended.success(), "machine {machine}: {ended}");
    }

    pub(crate) fn administrator(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(program("cairnctl"));
        command.args(arguments).arg("--config").arg(self.config(1, "admin")).output().expect("cairnctl starts")
    }

    /// Runs an administrator's command that must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn administer(&self, arguments: &[&str]) -> String {
        succeeded(&self.administrator(arguments))
    }

    /// Runs an administrator's command with `--json`. The result is null if it has printed none.
    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_slice(&self.administrator(&[arguments, &["--json"]].concat()).stdout).unwrap_or_default()
    }

    /// Waits until the cluster is healthy. See [`is_healthy`].
    pub(crate) fn wait_healthy(&self) {
        wait_until("a healthy cluster", BOUND, || is_healthy(&self.administrator(&CHECK)));
    }

    pub(crate) fn token(&self, arguments: &[&str]) -> String {
        self.administer(&[&["token", "create"], arguments].concat()).trim().to_owned()
    }

    /// Stops the chunk server of this configuration, and starts it again.
    pub(crate) fn restart(&mut self, config: &Path) {
        self.stop(config);
        self.start(&format!("cairn-chunk --config {}", config.display()));
    }

    pub(crate) fn stop(&mut self, config: &Path) {
        let is_it = |child: &Running| {
            let line = fs::read(format!("/proc/{}/cmdline", child.id())).unwrap_or_default();
            String::from_utf8_lossy(&line).contains(config.to_str().expect("UTF-8"))
        };
        self.running.retain(|child| !is_it(child));
    }

    /// Stops all programs, and writes the addresses of another network into the configurations of `count` machines.
    pub(crate) fn move_to_another_network(&mut self, count: u8) {
        self.stop_all();
        let prefix = |network: [u8; 2]| format!("127.{}.{}.", network[0], network[1]);
        let old = prefix(self.network);
        self.network[1] ^= 1;
        let directories = (1..=count).map(|machine| self.path(&format!("m{machine}/etc")));
        let files = directories.flat_map(|directory| fs::read_dir(directory).expect("list"));
        for path in files.map(|entry| entry.expect("entry").path()) {
            if path.extension().is_some_and(|extension| extension == "toml") {
                let text = fs::read_to_string(&path).expect("read");
                fs::write(&path, text.replace(&old, &prefix(self.network))).expect("write");
            }
        }
    }

    fn stop_all(&mut self) {
        for mount in self.mounts.drain(..) {
            let _ = unmount(&mount, UnmountFlags::DETACH);
        }
        self.running.clear();
    }

    /// Joins as a client, and mounts.
    pub(crate) fn mount(&mut self, machine: u8, token: &str) -> PathBuf {
        run(&mut self.command(machine, &["join", token]));
        fs::create_dir(self.path(&format!("m{machine}/mount"))).expect("mkdir");
        self.mount_again(machine)
    }

    /// Mounts on a machine that has joined as a client.
    pub(crate) fn mount_again(&mut self, machine: u8) -> PathBuf {
        let point = self.path(&format!("m{machine}/mount"));
        let config = self.config(machine, "mount");
        let log = File::create(config.with_extension("log")).expect("log");
        let mut command = Command::new(program("cairn-mount"));
        self.running.push(Running::start(command.arg("--config").arg(config).arg(&point).stderr(log)));
        self.mounts.push(point.clone());
        wait_until("the mount", BOUND, || !mounts_under(&point).is_empty());
        point
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        self.stop_all();
    }
}

/// Returns whether a health check has found no problem. A nearly full disk does not count, because the servers of a test
/// share the disk of the host.
pub(crate) fn is_healthy(check: &Output) -> bool {
    let health: Value = serde_json::from_slice(&check.stdout).unwrap_or_default();
    let is_harmless = |found: &Value| found["id"] == "disks-nearly-full" || found["severity"] == "notice";
    health["findings"].as_array().is_some_and(|findings| findings.iter().all(is_harmless))
}

/// Returns the standard output of a command that must have succeeded.
#[track_caller]
pub(crate) fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the standard error of a command that must have failed.
#[track_caller]
pub(crate) fn failed(output: &Output) -> String {
    assert!(!output.status.success(), "it succeeded: {}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}
