//! Runs `programs/mixed-access`, in which many processes use the same files in different ways, on this kernel and on
//! older ones.

use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, program, repository, said, size};
use rand::Rng;

/// Runs the tester `$0` on two mounts in a guest: as root, and as an ordinary user whose client may not trace it.
const IN_GUEST: &str = r#"
# The ordinary user may be unable to reach the checkout and the build directory.
mkdir /tmp/bin; cp "$BIN"/cairn{ctl,-meta,-chunk,-mount} /tmp/bin; cp "$0" /tmp/bin/tester
echo user:x:1001:1001::/:/bin/sh >>/etc/passwd
echo 1 >/proc/sys/kernel/yama/ptrace_scope || :
cd "$(mktemp -d)"
export PATH=/tmp/bin:/usr/bin:/usr/sbin HOME=$PWD CAIRN_RECOVERY_DIR=$PWD/recovery
trap 'grep -E "WARN|ERROR" data/log/mount*.log | head -20' EXIT
as() { setpriv --reuid $user --regid $user --clear-groups "$@"; }
for user in 0 1001; do
    chown -R $user .
    as cairnctl dev up --data data --mount one --meta 1 --chunk 1 --address 127.0.0.1 2>&1 | cat
    as mountpoint -q two || as cairnctl dev mount --data data --mount two 2>&1 | cat
    [ $user != 0 ] || install -d -m 777 one/0 one/1001
    as tester "$@" one/$user two/$user
    as cairnctl dev down --data data
done
"#;

fn tester() -> PathBuf {
    repository("cluster-tests/programs/mixed-access")
}

fn arguments(seconds: usize) -> [String; 2] {
    [format!("--seconds={seconds}"), format!("--seed={}", Seed::new("mixed_access").rng(0).random::<u32>())]
}

fn run_on(mounts: &[PathBuf], arguments: &[String]) {
    let (status, text) = said(Command::new(tester()).args(arguments).args(mounts));
    assert_eq!(status, 0, "{text}");
}

fn run_on_two_mounts(seconds: usize) -> DevCluster {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run_on(&[cluster.mount(1), cluster.add_mount()], &arguments(seconds));
    cluster
}

#[test]
fn no_byte_is_invented_or_lost_on_one_mount() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run_on(&[cluster.mount(1)], &arguments(size(4, 30, 1200)));
}

#[test]
fn no_byte_is_invented_or_lost_on_two_mounts() {
    run_on_two_mounts(size(6, 60, 1200));
}

#[test]
fn healthy_kernels_drop_their_pages_in_time() {
    let cluster = run_on_two_mounts(20);
    for mount in ["mount1", "mount2"] {
        assert_eq!(cluster.counter(mount, "cairn_mount_kernel_timeouts_total", ""), 0.0, "{mount}");
    }
}

mod old_kernels {
    use super::*;

    const ALSO_IN_GUEST: [&str; 3] = [
        "locks::locks_hold_across_mounts_and_end_with_their_owner",
        "locks::counters::nothing_is_lost_under_a_lock",
        "two_mounts::each_mount_sees_the_others_last_step",
    ];

    fn run_in_guest(kernel: &str, seconds: usize) {
        let mut guest = Command::new(repository("deploy/guest-kernel"));
        guest.env("BIN", program("cairnctl").parent().unwrap()).args([kernel, "bash", "-ec", IN_GUEST]);
        let (status, text) = said(guest.arg(tester()).args(arguments(seconds)));
        assert_eq!(status, 0, "{text}");
    }

    #[test]
    fn user_mode_linux_6_1() {
        run_in_guest("6.1-uml", size(10, 60, 300));
    }

    #[test]
    fn locks_and_two_mounts_on_user_mode_linux_6_1() {
        let mut guest = Command::new(repository("deploy/guest-kernel"));
        guest.env("KEEP", "CARGO_MANIFEST_DIR CAIRN_PROGRAMS CAIRN_SEED").arg("6.1-uml");
        guest.arg(std::env::current_exe().unwrap()).args(["--test-threads=1", "--exact"]).args(ALSO_IN_GUEST);
        let (status, text) = said(&mut guest);
        assert!(status == 0 && text.contains(&format!("{} passed", ALSO_IN_GUEST.len())), "{text}");
    }

    #[test]
    fn linux_5_10() {
        run_in_guest("5.10", 5);
    }

    #[test]
    fn linux_6_12() {
        run_in_guest("6.12", 5);
    }
}
