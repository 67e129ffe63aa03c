//! An administrator sets quotas and watches them, and applications run into them.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, program, run, said, shell, sync, wait_for, wait_until};
use serde_json::{Value, json};

use crate::block_locations::attribute;

/// Turns a hang into a failure.
const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

fn assert_prints(cluster: &DevCluster, command: &str, part: &str) {
    cluster.assert_prints(&Vec::from_iter(command.split(' ')), part);
}

/// Returns the total bytes, the used bytes, the total inodes and the used inodes that `df` shows.
pub(crate) fn df(path: &Path) -> Vec<u64> {
    let text = run(Command::new("df").args(["-B1", "--output=size,used,itotal,iused"]).arg(path));
    text.split_whitespace().filter_map(|word| word.parse().ok()).collect()
}

/// Writes to a new file until a write fails, and checks that the file has exactly the acknowledged bytes. Returns the
/// error.
pub(crate) fn write_until_refused(path: &Path) -> ErrorKind {
    let (mut file, piece, mut written) = (File::create(path).expect("create"), vec![7; 128 << 10], 0);
    let error = wait_for("a write to fail", BOUND, || {
        (0..8).find_map(|_| file.write(&piece).map(|count| written += count).err())
    });
    file.sync_all().expect("no acknowledged write is refused");
    assert_eq!(file.metadata().expect("stat").len(), written as u64);
    assert!(fs::read(path).expect("read") == vec![7; written]);
    error.kind()
}

fn check_bad_input(cluster: &DevCluster) {
    for (command, reason) in [
        ("quota set /home", "--bytes"),
        ("quota set /home --bytes 1Gbit", "such as 100G"),
        ("quota set /home --inodes many", "such as 5000"),
        ("quota set /missing --bytes 1G", "did not set the quota"),
        ("quota remove /missing", "did not remove the quota"),
        ("du /home/ann/thesis", "is not a directory"),
        ("grant add provisioner --manage --read-only", "cannot be used with"),
    ] {
        cluster.assert_refused(&Vec::from_iter(command.split(' ')), reason);
    }
}

fn check_managers(cluster: &DevCluster) {
    assert_prints(cluster, "grant add provisioner --unused --folder /home --manage", "may set quotas");
    assert_prints(cluster, "grant list", "provisioner  /home  manages quotas and snapshots");
    assert_eq!(cluster.json(&["grant", "list"])[0]["manager"], true);
    assert_prints(cluster, "grant add provisioner --unused --no-manage", "no longer manages");
    assert_eq!(cluster.json(&["grant", "list"])[0]["manager"], false);
}

#[test]
fn quotas_are_shown_and_enforced_and_survive_a_restore_of_the_metadata() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let home = cluster.mount(1).join("home");
    let (ann, bob) = (home.join("ann"), home.join("bob\x1b"));
    [&ann, &bob].into_iter().for_each(|directory| fs::create_dir_all(directory).expect("mkdir"));
    fs::write(ann.join("thesis"), vec![1; MIB as usize]).expect("write");
    sync(&home);
    assert_prints(&cluster, "quota list", "there are no quotas");
    assert!(!cluster.administer(&["status"]).lines().any(|line| line.starts_with("quotas")));
    check_bad_input(&cluster);
    check_managers(&cluster);

    assert_prints(&cluster, "quota set /home/ann --bytes 4M", "/home/ann: 1.0 MiB of 4.0 MiB, 1 inode (25% used)");
    assert_prints(&cluster, "quota set /home/ann --inodes 1K", "1.0 MiB of 4.0 MiB, 1 of 1000 inodes");
    let expected = json!([{
        "inode": fs::metadata(&ann).expect("stat").ino(), "path": "/home/ann", "used_bytes": MIB, "used_inodes": 1,
        "limit_bytes": 4 * MIB, "limit_inodes": 1000, "used_percent": 25,
    }]);
    assert_eq!(cluster.json(&["quota", "list"]), expected);
    assert_eq!(cluster.json(&["du", "/home", "--subdirectories"])["subdirectories"][0], expected[0]);
    assert_prints(&cluster, "du /home --subdirectories", "\n/home/bob\\u{1b}: 0 B, 0 inodes\n/home: 1.0 MiB, 3 inodes");
    assert_eq!(df(&ann.join("thesis")), [4 * MIB, MIB, 1000, 1]);
    assert!(df(&bob)[0] > 4 * MIB);
    let totals = ["cairn.rbytes", "cairn.rinodes"].map(|name| attribute(&home, name).expect("getxattr"));
    assert_eq!(totals, [MIB.to_string(), "3".into()]);

    assert_prints(&cluster, "quota set /home --bytes 1100K", "(93% used)");
    assert_prints(&cluster, "status", "1 quota is at least 90% used: /home.");
    assert_prints(&cluster, "quota set /home --bytes none --inodes 5", "/home: 1.0 MiB, 3 of 5 inodes (60% used)");
    assert_prints(&cluster, "quota remove /home", "no quota now");

    assert_eq!(write_until_refused(&ann.join("stream")), ErrorKind::QuotaExceeded);
    assert_prints(&cluster, "quota set /home/ann --bytes 1M", "(full)");
    assert_prints(&cluster, "status", "\nquotas    1, 1 full\n          /home/ann: ");
    assert_prints(&cluster, "fsck", "\nquotas    1, 1 full\n");
    let status = cluster.json(&["status"]);
    let findings = status["health"]["findings"].as_array().expect("findings");
    assert!(findings.iter().any(|found| found["id"] == "quota-full" && found["subjects"] == json!(["/home/ann"])));
    assert_eq!(status["quotas"], cluster.json(&["fsck"])["quotas"]);
    for gauge in ["cairn_quotas", "cairn_quotas_nearly_full", "cairn_quotas_full"] {
        let is_one = |line: &str| line.split(['{', ' ']).next() == Some(gauge) && line.ends_with(" 1");
        wait_until(gauge, BOUND, || cluster.metrics("meta1").lines().any(is_one));
    }

    let (backup, before) = (cluster.outside().join("metadata"), cluster.json(&["quota", "list"]));
    cluster.administer(&["meta", "backup", backup.to_str().expect("UTF-8")]);
    cluster.administer(&["quota", "remove", "/home/ann"]);
    fs::write(ann.join("later"), "there is room again").expect("write");
    sync(&home);
    cluster.lose_metadata();
    cluster.restore_metadata(&backup);
    wait_for("the restored server to lead", BOUND, || cluster.try_status()?.leader);
    assert_eq!(cluster.json(&["quota", "list"]), before);
}

/// Runs `cairnctl du` in a directory, as a user who has no certificate and may be unable to reach the program.
fn du_as_user(directory: &Path, arguments: &str) -> (i32, String) {
    let script = format!("setpriv --reuid 1000 --regid 1000 --clear-groups /proc/self/fd/3 du {arguments} 3<$CTL");
    said(shell(directory, &script).env("CTL", program("cairnctl")))
}

#[test]
fn a_user_reads_the_usage_from_a_mount_and_an_administrator_divides_it() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let home = cluster.mount(1).join("home");
    let script = "umask 022; mkdir -p home/ann home/bob home/closed; cd home; chmod 711 closed
        head -c 1024 /dev/zero >ann/a; touch ann/b ann/c; head -c 4096 /dev/zero >bob/a; ln bob/a bob/link
        echo >closed/a; chown -R 1000:50 ann; chown -R 1001:50 bob; sync . */a";
    run(&mut shell(&cluster.mount(1), script));
    cluster.administer(&["quota", "set", "/home/ann", "--bytes", "4K"]);
    wait_until("the owners", BOUND, || {
        cluster.administer(&["du", "/home", "--by", "group"]).contains("50: 5.0 KiB, 6")
    });
    let users =
        "user 1001: 4.0 KiB, 2 inodes\nuser 1000: 1.0 KiB, 4 inodes\nuser 0: 512 B, 2 inodes\n/home: 5.5 KiB, 8";
    assert_prints(&cluster, "du /home --by user", users);
    let owners = cluster.json(&["du", "--by", "group", "--sort", "name"]);
    assert_eq!(owners["owners"][0], json!({ "id": 0, "used_bytes": 512, "used_inodes": 3 }));
    assert_prints(&cluster, "du /home --sort inodes", "3 inodes (25% used)\n/home/bob: ");

    let (code, text) = du_as_user(&home, "ann --subdirectories --json");
    let json: Value = serde_json::from_str(&text).expect(&text);
    assert_eq!((code, json), (0, cluster.json(&["du", "/home/ann", "--subdirectories"])));
    let (code, text) = du_as_user(&home, ". --sort size");
    let expected = "/home/bob: 4.0 KiB, 1 inode\n/home/ann: 1.0 KiB of 4.0 KiB, 3 inodes (25% used)\n\
        /home/closed: unknown; you lack the permission to read it\n/home: 5.5 KiB, 8 inodes\n";
    assert!(code == 1 && text.contains(expected), "{text}");
    cluster.administer(&["snapshot", "create", "/home", "one"]);
    for (arguments, reason) in [
        ("closed", "you lack the permission"),
        ("ann/a", "is not a directory"),
        (".snapshots/one", "applies to snapshots"),
        ("//home", "only a path on a Cairn mount"),
        (". --by user", "/etc/cairn"),
    ] {
        let (code, text) = du_as_user(&home, arguments);
        assert!(code == 1 && text.contains(reason), "{arguments}: {text}");
    }
}
