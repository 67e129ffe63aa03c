//! A machine that systemd has started: process 1 of namespaces of its own, on the files of the calling thread
//! ([`super::OwnFiles`]).

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

use super::own_files::OwnFiles;
use super::programs::said;
use super::wait::{wait_for, wait_until};

const SYSTEMD: &str = "/lib/systemd/systemd";
/// Longest time for a start, and for an end.
const BOUND: Duration = Duration::from_secs(60);
/// Units that are of no use here, or would touch the machine around.
const MASKED: [&str; 12] = [
    "systemd-udevd",
    "systemd-udev-trigger",
    "systemd-logind",
    "getty@",
    "console-getty",
    "systemd-tmpfiles-setup",
    "systemd-tmpfiles-setup-dev",
    "systemd-sysusers",
    "systemd-sysctl",
    "systemd-modules-load",
    "systemd-random-seed",
    "systemd-update-utmp",
];
/// What only this machine may see, before systemd takes over.
const START: &str = "set -e
awk '$3 ~ /^fuse/ {print $2}' /proc/mounts | while read -r point; do umount -i -l \"$point\" || :; done
for folder in /run /var/lib/systemd; do mount -t tmpfs tmpfs $folder; done
umount -l /sys/fs/cgroup || :
mount -t cgroup2 cgroup2 /sys/fs/cgroup
container=cairn-test exec /lib/systemd/systemd --system --unit=multi-user.target --log-target=null --show-status=false";

/// The machine; its processes are gone when dropped.
pub struct BootedMachine {
    process: Child,
    groups: PathBuf,
    group: PathBuf,
}

impl BootedMachine {
    /// Starts it, and waits until everything is up.
    ///
    /// # Panics
    /// If systemd is not installed.
    pub fn start(files: &OwnFiles) -> Self {
        assert!(Path::new(SYSTEMD).exists(), "this test needs systemd; install it with `apt-get install systemd`");
        let units = Path::new("/etc/systemd/system");
        for entry in fs::read_dir(units).expect("readdir").flatten() {
            if entry.file_name().to_string_lossy().ends_with(".wants") {
                fs::remove_dir_all(entry.path()).expect("remove");
            }
        }
        let wants = units.join("multi-user.target.wants");
        fs::create_dir_all(&wants).expect("mkdir");
        symlink("/lib/systemd/system/remote-fs.target", wants.join("remote-fs.target")).expect("link");
        for unit in MASKED {
            let unit = units.join(format!("{unit}.service"));
            // It may be another's link.
            let _ = fs::remove_file(&unit);
            symlink("/dev/null", unit).expect("link");
        }
        let groups = files.mount_point("groups");
        mount("cgroup2", &groups, "cgroup2", MountFlags::empty(), c"").expect("cgroup2");
        let group = groups.join(format!("cairn-test-{}", std::process::id()));
        fs::create_dir(&group).expect("a control group");
        let procs = group.join("cgroup.procs");
        let mut command = Command::new("unshare");
        command.args(["--mount", "--uts", "--ipc", "--cgroup", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command.args(["--propagation", "private", "sh", "-c", START]).stdin(Stdio::null());
        // SAFETY: it only writes a file, with memory that was there before the fork.
        unsafe { command.pre_exec(move || fs::write(&procs, b"0")) };
        let process = command.spawn().expect("unshare is installed");
        let machine = Self { process, groups, group };
        wait_until("the machine to be up", BOUND, || {
            let (_, state) = machine.run(&["systemctl", "is-system-running"]);
            ["running", "degraded"].contains(&state.trim())
        });
        machine
    }

    /// Runs a command there; answers its exit status and all that it said.
    pub fn run(&self, command: &[&str]) -> (i32, String) {
        let Some(init) = self.init().map(|pid| pid.to_string()) else { return (-1, String::new()) };
        said(Command::new("nsenter").args(["-t", &init, "-m", "-u", "-i", "-p", "-C", "--wd=/", "--"]).args(command))
    }

    /// Returns the ID that the machine's first process has outside the machine.
    fn init(&self) -> Option<i32> {
        let outer = self.process.id();
        fs::read_to_string(format!("/proc/{outer}/task/{outer}/children")).ok()?.split_whitespace().next()?.parse().ok()
    }

    /// Shuts the machine down like `systemctl poweroff`. No command may run on the machine in the meantime: the shutdown
    /// stops and kills all processes, and `nsenter` then does the same to itself.
    pub fn power_off(&mut self) {
        // SAFETY: the call only sends a signal.
        assert_eq!(unsafe { libc::kill(self.init().expect("the machine runs"), libc::SIGRTMIN() + 4) }, 0);
        wait_for("the machine to be off", 2 * BOUND, || self.process.try_wait().expect("its own child"));
    }
}

impl Drop for BootedMachine {
    fn drop(&mut self) {
        // It may be off already. With process 1 the kernel ends all the others.
        let _ = self.process.kill();
        let _ = self.process.wait();
        remove_group(&self.group);
        let _ = unmount(&self.groups, UnmountFlags::DETACH);
    }
}

/// Control groups go from the innermost on.
fn remove_group(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten().filter(|entry| entry.path().is_dir()) {
        remove_group(&entry.path());
    }
    // Its processes may still be ending.
    let begun = std::time::Instant::now();
    while fs::remove_dir(group).is_err() && group.exists() && begun.elapsed() < Duration::from_secs(5) {
        std::thread::sleep(Duration::from_millis(10));
    }
}
