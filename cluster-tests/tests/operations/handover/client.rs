//! A mount whose clients a test replaces.
//!
//! While a mount has no client, a test that has files open on it must not start a program, because the new process
//! closes those files and waits for the mount. Such a test prepares the successor beforehand.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use cairn_cluster_tests::harness;
use cairn_cluster_tests::harness::{
    DevCluster, Running, Shape, is_alive, program, read_log, said, show_log, wait_for, wait_until,
};
use cairn_runtime::held_mount::HeldMount;
use cairn_runtime::mount_control::{self, Watch};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use tokio::runtime::Runtime;

/// The longest time that any step may take on a busy machine.
pub(super) const BOUND: Duration = Duration::from_secs(90);

pub(super) fn small_cluster() -> DevCluster {
    DevCluster::with_shape(Shape::of(1).on_small_disks(1024))
}

/// Starts a small cluster, and a client with these flags.
pub(super) fn start(flags: &[&str]) -> (DevCluster, Client) {
    let cluster = small_cluster();
    let client = Client::start(&cluster, flags);
    (cluster, client)
}

pub(super) fn signal(pid: i32, signal: Signal) {
    assert!(harness::signal(pid, signal), "process {pid} has ended");
}

pub(super) fn first_byte(file: &File) -> io::Result<u8> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, 0).map(|()| byte[0])
}

/// Starts a call on another thread, and waits until the client has read its request.
pub(super) fn in_progress<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    held: &HeldMount,
    call: impl FnOnce() -> T + Send + 'scope,
) -> ScopedJoinHandle<'scope, T> {
    let (sender, receiver) = mpsc::channel();
    let thread = scope.spawn(move || {
        sender.send(rustix::thread::gettid().as_raw_nonzero()).expect("the test waits");
        call()
    });
    let stat = format!("/proc/self/task/{}/stat", receiver.recv().expect("a thread ID"));
    let mut checks = 0;
    wait_until("the client to read the request", BOUND, || {
        assert!(!thread.is_finished(), "the call must wait for the stopped server");
        let waits = fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") S ") || stat.contains(") D "));
        let mut device = [PollFd::from_borrowed_fd(held.descriptors()[0], PollFlags::IN)];
        let is_read = poll(&mut device, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })) == Ok(0);
        checks = if waits && is_read { checks + 1 } else { 0 };
        checks == 5
    });
    thread
}

/// The mount. It is unmounted when this value is dropped.
pub(super) struct Client {
    pub(super) point: PathBuf,
    pub(super) socket: PathBuf,
    /// A copy of the configuration, which a test may damage.
    pub(super) config: PathBuf,
    /// A symbolic link to the program, which a test may remove.
    pub(super) program: PathBuf,
    pub(super) runtime: Runtime,
    /// The processes that the test has started. The first one has mounted the file system.
    pub(super) started: Vec<Running>,
    flags: Vec<String>,
    log: PathBuf,
    /// The directory of the socket, whose path must be short.
    sockets: tempfile::TempDir,
}

/// A successor that starts when [`Self::go`] is called.
pub(super) struct Prepared(PathBuf);

impl Prepared {
    pub(super) fn go(self) {
        fs::write(self.0, "").expect("write");
    }
}

impl Client {
    pub(super) fn start(cluster: &DevCluster, flags: &[&str]) -> Self {
        Self::as_linux(cluster, None, flags)
    }

    /// Starts a client that uses only the features of a Linux release.
    pub(super) fn as_linux(cluster: &DevCluster, release: Option<&str>, flags: &[&str]) -> Self {
        Self::with_variable(cluster, release.map(|release| ("CAIRN_MOUNT_AS_LINUX", release)), flags)
    }

    /// Starts a client with an environment variable, which only the successors that it causes itself inherit.
    pub(super) fn with_variable(cluster: &DevCluster, variable: Option<(&str, &str)>, flags: &[&str]) -> Self {
        let (outside, sockets) = (cluster.outside(), tempfile::tempdir_in("/dev/shm").expect("a directory"));
        let mut this = Self {
            point: outside.join("kept"),
            socket: sockets.path().join("socket"),
            config: cluster.config("kept"),
            program: outside.join("cairn-mount"),
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime"),
            started: Vec::new(),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            log: outside.join("kept.log"),
            sockets,
        };
        if !flags.contains(&"--metrics") {
            this.flags.extend(["--metrics", "127.0.0.1:0"].map(str::to_owned));
        }
        fs::copy(cluster.config("mount1"), &this.config).expect("copy");
        symlink(program("cairn-mount"), &this.program).expect("symlink");
        fs::create_dir(&this.point).expect("mkdir");
        let mut command = this.command(&[]);
        command.envs(variable);
        this.spawn(command);
        this.hold_mount();
        if flags.contains(&"--supervise") {
            this.wait_until_supervised();
        }
        this
    }

    /// Returns the command line of the first client, with more flags.
    pub(super) fn command(&self, more: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.flags).args(more).arg("--config").arg(&self.config);
        command.arg("--handover-socket").arg(&self.socket).arg(&self.point).stdin(Stdio::null());
        command
    }

    fn spawn(&mut self, mut command: Command) {
        let log = File::options().create(true).append(true).open(&self.log).expect("log");
        self.started.push(Running::start(command.stdout(Stdio::null()).stderr(log)));
    }

    /// Waits until a client serves the mount, and gets the descriptors from it.
    pub(super) fn hold_mount(&self) -> (HeldMount, Watch) {
        wait_for("a client", BOUND, || self.runtime.block_on(mount_control::watch(&self.socket)).ok())
    }

    /// Waits until the supervisor has noticed that the current client serves the mount.
    pub(super) fn wait_until_supervised(&self) {
        let line = format!("holding the descriptors of the mount client={}\n", self.pid());
        wait_until("the supervisor", BOUND, || self.log().contains(&line));
    }

    /// Returns the process ID of the current client.
    pub(super) fn pid(&self) -> i32 {
        self.hold_mount().1.pid() as i32
    }

    /// Runs `replace`, and waits until another client serves the mount and the previous one has exited.
    pub(super) fn replace_by(&mut self, replace: impl FnOnce(&mut Self, i32)) {
        let old = self.pid();
        replace(self, old);
        wait_until("the exit of the old client", BOUND, || !is_alive(old));
        assert_ne!(self.pid(), old);
    }

    /// Runs `cairn-mount --reload`, and returns its exit status and output.
    pub(super) fn try_reload(&self) -> (i32, String) {
        let mut command = Command::new(program("cairn-mount"));
        said(command.arg("--reload").arg("--handover-socket").arg(&self.socket).arg(&self.point))
    }

    pub(super) fn reload(&mut self) {
        self.replace_by(|client, _| assert_eq!(client.try_reload(), (0, String::new())));
    }

    /// Starts a successor that gets the descriptors from the running client.
    pub(super) fn take_over(&mut self) {
        self.replace_by(|client, _| client.spawn(client.command(&["--take-over"])));
    }

    /// Kills a supervised client, and waits for its successor.
    pub(super) fn kill(&mut self) {
        self.replace_by(|_, old| signal(old, Signal::KILL));
    }

    /// Prepares a successor that gets the descriptors from this test.
    pub(super) fn prepare(&mut self, held: &HeldMount) -> Prepared {
        let (go, successor) =
            (self.sockets.path().join(self.started.len().to_string()), self.command(&["--take-over"]));
        let mut command = Command::new("sh");
        command.args(["-c", r#"until [ -e "$0" ]; do sleep 0.02; done; exec "$@""#]).arg(&go);
        command.arg(successor.get_program()).args(successor.get_args());
        held.pass_to(&mut command).expect("a socket pair");
        self.spawn(command);
        Prepared(go)
    }

    pub(super) fn suspend(&self) {
        self.runtime.block_on(mount_control::suspend(&self.socket)).expect("the client suspends the mount");
    }

    /// Waits for the exit of the process that has mounted the file system.
    pub(super) fn exit_status(&mut self) -> Option<i32> {
        self.started[0].exit(BOUND).code()
    }

    pub(super) fn log(&self) -> String {
        read_log(&self.log)
    }

    /// Returns the number of sessions that the clients have opened.
    pub(super) fn sessions(&self) -> usize {
        self.log().matches("session opened").count()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let client = self.runtime.block_on(mount_control::watch(&self.socket)).map(|(_, watch)| watch.pid() as i32);
        let _ = unmount(&self.point, UnmountFlags::FORCE | UnmountFlags::DETACH);
        if std::thread::panicking() {
            show_log(&self.log);
        } else if let Ok(pid) = client {
            wait_until("the exit of the last client", BOUND, || !is_alive(pid));
        }
        self.started.clear();
    }
}
