//! A cluster with the processes of the driver, which join with tokens as they do in the chart.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::csi_client::CsiClient;
use cairn_cluster_tests::harness::{
    DevCluster, Shape, is_alive, mounts_under, names, program, read_log, run, signal, wait_until,
};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use tonic::{Code, Status};

/// The timeout of every wait, which only detects a hang.
pub(super) const BOUND: Duration = Duration::from_secs(60);
pub(super) const MIB: i64 = 1 << 20;

/// Returns the code of a call's outcome.
pub(super) fn code<T>(outcome: Result<T, Status>) -> Code {
    outcome.map_or_else(|status| status.code(), |_| Code::Ok)
}

pub(super) fn wait_for_exit(pid: i32) {
    wait_until("the end of a process", BOUND, || !is_alive(pid));
}

/// Sends a signal, and waits until the process has ended.
pub(super) fn end_with(pid: i32, which: Signal) {
    signal(pid, which);
    wait_for_exit(pid);
}

/// Returns the directory of the programs under test.
pub(super) fn todays_programs() -> PathBuf {
    program("cairn-csi").parent().expect("a directory").to_owned()
}

/// Removes all FUSE mounts except for those below `$HOME_OF_DRIVER`, which would keep the mounts of other tests alive.
const DROP_OTHER_MOUNTS: &str = r#"awk '$3 ~ /^fuse/ && index($2, ENVIRON["HOME_OF_DRIVER"]) != 1 {print $2}' \
    /proc/self/mounts | while read -r point; do umount -i -c -l "$(env printf "$point")"; done; exec "$@""#;

pub(super) struct Driver {
    pub(super) cluster: DevCluster,
    /// The directory with the tokens, the state, the logs and the kubelet's directories.
    pub(super) home: PathBuf,
    pub(super) controller: CsiClient,
    processes: RefCell<Vec<Child>>,
}

impl Driver {
    /// Starts a cluster and the controller.
    pub(super) fn start() -> Self {
        let driver = Self::without_roles();
        driver.start_controller();
        driver
    }

    pub(super) fn without_roles() -> Self {
        Self::on(DevCluster::with_shape(Shape::of(1)))
    }

    /// Prepares a cluster with one metadata server for the driver, and starts no role.
    pub(super) fn on(cluster: DevCluster) -> Self {
        let home = cluster.outside();
        cluster.enable_joining();
        for _ in 0..2 {
            let mut prepare = Command::new(program("cairn-csi"));
            run(prepare.args(["prepare", "--folder", "/k8s/volumes", "--config"]).arg(cluster.config("mount1")));
        }
        for (role, flags) in [("controller", &["--manage"][..]), ("node", &[])] {
            let create = ["token", "create", "--for", "mount", "--folder", "/k8s/volumes"];
            fs::write(home.join(format!("{role}.token")), cluster.administer(&[&create[..], flags].concat()))
                .expect("write");
        }
        Self { controller: CsiClient::new(&home.join("controller.sock")), cluster, home, processes: RefCell::default() }
    }

    /// Returns the directory of the volumes on a mount of the whole file system.
    pub(super) fn volumes(&self) -> PathBuf {
        self.cluster.mount(1).join("k8s/volumes")
    }

    pub(super) fn start_controller(&self) -> i32 {
        let pid = self.launch(self.prepare("controller", &[]));
        wait_until("the controller", BOUND, || self.controller.is_ready());
        pid
    }

    /// Forks a process for a role, which waits for [`Self::launch`]. A process that is forked while the test has a file
    /// open on a volume cannot start a program until that volume has a mount process.
    pub(super) fn prepare(&self, role: &str, flags: &[&str]) -> i32 {
        self.prepare_with(&[], &todays_programs(), role, flags)
    }

    /// Starts the role `mounts` of a release in a mount namespace of its own, which stands for a container. Later
    /// mounts do not reach that namespace.
    pub(super) fn launch_container(&self, programs: &Path, flags: &[&str]) -> i32 {
        let isolate = ["unshare", "--mount", "sh", "-c", DROP_OTHER_MOUNTS, "sh"];
        let pid = self.launch(self.prepare_with(&isolate, programs, "mounts", flags));
        let runs = || fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "cairn-csi\n");
        wait_until("the container", BOUND, runs);
        pid
    }

    /// Works like [`Self::prepare`], with the programs in a directory, and with a command that runs them.
    pub(super) fn prepare_with(&self, runner: &[&str], programs: &Path, role: &str, flags: &[&str]) -> i32 {
        let identity = if role == "controller" { "controller" } else { "node" };
        let log = File::options().create(true).append(true).open(self.home.join(format!("{role}.log"))).expect("log");
        let mut command = Command::new("sh");
        command.args(["-c", "read -r go && exec \"$@\" </dev/null", "sh"]).args(runner);
        command.arg(programs.join("cairn-csi")).arg(role).env("HOME_OF_DRIVER", &self.home);
        command.args(["--node-id", "node-1"]).arg("--state-dir").arg(self.home.join(identity)).args(flags);
        command.arg("--token-file").arg(self.home.join(format!("{identity}.token")));
        if role != "mounts" {
            command.arg(format!("--endpoint=unix://{}/{role}.sock", self.home.display()));
        }
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn().expect("sh starts");
        let pid = child.id() as i32;
        self.processes.borrow_mut().push(child);
        pid
    }

    pub(super) fn launch(&self, pid: i32) -> i32 {
        let mut processes = self.processes.borrow_mut();
        let child = processes.iter_mut().find(|child| child.id() as i32 == pid).expect("a prepared process");
        child.stdin.take().expect("a pipe").write_all(b"go\n").expect("sh reads");
        pid
    }

    /// Returns whether `cairn-csi ready` succeeds.
    pub(super) fn is_ready(&self, role: &str) -> bool {
        let mut command = Command::new(program("cairn-csi"));
        command.args(["ready", "--role", role, "--state-dir"]).arg(self.home.join("node"));
        command.output().expect("cairn-csi starts").status.success()
    }

    /// Returns whether the probe of a process of the role `mounts` succeeds. It is that process's own program, and runs
    /// in its container.
    pub(super) fn passes_probe(&self, pid: i32) -> bool {
        let mut command = Command::new("nsenter");
        command.args(["--mount", "--target", &pid.to_string(), &format!("/proc/{pid}/exe"), "ready", "--state-dir"]);
        command.arg(self.home.join("node")).output().expect("nsenter starts").status.success()
    }

    pub(super) fn wait_until_ready(&self, role: &str) {
        wait_until(&format!("the role {role}"), BOUND, || self.is_ready(role));
    }

    /// Starts the roles `node` and `mounts`, and returns their process IDs.
    pub(super) fn start_node(&self, flags: &[&str]) -> [i32; 2] {
        let roles = ["node", "mounts"];
        let pids = roles.map(|role| self.launch(self.prepare(role, flags)));
        roles.into_iter().for_each(|role| self.wait_until_ready(role));
        pids
    }

    pub(super) fn log(&self, role: &str) -> String {
        read_log(&self.home.join(format!("{role}.log")))
    }

    /// Returns the running mount processes of this driver, each with its parent.
    pub(super) fn mount_processes(&self) -> Vec<(i32, i32)> {
        let socket = format!("--handover-socket\0{}/", self.home.display());
        let describe = |pid: i32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline")).ok().filter(|line| line.contains(&socket))?;
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
            Some((pid, stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?))
        };
        names(Path::new("/proc")).iter().filter_map(|name| name.parse().ok()).filter_map(describe).collect()
    }

    /// Kills a process together with its mount processes, as the end of a container does.
    pub(super) fn kill_container(&self, role: i32) {
        let children = self.mount_processes().into_iter().filter(|(_, parent)| *parent == role).map(|(pid, _)| pid);
        let all = Vec::from_iter([role].into_iter().chain(children));
        all.iter().for_each(|pid| _ = signal(*pid, Signal::KILL));
        all.into_iter().for_each(wait_for_exit);
    }

    /// Returns the mount points below the driver's directory.
    pub(super) fn mount_points(&self) -> Vec<PathBuf> {
        mounts_under(&self.home)
    }

    /// Waits until the directory of the volumes has exactly these entries.
    pub(super) fn wait_for_volumes(&self, expected: &[&str]) {
        wait_until(&format!("the volumes {expected:?}"), BOUND, || names(&self.volumes()) == expected);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.processes.get_mut().iter_mut().for_each(|child| drop(child.kill()));
        for point in self.mount_points() {
            let _ = unmount(&point, UnmountFlags::FORCE | UnmountFlags::DETACH);
        }
        self.processes.get_mut().iter_mut().for_each(|child| drop(child.wait()));
        for (pid, _) in self.mount_processes() {
            end_with(pid, Signal::KILL);
        }
        let _ = Command::new("chattr").args(["-R", "-f", "-i"]).arg(self.home.join("pods")).output();
        if std::thread::panicking() {
            ["controller", "node", "mounts"].into_iter().for_each(|role| eprintln!("--- {role}\n{}", self.log(role)));
        }
    }
}
