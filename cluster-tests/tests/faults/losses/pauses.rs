//! A client keeps its buffered changes and its locks while it is frozen, and while the servers cannot store them.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Shape, open, wait_for};

use super::support::{
    BEYOND_LEASE, BEYOND_SESSION, BOUND, LONG_SESSIONS, SHORT_SESSIONS, assert_contains, assert_still_locked, lock,
    sync,
};

fn result(number: usize) -> Vec<u8> {
    format!("result {number:02} ").repeat(1000).into_bytes()
}

/// A job closes many files and is frozen. Another client looks only at the job's progress file.
fn a_frozen_client_keeps_everything(timeouts: &'static str, pause: Duration) {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(timeouts));
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    for directory in ["job", "logs"] {
        fs::create_dir(here.join(directory)).expect("mkdir");
    }
    fs::write(here.join("job/settings"), "old settings").expect("write");
    let (locked, mut progress) = (lock(&here.join("job/lock")), open(&here.join("logs/progress")));
    sync(&here).expect("fsync");
    fs::metadata(there.join("logs/progress")).expect("stat");

    fs::create_dir(here.join("job/results")).expect("mkdir");
    for number in 0..50 {
        fs::write(here.join(format!("job/results/{number}")), result(number)).expect("write");
    }
    fs::write(here.join("job/settings"), "new settings").expect("write");
    progress.write_all(b"done").expect("write");
    let (frozen, begun) = (cluster.freeze("mount1"), Instant::now());
    fs::metadata(there.join("logs/progress")).expect("a frozen client does not block others");
    sleep(pause.saturating_sub(begun.elapsed()));
    drop(frozen);

    progress.sync_all().expect("fsync of the file that the other client has seen");
    sync(&here.join("job")).expect("fsync of the directory");
    for mount in [&there, &here] {
        (0..50).for_each(|number| assert_contains(&mount.join(format!("job/results/{number}")), &result(number)));
        assert_contains(&mount.join("job/settings"), b"new settings");
        assert_contains(&mount.join("logs/progress"), b"done");
    }
    assert_still_locked(&locked, &there.join("job/lock"));
}

#[test]
fn closed_files_and_locks_survive_a_freeze_beyond_the_lease() {
    a_frozen_client_keeps_everything(LONG_SESSIONS, BEYOND_LEASE);
}

#[test]
fn closed_files_and_locks_survive_a_freeze_beyond_the_session() {
    a_frozen_client_keeps_everything(SHORT_SESSIONS, BEYOND_SESSION);
}

/// A healthy client has closed files that it cannot store, because the named servers are frozen. Another client asks for
/// one of the files, and must wait for the new data.
fn an_outage_costs_a_writer_nothing(cluster: &DevCluster, servers: &[String]) {
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    // The first upload gets the partition table and a share of the write reserve.
    fs::write(here.join("first"), vec![1; 1 << 20]).and_then(|()| sync(&here.join("first"))).expect("write");
    let locked = lock(&here.join("lock"));
    let files = [("wanted", 2), ("unrelated", 3)].map(|(name, byte)| (name, vec![byte; 1 << 18]));
    let handles = files.each_ref().map(|(name, _)| open(&here.join(name)));
    sync(&here).expect("fsync");

    let seen = scope(|scope| {
        let frozen = Vec::from_iter(servers.iter().map(|name| cluster.freeze(name)));
        scope.spawn(move || {
            sleep(BEYOND_SESSION);
            drop(frozen);
        });
        for (mut handle, (_, data)) in handles.into_iter().zip(&files) {
            handle.write_all(data).expect("write");
        }
        fs::metadata(there.join("wanted")).expect("stat").len()
    });

    for (name, data) in &files {
        sync(&here.join(name)).expect("fsync");
        assert_contains(&there.join(name), data);
    }
    assert_still_locked(&locked, &there.join("lock"));
    assert_eq!(seen, 1 << 18, "the lease of a healthy client was revoked");
}

#[test]
fn a_writer_survives_an_outage_of_the_chunk_servers() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD }.with_timeouts(SHORT_SESSIONS));
    an_outage_costs_a_writer_nothing(&cluster, &["chunk1", "chunk2"].map(str::to_owned));
}

#[test]
fn a_writer_survives_an_outage_of_the_raft_followers() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::of(1) }.with_timeouts(SHORT_SESSIONS));
    an_outage_costs_a_writer_nothing(&cluster, &cluster.metadata_servers_except(&cluster.leader()));
}

#[test]
fn a_full_quota_costs_a_frozen_client_nothing() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(LONG_SESSIONS));
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    fs::create_dir_all(there.join("home/frozen")).and_then(|()| sync(&there)).expect("mkdir");
    cluster.administer(&["quota", "set", "/home", "--bytes", "4M"]);
    let mut filler = File::create(there.join("home/filler")).expect("create");
    let (locked, mut file) = (lock(&here.join("lock")), open(&here.join("home/frozen/file")));
    file.sync_all().expect("fsync");

    file.write_all(&result(0)).expect("write");
    drop(file);
    let frozen = cluster.freeze("mount1");
    let refusal = wait_for("the quota to fill up", BOUND, || {
        filler.write_all(&vec![7; 1 << 20]).and_then(|()| filler.sync_all()).err()
    });
    assert_eq!(refusal.kind(), ErrorKind::QuotaExceeded);
    sleep(BEYOND_LEASE);
    drop(frozen);

    sync(&here.join("home/frozen/file")).expect("a quota refuses no acknowledged write");
    sync(&here.join("home/frozen")).expect("fsync of the directory");
    assert_contains(&there.join("home/frozen/file"), &result(0));
    assert_still_locked(&locked, &there.join("lock"));
}
