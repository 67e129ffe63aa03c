//! The options of the cache are checked, and last as long as the mount.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{names, program, run, said, signal, wait_for, wait_until, write_config};
use cairn_runtime::config::NodeConfig;
use rustix::process::Signal;

use super::support::{BOUND, MIB, OPTIONS, assert_fails, assert_reads, cluster, command, json, mount, state, store};
use crate::mount_command::{Machine, must, refused, remount, umount};

fn reload(point: &Path) {
    run(Command::new(program("cairn-mount")).arg("--reload").arg(point));
}

#[test]
fn a_bad_value_or_an_unsafe_directory_is_refused() {
    let cluster = cluster();
    let at = |name: &str| cluster.outside().join(name);
    for (name, mode) in [("point", 0o755), ("open", 0o750), ("foreign", 0o700)] {
        fs::create_dir(at(name)).and_then(|()| fs::set_permissions(at(name), Permissions::from_mode(mode))).unwrap();
    }
    chown(at("foreign"), Some(1500), None).expect("chown");
    symlink("point", at("link")).expect("symlink");
    for (place, flag, expected, reason) in [
        (at("open"), "--cache-size=1G", 78, "0700"),
        (at("foreign"), "--cache-size=1G", 78, "user"),
        (at("point/cache"), "--cache-size=1G", 78, "within the Cairn mount"),
        (at("link/cache"), "--cache-size=1G", 78, "within the Cairn mount"),
        (cluster.mount(1).join("cache"), "--cache-size=1G", 78, "within the Cairn mount"),
        (at("new"), "--cache-free=5%", 78, "has no size"),
        (at("new"), "--cache-size=500", 2, "with a unit"),
        (at("new"), "--cached-files=1048577", 2, "to 1048576"),
    ] {
        let mut client = Command::new(program("cairn-mount"));
        client.args(["--metrics=127.0.0.1:0", flag, "--config"]).arg(cluster.config("mount1"));
        let (status, text) = said(client.arg("--cache-dir").arg(&place).arg(at("point")));
        assert!(status == expected && text.contains(reason), "{place:?} {flag}: {status}: {text}");
    }
    assert!(["point", "open", "foreign"].iter().all(|name| names(&at(name)).is_empty()) && !at("new").exists());
}

#[test]
fn the_mount_options_outlast_a_remount_and_a_handover() {
    let machine = Machine::new();
    let cache = machine.cluster.outside().join("cache");
    let options = format!("{OPTIONS},cached_files=50000,cache_dir={}", cache.display());
    let client = machine.client("data", &options);
    let (point, bytes) = (&client.point, store(&machine.cluster, "data/file", MIB));
    json("warm", point);
    must(&mut remount(point, &format!("noexec,{options}")));
    for option in ["cache_size=1G", "cached_files=50001", "nocache"] {
        assert!(refused(32, &mut remount(point, option)).contains("cannot change"), "{option}");
    }
    reload(point);
    let status = json("status", point);
    let found = [&status["cached_bytes"], &status["cache"]["limit_bytes"], &status["cache"]["cached_files"]];
    assert_eq!(found.map(|value| value.as_u64().expect("a number") as usize), [MIB, 64 * MIB, 50_000]);

    // A successor does without a directory that has become unsafe.
    fs::set_permissions(&cache, Permissions::from_mode(0o755)).expect("chmod");
    reload(point);
    assert_reads(point.join("file"), &bytes);
    assert_fails(&mut command("status", point), "has no disk cache");
    assert!(client.log().contains("0700"));
    umount(point);

    let declined = machine.client("declined", &format!("{options},nocache"));
    assert_fails(&mut command("status", &declined.point), "has no disk cache");
}

#[test]
fn the_successor_of_a_killed_client_has_its_cache() {
    let cluster = cluster();
    store(&cluster, "file", MIB);
    let mount = mount(&cluster, "supervised", "64M", &["--supervise"]);
    json("warm", mount.point());
    let client = || {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", mount.pid())).expect("the children");
        children.split_whitespace().next().map(|pid| pid.parse::<i32>().expect("a process ID"))
    };
    let first = client().expect("a client");
    wait_until("the supervisor", BOUND, || mount.log().contains("holding the descriptors of the mount"));
    assert!(signal(first, Signal::KILL));
    wait_for("a successor", BOUND, || client().filter(|pid| *pid != first));
    assert_eq!(json("status", mount.point())["cached_bytes"], MIB);
}

#[test]
fn a_local_cluster_keeps_the_cache_in_the_configuration_of_a_mount() {
    let cluster = cluster();
    let (cache_dir, cache_size) = (Some(cluster.outside().join("cache")), "32M".parse().ok());
    write_config(cluster.config("mount1"), &NodeConfig { cache_dir, cache_size, ..cluster.settings("mount1") });
    cluster.down();
    cluster.up();
    assert_eq!(state(&cluster.mount(1))["limit_bytes"], 32 * MIB);
}
