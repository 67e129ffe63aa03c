//! A lookup that the kernel finishes late must not bring back a name that another client has removed meanwhile.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use cairn_cluster_tests::harness::{DevCluster, Shape, open, wait_until};

const BOUND: Duration = Duration::from_secs(30);
/// This is longer than the TTL of any directory entry.
const EXPIRY: Duration = Duration::from_millis(1300);

/// Starts `work` on a new thread, and returns once that thread has blocked uninterruptibly or has finished.
fn until_blocked(work: impl FnOnce() + Send + 'static) -> std::thread::JoinHandle<()> {
    let (started, id) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        started.send(rustix::thread::gettid().as_raw_nonzero()).expect("the test waits");
        work();
    });
    let stat = format!("/proc/{}/stat", id.recv().expect("the thread starts"));
    let is_blocked = || fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") D "));
    wait_until("a blocked thread", BOUND, || thread.is_finished() || is_blocked());
    thread
}

#[test]
fn a_lookup_that_waits_for_a_page_does_not_revive_a_removed_name() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (here, there) = (cluster.mount(1).join("file"), cluster.add_mount().join("file"));
    fs::write(&there, vec![7; 1 << 20]).and_then(|()| open(&there).sync_all()).expect("write");
    // The first open ends the writer's lease. The second open uses the page cache once the file is no longer shared.
    drop(File::open(&here).expect("open"));
    std::thread::sleep(3 * EXPIRY);
    let file = std::sync::Arc::new(File::open(&here).expect("open"));

    let frozen: Vec<_> = cluster.chunk_servers().iter().map(|name| cluster.freeze(name)).collect();
    let reading = file.clone();
    let read = until_blocked(move || reading.read_exact_at(&mut [0], 0).expect("read"));
    open(&there).set_modified(SystemTime::UNIX_EPOCH).expect("utime");
    std::thread::sleep(EXPIRY);
    // The new time in the response makes the kernel wait for the page that is being read.
    let path = here.clone();
    let lookup = until_blocked(move || drop(fs::metadata(path)));
    assert!(!read.is_finished() && !lookup.is_finished(), "the lookup waits for the page");

    fs::remove_file(&there).expect("unlink");
    std::thread::sleep(EXPIRY);
    drop(frozen);
    read.join().and_then(|()| lookup.join()).expect("the threads finish");
    assert_eq!(fs::metadata(&here).map(drop).map_err(|error| error.kind()), Err(ErrorKind::NotFound));
}
