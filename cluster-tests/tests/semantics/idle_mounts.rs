//! A mount that has been idle shows every change of another client.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, names, wait_until, write_synced};

/// Only turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(120);
const SIZE: usize = 1 << 20;

#[test]
fn an_idle_mount_sees_all_changes_even_after_a_failover() {
    let cluster = DevCluster::start();
    let (idle, busy) = (cluster.mount(1), cluster.add_mount());
    let rest = || wait_until("an idle mount", TIMEOUT, || cluster.counter("mount1", "cairn_mount_idle", "") == 1.0);
    write_synced(busy.join("file"), vec![0; SIZE]);
    for round in 1..=2 {
        write_synced(busy.join("gone"), "x");
        assert_eq!(fs::read(idle.join("file")).expect("read"), vec![round - 1; SIZE]);
        assert_eq!((names(&idle), idle.join("made").exists()), (vec!["file".to_owned(), "gone".to_owned()], false));
        rest();
        if round == 2 {
            cluster.kill9(&cluster.leader());
        }

        // Neither the size nor the time shows that the data has changed.
        let file = File::options().write(true).open(busy.join("file")).expect("open");
        let modified = file.metadata().and_then(|found| found.modified()).expect("fstat");
        file.write_all_at(&vec![round; SIZE], 0).expect("write");
        file.set_modified(modified).expect("utimens");
        file.set_permissions(Permissions::from_mode(0o600 + u32::from(round))).expect("fchmod");
        drop(file);
        fs::rename(busy.join("gone"), busy.join("made")).expect("rename");
        assert_eq!(cluster.counter("mount1", "cairn_mount_idle", ""), 1.0);

        assert_eq!(fs::read(idle.join("file")).expect("read"), vec![round; SIZE], "round {round}");
        assert_eq!(fs::metadata(idle.join("file")).expect("stat").mode() & 0o777, 0o600 + u32::from(round));
        assert_eq!((idle.join("gone").exists(), idle.join("made").exists()), (false, true));
        assert_eq!(names(&idle), ["file", "made"]);
        fs::remove_file(idle.join("made")).expect("unlink");
    }
}
