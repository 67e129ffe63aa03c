//! A local cluster of real processes, from `dev up` to the proof that nothing of it is left.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write;
use std::mem::ManuallyDrop;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use cairn_runtime::config::{self, NodeConfig};
use rustix::mount::{UnmountFlags, unmount};

use super::files::{read_log, show_log};
use super::own_mount::OwnMount;
use super::power_loss_host::PowerLossHost;
use super::process::{Stopped, belongs_to_another_test, is_alive, kill, mounts_under, read_pid, wait_dead};
use super::programs::{program, spawn};
use super::shared::Share;
use super::small_disks::SmallDisks;
use super::status::Status;
use super::wait::{wait_for, wait_until};

/// Longest time that `dev up` may take: six servers, an election, a mount, on a busy machine.
const UP: Duration = Duration::from_secs(90);
/// Longest time until a cluster is whole again after a restart.
const HEALTHY: Duration = Duration::from_secs(90);

/// How many of what.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Metadata servers.
    pub meta: usize,
    /// Chunk servers.
    pub chunk: usize,
    /// Replicas of each block.
    pub replicas: usize,
    /// Put the power-loss layer under the data folders of all servers.
    pub power_loss: bool,
    /// Give each chunk server a file system of so many MiB of its own.
    pub disk_mib: Option<u32>,
    /// Where servers listen, if mounts of other machines are to reach them.
    pub address: Option<Ipv4Addr>,
    /// The value of `CAIRN_TEST_TIMEOUTS` for every start of a metadata server. By default, the lease timeout is just
    /// longer than an exclusive lease, so that tests wait little for a silent client.
    pub timeouts: Option<&'static str>,
    /// Whether the partition table has its real size below the release tier too.
    pub full_table: bool,
    /// Whether the cluster starts with its trash. Many tests count the space that removals free, so it is off by default.
    pub trash: bool,
}

impl Shape {
    /// Three of everything.
    pub const STANDARD: Self = Self::of(3);

    /// As many metadata servers, chunk servers and replicas.
    pub const fn of(servers: usize) -> Self {
        Self {
            meta: servers,
            chunk: servers,
            replicas: servers,
            power_loss: false,
            disk_mib: None,
            address: None,
            timeouts: Some("lease_ms=10500"),
            full_table: false,
            trash: false,
        }
    }

    /// One server of each kind below the release tier, and three in it, for a test that passes with any number. A test
    /// that only kills leaders uses `Shape { meta: 3, ..Shape::by_scale() }`.
    pub fn by_scale() -> Self {
        if cairn_testing::scale() < cairn_testing::FULL { Self::of(1) } else { Self::STANDARD }
    }

    /// Uses disks of this many MiB. A long run writes many times that amount, so it succeeds only if space is
    /// reclaimed.
    pub const fn on_small_disks(self, mib: u32) -> Self {
        Self { disk_mib: Some(mib), ..self }
    }

    /// The same with all partitions, for a test whose result depends on the size of the table.
    pub const fn with_full_table(self) -> Self {
        Self { full_table: true, ..self }
    }

    /// The same with other timeouts on the metadata servers, such as `session_ms=4000,exclusive_lease_ms=3000`.
    pub const fn with_timeouts(self, timeouts: &'static str) -> Self {
        Self { timeouts: Some(timeouts), ..self }
    }
}

/// A local cluster. Ended, and its files removed, when dropped.
pub struct DevCluster {
    folder: Option<tempfile::TempDir>,
    data: PathBuf,
    shape: Shape,
    mounts: RefCell<Vec<PathBuf>>,
    power_loss: Option<PowerLossHost>,
    small_disks: Option<SmallDisks>,
    /// The clients of a cluster that uses the shared servers.
    clients: RefCell<Vec<OwnMount>>,
    share: Option<Share>,
}

/// A server that is started by one word to a process that waits for it.
pub struct PreparedStart {
    shell: Child,
    pid_file: PathBuf,
}

impl PreparedStart {
    /// Starts the server.
    pub fn go(mut self) {
        fs::write(&self.pid_file, format!("{}\n", self.shell.id())).expect("pid file");
        self.shell.stdin.take().expect("piped").write_all(b"go\n").expect("sh reads");
    }
}

impl DevCluster {
    /// Starts a cluster of the standard shape with one mount.
    pub fn start() -> Self {
        Self::with_shape(Shape::STANDARD)
    }

    /// Starts a cluster with one mount.
    pub fn with_shape(shape: Shape) -> Self {
        Self::on_data(shape, |_, _| ())
    }

    /// Starts a cluster on what `fill` puts into its folder; it is told the first mount point, too.
    pub fn on_data(shape: Shape, fill: impl FnOnce(&Path, &Path)) -> Self {
        let mut cluster = Self::in_new_folder(shape);
        if shape.power_loss {
            let names = cluster.servers();
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            cluster.power_loss = Some(PowerLossHost::start(&cluster.data, &cluster.beside("backing"), &names));
        }
        if let Some(mib) = shape.disk_mib {
            cluster.small_disks = Some(SmallDisks::mount(&cluster.data, &cluster.chunk_servers(), mib));
        }
        fill(&cluster.data, &cluster.mount(1));
        cluster.up_and_settle();
        cluster
    }

    /// Mounts a new directory of the servers that tests share, whose shape is [`Shape::by_scale`]. The test has its
    /// own clients, with their logs and metrics, but everything that concerns a server fails. It must not depend on the
    /// state of the whole cluster either, such as its free space.
    pub fn shared() -> Self {
        if std::env::var_os("CAIRN_KEEP").is_some() {
            return Self::with_shape(Shape::by_scale());
        }
        let mut cluster = Self::in_new_folder(Shape::of(0));
        cluster.mounts.get_mut().clear();
        cluster.share = Some(Share::new(cluster.data.parent().expect("made inside of a folder")));
        // `dev up` takes a lock and starts only what does not run, so every test can call it.
        cluster.shared_servers().expect("they were just set").up_and_settle();
        ["config", "log"].into_iter().for_each(|name| fs::create_dir(cluster.data.join(name)).expect("mkdir"));
        cluster.add_mount();
        cluster
    }

    /// Returns the cluster of the shared servers, which this test must not end.
    fn shared_servers(&self) -> Option<ManuallyDrop<Self>> {
        Some(ManuallyDrop::new(Self::at(&self.share.as_ref()?.servers, Shape::by_scale())))
    }

    fn in_new_folder(shape: Shape) -> Self {
        let folder = tempfile::Builder::new().prefix("cairn-cluster-").tempdir().expect("temporary folder");
        let mut cluster = Self::at(&folder.path().canonicalize().expect("temporary folder"), shape);
        cluster.folder = Some(folder);
        fs::create_dir(&cluster.data).expect("data folder");
        cluster
    }

    fn at(path: &Path, shape: Shape) -> Self {
        let (data, mounts, clients) = (path.join("data"), RefCell::new(vec![path.join("mount1")]), RefCell::default());
        Self { folder: None, data, shape, mounts, power_loss: None, small_disks: None, clients, share: None }
    }

    /// The leader does not wait for all chunk servers before it creates the first partition table. Any server that
    /// registers later starts partition moves, which would add replicas that a test does not expect.
    fn up_and_settle(&self) {
        self.up();
        if self.shape.chunk == 1 {
            return;
        }
        // The moves begin some time after the last server is up. One report cannot show both conditions, because its
        // parts come from separate requests.
        let wait = |what, is_met: fn(&Status) -> bool| {
            wait_until(what, HEALTHY, || self.try_status().is_some_and(|it| is_met(&it)))
        };
        wait("partitions for every chunk server", Status::uses_all_chunk_servers);
        wait("the end of the initial partition moves", |status| status.moving_partitions == Some(0));
    }

    /// The cluster's folder.
    pub fn data(&self) -> &Path {
        &self.data
    }

    fn beside(&self, name: &str) -> PathBuf {
        self.data.with_file_name(name)
    }

    /// A folder beside it, for the test's own files.
    pub fn outside(&self) -> PathBuf {
        let path = self.beside("outside");
        fs::create_dir_all(&path).expect("folder");
        path
    }

    /// The mount point with this number, from 1.
    pub fn mount(&self, number: usize) -> PathBuf {
        self.mounts.borrow()[number - 1].clone()
    }

    /// The power-loss layer, if the shape has one.
    pub fn power_loss(&self) -> &PowerLossHost {
        self.power_loss.as_ref().expect("the cluster was started with the power-loss layer")
    }

    /// Names of all servers: meta1…, chunk1….
    pub fn servers(&self) -> Vec<String> {
        [self.metadata_servers(), self.chunk_servers()].concat()
    }

    /// Names of the metadata servers.
    pub fn metadata_servers(&self) -> Vec<String> {
        (1..=self.shape.meta).map(|number| format!("meta{number}")).collect()
    }

    /// Names of the metadata servers other than this one.
    pub fn metadata_servers_except(&self, excepted: &str) -> Vec<String> {
        self.metadata_servers().into_iter().filter(|name| name != excepted).collect()
    }

    /// Names of the chunk servers.
    pub fn chunk_servers(&self) -> Vec<String> {
        (1..=self.shape.chunk).map(|number| format!("chunk{number}")).collect()
    }

    /// Names of everything that runs: the servers and the mounts.
    pub fn everything(&self) -> Vec<String> {
        let mounts = (1..=self.mounts.borrow().len()).map(|number| format!("mount{number}"));
        self.servers().into_iter().chain(mounts).collect()
    }

    /// `cairnctl dev up`: starts whatever does not run, mounts included.
    pub fn up(&self) {
        let shape = self.shape;
        let mut more =
            vec!["--replicas".into(), shape.replicas.to_string(), "--mount".into(), path_text(&self.mount(1))];
        more.extend(shape.address.iter().flat_map(|address| ["--address".to_owned(), address.to_string()]));
        let output =
            self.cairnctl(UP, &["up", "--meta", &shape.meta.to_string(), "--chunk", &shape.chunk.to_string()], &more);
        self.expect_success("dev up", &output);
    }

    /// `cairnctl dev down`.
    pub fn down(&self) {
        let output = self.cairnctl(UP, &["down"], &[]);
        self.expect_success("dev down", &output);
        for name in self.everything() {
            assert_eq!(self.pid(&name), None, "{name} still runs after dev down");
        }
    }

    /// `cairnctl dev mount`: one more mount; answers its path.
    pub fn add_mount(&self) -> PathBuf {
        self.add_mount_with(&[])
    }

    /// The same with what an older release of Linux can do, like `6.1`.
    pub fn add_mount_as_linux(&self, release: &str) -> PathBuf {
        self.add_mount_with(&[("CAIRN_MOUNT_AS_LINUX", release)])
    }

    fn add_mount_with(&self, environment: &[(&str, &str)]) -> PathBuf {
        let name = format!("mount{}", self.mounts.borrow().len() + 1);
        let (path, environment) = (self.beside(&name), environment.iter().copied());
        if let Some(share) = &self.share {
            let mut command = share.client(&self.config(&name), &path);
            command.envs(environment);
            self.clients.borrow_mut().push(OwnMount::start(path.clone(), self.log_path(&name), command, spawn));
        } else {
            let output = self.dev_command(UP, &["mount", "--mount"], &[path_text(&path)]).envs(environment).output();
            self.expect_success("dev mount", &output.expect("timeout(1) starts"));
        }
        self.mounts.borrow_mut().push(path.clone());
        path
    }

    /// Any `cairnctl dev` command of this cluster, with a bound.
    pub fn cairnctl(&self, bound: Duration, arguments: &[&str], more: &[String]) -> Output {
        self.dev_command(bound, arguments, more).output().expect("timeout(1) starts")
    }

    fn dev_command(&self, bound: Duration, arguments: &[&str], more: &[String]) -> Command {
        let mut command = Command::new("timeout");
        command
            .arg("--kill-after=5")
            .arg(bound.as_secs().to_string())
            .arg(program("cairnctl"))
            .arg("dev")
            .arg(arguments[0])
            .arg("--data")
            .arg(&self.data)
            .args(&arguments[1..])
            .args(more)
            .envs(self.server_environment());
        if !self.shape.full_table && cairn_testing::scale() < cairn_testing::FULL {
            command.env("CAIRN_TEST_PARTITIONS", "2048");
        }
        if !self.shape.trash {
            command.env("CAIRN_TEST_NO_TRASH", "1");
        }
        command
    }

    /// The environment variables that every server of this cluster is started with.
    pub fn server_environment(&self) -> Option<(&'static str, &'static str)> {
        self.shape.timeouts.map(|timeouts| ("CAIRN_TEST_TIMEOUTS", timeouts))
    }

    /// `cairnctl dev status --json`; None if it does not answer properly just now.
    pub fn try_status(&self) -> Option<Status> {
        let output = self.cairnctl(Duration::from_secs(20), &["status", "--json"], &[]);
        serde_json::from_slice(&output.stdout).ok()
    }

    /// Returns the first output of `cairnctl dev status --json` that contains the leader's report.
    pub fn status(&self) -> Status {
        wait_for("the leader's status", Duration::from_secs(40), || self.try_status().filter(|it| it.leader.is_some()))
    }

    /// Name of the leader, waited for.
    pub fn leader(&self) -> String {
        wait_for("a leader", Duration::from_secs(30), || self.try_status().and_then(|status| status.leader))
    }

    /// Name of a metadata server that does not lead.
    pub fn follower(&self) -> String {
        self.metadata_servers_except(&self.leader()).into_iter().next().expect("more than one")
    }

    /// Waits until everything is up and every block has all its replicas.
    pub fn wait_healthy(&self) {
        let start = Instant::now();
        loop {
            let status = self.try_status();
            if status.as_ref().is_some_and(Status::is_healthy) {
                return;
            }
            if start.elapsed() > HEALTHY {
                self.show_logs();
                panic!("not healthy after {HEALTHY:?}: {status:?}");
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// Process of a server or mount, if it runs.
    pub fn pid(&self, name: &str) -> Option<i32> {
        read_pid(&self.data.join("run").join(format!("{name}.pid")), &self.data)
    }

    /// Suspends a server or a client until the result is dropped.
    pub fn freeze(&self, name: &str) -> Stopped {
        Stopped::new(self.pid(name).unwrap_or_else(|| panic!("{name} does not run")))
    }

    /// kill -9; returns when the process is gone.
    pub fn kill9(&self, name: &str) {
        let pid = self.pid(name).unwrap_or_else(|| panic!("{name} does not run"));
        kill(pid);
        wait_dead(pid);
    }

    /// kill -9 of everything, as near to one instant as can be, in the order given.
    pub fn kill9_all(&self, names: &[String]) {
        let pids: Vec<i32> = names.iter().filter_map(|name| self.pid(name)).collect();
        pids.iter().for_each(|pid| kill(*pid));
        pids.iter().for_each(|pid| wait_dead(*pid));
    }

    /// Gets the start of one server ready, and only of that one (`dev up` starts all): nothing more
    /// is forked for it later, when that might have to wait for a mount.
    pub fn prepare_start(&self, name: &str) -> PreparedStart {
        let program = program(if name.starts_with("meta") { "cairn-meta" } else { "cairn-chunk" });
        let log = File::options().append(true).open(self.log_path(name)).expect("log");
        let shell = Command::new("sh")
            .args(["-c", "read go && exec \"$0\" --config \"$1\" </dev/null"])
            .arg(program)
            .arg(self.config(name))
            .envs(self.server_environment())
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("log"))
            .stderr(log)
            .process_group(0)
            .spawn()
            .expect("sh starts");
        PreparedStart { shell, pid_file: self.data.join("run").join(format!("{name}.pid")) }
    }

    /// The configuration file of a server, of a mount, or of the administrator (`admin`).
    pub fn config(&self, name: &str) -> PathBuf {
        self.data.join("config").join(format!("{name}.toml"))
    }

    /// The contents of that file.
    pub fn settings(&self, name: &str) -> NodeConfig {
        config::load(&self.config(name)).expect("configuration")
    }

    /// The log of a server or mount.
    pub fn log(&self, name: &str) -> String {
        read_log(&self.log_path(name))
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.data.join("log").join(format!("{name}.log"))
    }

    /// Prints the end of every log.
    pub fn show_logs(&self) {
        if let Some(servers) = self.shared_servers() {
            // The clients print their logs when they are dropped.
            return servers.show_logs();
        }
        let gateway = self.config("gateway1").exists().then(|| "gateway1".to_owned());
        self.everything().into_iter().chain(gateway).for_each(|name| show_log(&self.log_path(&name)));
    }

    fn expect_success(&self, what: &str, output: &Output) {
        if !output.status.success() {
            self.show_logs();
            let (out, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            panic!("{what} ended with {}:\n{out}{error}", output.status);
        }
    }

    /// Takes everything away, politely or not, and answers what was left after the polite attempt.
    fn clean_up(&mut self) -> Vec<String> {
        self.clients.get_mut().clear();
        if self.share.is_none() {
            self.cairnctl(Duration::from_secs(60), &["down"], &[]);
        }
        let mut left = Vec::new();
        let folder = self.data.parent().expect("made inside of a folder").to_owned();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
            // Another test names our mount points while it detaches their copies in a mount namespace of its own. The
            // environment is empty for a moment when a process starts and when it ends, so it is read twice.
            let was_foreign = belongs_to_another_test(pid);
            let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let command = String::from_utf8_lossy(&command).replace('\0', " ");
            let ours = command.contains(&format!("{}/", folder.display())) && !command.contains("cairn-power-loss");
            if ours
                && !was_foreign
                && !belongs_to_another_test(pid)
                && is_alive(pid)
                && pid != std::process::id() as i32
            {
                left.push(command);
                kill(pid);
                wait_dead(pid);
            }
        }
        self.power_loss = None;
        self.small_disks = None;
        for point in mounts_under(&folder).into_iter().rev() {
            left.push(format!("mount {}", point.display()));
            let _ = unmount(&point, UnmountFlags::DETACH);
        }
        left
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
        }
        let left = self.clean_up();
        if std::env::var_os("CAIRN_KEEP").is_some()
            && let Some(folder) = self.folder.take()
        {
            eprintln!("kept: {}", folder.keep().display());
        }
        if !std::thread::panicking() {
            assert!(left.is_empty(), "dev down left: {left:?}");
        }
    }
}

fn path_text(path: &Path) -> String {
    path.to_str().expect("paths of tests are UTF-8").to_owned()
}
