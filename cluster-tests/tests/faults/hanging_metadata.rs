//! The disk of a metadata server hangs, while its process and its network stay alive.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, FileSystem, LoopDisk, Shape, said, wait_until, write_synced};

const BOUND: Duration = Duration::from_secs(60);
/// The longest stall that the guarantees allow if the leader's disk hangs.
const LONGEST_STALL: Duration = Duration::from_secs(15);

/// Returns the exit code and the output of `status --check`.
fn check(cluster: &DevCluster) -> (i32, String) {
    said(&mut cluster.command(&["status", "--check"]))
}

/// Waits until `status` names the server and its disk, and checks that no other metadata server may stop.
fn is_reported(cluster: &DevCluster, name: &str) {
    let (stall, disk) = (format!("{name} has stalled"), cluster.data().join(name).display().to_string());
    wait_until("the report of the stall", BOUND, || {
        let (code, text) = check(cluster);
        code == 3 && text.contains(&stall) && text.contains(&disk)
    });
    for other in cluster.metadata_servers_except(name) {
        cluster.assert_refused(&["node", "may-stop", &other], &disk);
    }
    cluster.administer(&["node", "may-stop", name]);
}

/// Writes and syncs numbered files until `wait` returns, and returns their number. No write may fail or stall too long.
fn write_until(directory: &Path, wait: impl FnOnce()) -> u32 {
    let (waiting, ended) = channel::<()>();
    std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            let mut files = 0;
            while ended.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
                let (begun, name) = (Instant::now(), u32::to_string(&files));
                write_synced(directory.join(&name), &name);
                assert!(begun.elapsed() <= LONGEST_STALL, "a write took {:?}", begun.elapsed());
                files += 1;
            }
            files
        });
        wait();
        drop(waiting);
        writer.join().expect("the writes succeed")
    })
}

#[test]
fn applications_continue_and_the_reports_name_the_disk() {
    let (names, mut mounted) = (["meta1", "meta2", "meta3"], Vec::new());
    let cluster = DevCluster::on_data(Shape { meta: 3, ..Shape::of(1) }, |data, _| {
        mounted.extend(names.map(|name| LoopDisk::mount(FileSystem::Ext4, 1024, &data.join(name))));
    });
    // The disks must be unmounted before the cluster removes its directory.
    let disks = mounted;
    let freeze = |name: &str| disks[names.iter().position(|other| *other == name).expect("a server")].freeze();
    let (old, second) = (cluster.leader(), cluster.add_mount());
    let pid = cluster.pid(&old);

    let frozen = freeze(&old);
    let files = write_until(&cluster.mount(1), || {
        wait_until("another leader", BOUND, || {
            cluster.try_status().and_then(|it| it.leader).is_some_and(|it| it != old)
        });
    });
    for name in (0..files).map(|file| file.to_string()) {
        assert_eq!(fs::read_to_string(second.join(&name)).expect("read"), name);
    }
    is_reported(&cluster, &old);
    drop(frozen);
    cluster.wait_healthy();
    assert_eq!(cluster.pid(&old), pid, "the server has exited");

    // The cluster is idle now, so no change reveals this stall.
    let [hanging, stopped] = <[String; 2]>::try_from(cluster.metadata_servers_except(&cluster.leader())).expect("two");
    let frozen = freeze(&hanging);
    is_reported(&cluster, &hanging);
    cluster.kill9(&stopped);
    wait_until("the report that nothing can be committed", BOUND, || {
        let (code, text) = check(&cluster);
        code == 4 && text.contains(&format!("{hanging} has stalled"))
    });
    drop(frozen);
    write_synced(cluster.mount(1).join("after"), b"after");
    assert_eq!(fs::read(second.join("after")).expect("read"), b"after");
}
