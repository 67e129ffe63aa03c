//! A change of a grant loses no write that the old grant has allowed.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, Stopped, sync, wait_until};

const BOUND: Duration = Duration::from_secs(60);

/// Runs a command while a program writes numbered files. Returns how many it has closed, and whether a call has failed.
fn write_during(cluster: &DevCluster, directory: &Path, command: &[&str]) -> (usize, bool) {
    let (written, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let has_failed = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) && written.load(Ordering::Relaxed) < 5_000 {
                if fs::write(directory.join(written.load(Ordering::Relaxed).to_string()), "data").is_err() {
                    return true;
                }
                written.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
            false
        });
        wait_until("buffered files", BOUND, || written.load(Ordering::Relaxed) >= 50);
        cluster.administer(command);
        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("the writer")
    });
    (written.into_inner(), has_failed)
}

fn missing(directory: &Path, written: usize) -> Vec<usize> {
    let is_stored = |number: &usize| fs::read(directory.join(number.to_string())).is_ok_and(|data| data == b"data");
    (0..written).filter(|number| !is_stored(number)).collect()
}

#[test]
fn a_busy_client_stores_its_files_before_it_loses_a_right() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    fs::create_dir(cluster.mount(1).join("elsewhere")).expect("mkdir");
    let changes: [&[&str]; 4] =
        [&["add", "--read-only"], &["add", "--squash-root"], &["add", "--folder", "/elsewhere"], &["remove"]];
    for (number, change) in changes.into_iter().enumerate() {
        let name = format!("guest{number}");
        let mount = OwnMount::nearby(&cluster, &name, &cluster.issue(&name), &[]);
        fs::create_dir(mount.point().join(&name)).expect("mkdir");
        let (written, _) = write_during(&cluster, &mount.point().join(&name), &[&["grant"], change, &[&name]].concat());
        assert_eq!(missing(&cluster.mount(1).join(&name), written), [0; 0], "{change:?}");
        assert!(fs::write(mount.point().join(&name).join("late"), "x").is_err(), "{change:?}");
    }
}

#[test]
fn a_further_right_or_a_repeated_grant_disturbs_no_program() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = OwnMount::nearby(&cluster, "guest", &cluster.issue("guest"), &[]);
    let mut locked = File::create(mount.point().join("locked")).expect("create");
    locked.lock().expect("lock");
    for name in ["further", "repeated"] {
        fs::create_dir(mount.point().join(name)).expect("mkdir");
        let (written, has_failed) =
            write_during(&cluster, &mount.point().join(name), &["grant", "add", "guest", "--manage"]);
        assert_eq!((missing(&cluster.mount(1).join(name), written), has_failed), (Vec::new(), false));
    }
    locked.write_all(b"data").and_then(|()| locked.sync_all()).expect("the descriptor works");
    assert!(File::open(cluster.mount(1).join("locked")).expect("open").try_lock().is_err(), "the lock is lost");
}

#[test]
fn a_grant_stays_while_a_paused_client_has_changes() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts("session_ms=6000,exclusive_lease_ms=3000"));
    let mount = OwnMount::nearby(&cluster, "guest", &cluster.issue("guest"), &[]);
    let data = "buffered".repeat(20_000);
    // Without a chunk server, the client cannot store the data before it is frozen.
    let stopped = cluster.freeze("chunk1");
    fs::write(mount.point().join("file"), &data).expect("a buffered write");
    let frozen = Stopped::new(mount.pid());
    drop(stopped);
    let narrow = ["grant", "add", "guest", "--read-only"];
    cluster.assert_refused(&narrow, "cairnctl session evict --session");
    wait_until("the expiry of the session", BOUND, || cluster.log("meta1").contains("silence="));
    cluster.assert_refused(&narrow, "cairnctl session evict --session");
    drop(frozen);

    sync(mount.point());
    assert!(fs::read(cluster.mount(1).join("file")).expect("read") == data.as_bytes());
    cluster.administer(&narrow);
}
