//! Runs `programs/mixed-access`, in which many processes use the same files in different ways, on this kernel and on
//! older ones.

use std::path::PathBuf;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, release_directory, repository, said, size};
use rand::Rng;

/// Starts a cluster with two mounts in a guest, and runs the tester there with the script's arguments.
const IN_GUEST: &str = r#"
cd "$(mktemp -d)"
export HOME=$PWD CAIRN_RECOVERY_DIR=$PWD/recovery
cairnctl dev up --data data --mount one --meta 1 --chunk 1 --address 127.0.0.1
cairnctl dev mount --data data --mount two
tester "$@" one two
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

    /// Runs the tester as root and as an ordinary user, whose client may not trace it.
    fn run_in_guest(kernel: &str, seconds: usize) {
        // The ordinary user may be unable to reach the checkout and the build directory.
        let copy = "mkdir /tmp/bin; cp \"$BIN\"/cairn{ctl,-meta,-chunk,-mount} /tmp/bin; cp \"$0\" /tmp/bin/tester";
        let users = "for user in 0 1001; do setpriv --reuid $user --regid $user --clear-groups bash -ec \"$@\"; done";
        let setup = "echo user:x:1001:1001::/:/bin/sh >>/etc/passwd; echo 1 >/proc/sys/kernel/yama/ptrace_scope || :";
        let mut guest = Command::new(repository("deploy/guest-kernel"));
        guest.env("BIN", release_directory()).args([kernel, "bash", "-ec"]);
        guest.arg(format!("{copy}; {setup}; PATH=/tmp/bin:/usr/bin:/usr/sbin; {users}")).arg(tester());
        let (status, text) = said(guest.args([IN_GUEST, "bash"]).args(arguments(seconds)));
        assert_eq!(status, 0, "{text}");
    }

    #[test]
    fn user_mode_linux_6_1() {
        run_in_guest("6.1-uml", size(10, 60, 300));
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
