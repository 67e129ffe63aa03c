//! A client on a machine whose kernel aborts a mount if one request takes too long.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Locker, Running, Shape, program, read_log, repository, wait_until};

use super::{TIMEOUT, wait_until_queued};

/// Runs a command that sees the file `$1` as the setting. The real setting would affect the mounts of other tests.
const WITH_SETTING: &str = r#"
"$0" "$1" "$2"
mount -t tmpfs settings /proc/sys/fs
mkdir /proc/sys/fs/fuse
cp "$1" /proc/sys/fs/fuse/max_request_timeout
shift 2
exec "$@"
"#;

#[test]
fn a_wait_ends_before_the_kernels_request_timeout() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let [setting, point, log] = ["setting", "limited", "limited.log"].map(|name| cluster.outside().join(name));
    fs::write(&setting, "16\n").and_then(|()| fs::create_dir(&point)).expect("the test's files");
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", WITH_SETTING]).arg(repository("cluster-tests/programs/drop-other-mounts"));
    command.arg(&setting).arg(cluster.config("mount1")).arg(program("cairn-mount"));
    command.args(["--metrics", "127.0.0.1:0", "--config"]).arg(cluster.config("mount1")).arg(&point);
    let client = Running::start(command.stderr(fs::File::create(&log).expect("log")));
    let file = PathBuf::from(format!("/proc/{}/root{}/f", client.pid(), point.display()));
    let mut holder = Locker::with("f", "w", &cluster.mount(1).join("f"));
    wait_until("the mount", TIMEOUT, || file.exists());
    assert!(read_log(&log).contains("fs.fuse.max_request_timeout"), "no warning");

    holder.expect("posix f wr 0 0 try", "ok");
    let (mut waiter, begun) = (Locker::with("f", "w", &file), Instant::now());
    waiter.waits("posix f wr 0 0 wait");
    assert_eq!(waiter.answer(TIMEOUT), Some(format!("errno {}", libc::ETIMEDOUT)));
    assert!(begun.elapsed() >= Duration::from_secs(8));

    waiter.waits("posix f wr 0 0 wait");
    wait_until_queued(&cluster, &waiter);
    holder.kill();
    waiter.wakes("ok");
}
