//! How a client's exit looks to the process that started it. The status is 0 after an unmount. After a fault, the
//! client exits with an error and its reason, so that systemd restarts it. No argument of an application's call causes
//! a fault, and a lost session does not end the client.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, program, wait_for};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// Longest time until a mount is there, or gone, or back.
const PATIENCE: Duration = Duration::from_secs(30);

/// A mount that this test has started itself.
struct Own {
    process: Child,
    point: PathBuf,
    log: PathBuf,
}

impl Own {
    fn start(cluster: &DevCluster, name: &str) -> Self {
        let (point, log) = (cluster.outside().join(name), cluster.outside().join(format!("{name}.log")));
        fs::create_dir_all(&point).expect("mkdir");
        let process = Command::new(program("cairn-mount"))
            .args(["--metrics", "127.0.0.1:0", "--config"])
            .arg(cluster.config("mount1"))
            .arg(&point)
            .stderr(File::create(&log).expect("log"))
            .process_group(0)
            .spawn()
            .expect("cairn-mount starts");
        let own = Self { process, point, log };
        // In the kernel's table it is earlier, while nobody answers yet.
        wait_for("the mount", PATIENCE, || own.log().contains(" mounted ").then_some(()));
        own
    }

    /// The number of its device, if it is in the kernel's table: the minor one, as the major one is 0.
    fn device(&self) -> Option<String> {
        let table = fs::read_to_string("/proc/self/mountinfo").expect("mountinfo");
        let lines = table.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let mut here = lines.filter(|fields| Path::new(fields[4]) == self.point);
        here.next().map(|fields| fields[2].trim_start_matches("0:").to_owned())
    }

    /// The number of its newest session.
    fn session(&self) -> String {
        let log = self.log();
        let opened = log.lines().rfind(|line| line.contains("session opened")).expect("a session");
        opened.split("session=").nth(1).and_then(|rest| rest.split_whitespace().next()).expect("its number").to_owned()
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("log")
    }

    /// Waits for its end; answers its exit status.
    fn end(&mut self) -> Option<i32> {
        let ended = wait_for("the end of the mount", PATIENCE, || self.process.try_wait().expect("it is ours"));
        ended.code()
    }

    /// Waits for its end, which must be a fault: the log says why, and nobody writes into the directory below.
    fn must_fail(&mut self, reason: &str) {
        let code = self.end();
        let log = self.log();
        assert!(code.is_some_and(|code| code != 0), "ended with {code:?}:\n{log}");
        assert!(log.contains(reason), "the log does not say that {reason}:\n{log}");
        fs::write(self.point.join("file"), b"lost").expect_err("the mount point is still taken");
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.log.display(), self.log());
        }
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let _ = unmount(&self.point, UnmountFlags::DETACH);
    }
}

fn run(program: &str, arguments: &[&str], path: &Path) -> bool {
    Command::new(program).args(arguments).arg(path).status().expect("it starts").success()
}

/// Cuts the kernel's connection with a mount, as an administrator does with one that hangs.
fn abort(cluster: &DevCluster, device: &str) -> io::Result<()> {
    let control = cluster.outside().join("control");
    fs::create_dir_all(&control)?;
    mount("fusectl", &control, "fusectl", MountFlags::empty(), None::<&CStr>)?;
    let aborted = fs::write(control.join(device).join("abort"), b"1");
    unmount(&control, UnmountFlags::empty())?;
    aborted
}

#[test]
fn a_mount_says_how_it_has_ended() {
    let cluster = DevCluster::start();

    let mut own = Own::start(&cluster, "unmounted");
    let file = own.point.join("file");
    for time in ["@-9223372036854775808", "@9223372036854775807", "@-1"] {
        for _ in 0..3 {
            // Linux may refuse a time; the mount lives on.
            run("touch", &["-d", time], &file);
        }
        fs::metadata(&file).expect("the mount answers");
    }
    assert!(run("umount", &[], &own.point));
    assert_eq!(own.end(), Some(0));

    let mut own = Own::start(&cluster, "forced");
    assert!(run("umount", &["-f"], &own.point));
    assert_eq!(own.end(), Some(0), "{}", own.log());

    let mut own = Own::start(&cluster, "aborted");
    abort(&cluster, &own.device().expect("mounted")).expect("its connection is cut");
    own.must_fail("FUSE connection was aborted");

    let mut own = Own::start(&cluster, "evicted");
    let held = File::create(own.point.join("held")).expect("create");
    held.sync_all().expect("fsync");
    let session = own.session();
    let config = cluster.config("admin");
    let cairnctl = program("cairnctl").into_os_string().into_string().expect("paths of tests are UTF-8");
    assert!(run("timeout", &["60", &cairnctl, "session", "evict", "--session", &session, "--config"], &config));
    wait_for("another session", PATIENCE, || (own.session() != session).then_some(()));
    fs::write(own.point.join("evicted"), b"it is back").expect("write");
    (&held).write_all(b"as if nothing had been").expect("a file that was open all the time");
    held.sync_all().expect("fsync");
    drop(held);
    assert!(run("umount", &[], &own.point));
    assert_eq!(own.end(), Some(0), "{}", own.log());
}
