//! A client with the defaults of a large machine is replaced while all its FUSE threads are in use.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use cairn_cluster_tests::harness::{Raise, open, wait_until};
use cairn_runtime::machine::TEST_MACHINE;

use super::client::{BOUND, Client, small_cluster};

const THREADS: usize = 16;

/// Waits until each FUSE thread of the current client has served a request, which changes the thread's name.
fn wait_for_all_threads(client: &Client) {
    let directory = format!("/proc/{}/task", client.pid());
    wait_until("a request on each FUSE thread", BOUND, || {
        let threads = fs::read_dir(&directory).expect("the client's threads").flatten();
        let names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
        names.filter(|name| name.trim() == "fuse-reader").count() == THREADS
    });
}

/// Writes numbered records until `stop` is set, and returns them.
fn write_records(file: &File, stop: &AtomicBool) -> Vec<u8> {
    let mut written = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let offset = written.len() as u64;
        file.write_all_at(&offset.to_le_bytes(), offset).expect("write");
        written.extend(offset.to_le_bytes());
        sleep(Duration::from_millis(10));
    }
    file.sync_all().expect("fsync");
    written
}

#[test]
fn sixteen_fuse_threads_lose_no_write_in_a_handover_or_a_crash() {
    let (cluster, machine) = (small_cluster(), Some((TEST_MACHINE, "64,256")));
    let mut client = Client::with_variable(&cluster, machine, &["--supervise"]);
    let files: [File; THREADS] = std::array::from_fn(|number| open(&client.point.join(number.to_string())));
    let stop = &AtomicBool::new(false);
    let written = scope(|scope| {
        let stopping = Raise(stop);
        let writers = files.each_ref().map(|file| scope.spawn(move || write_records(file, stop)));
        wait_for_all_threads(&client);
        client.reload();
        client.wait_until_supervised();
        wait_for_all_threads(&client);
        client.kill();
        wait_for_all_threads(&client);
        drop(stopping);
        writers.map(|writer| writer.join().expect("no call has failed"))
    });
    for (number, written) in written.iter().enumerate() {
        assert!(fs::read(cluster.mount(1).join(number.to_string())).expect("read") == *written, "file {number}");
    }
    assert_eq!(client.log().matches("fuse_threads=16").count(), 3);
}

/// The kernel fails a WRITE with EIO if a killed thread takes it, and its buffer is not resident.
#[test]
fn request_buffers_become_resident_when_a_file_is_opened_for_writing() {
    let (cluster, machine) = (small_cluster(), Some((TEST_MACHINE, "64,256")));
    fs::write(cluster.mount(1).join("file"), "").expect("write");
    let client = Client::with_variable(&cluster, machine, &[]);
    let (path, status) = (client.point.join("file"), format!("/proc/{}/status", client.pid()));
    let resident_kib = || -> usize {
        let status = fs::read_to_string(&status).expect("the client's status");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("its memory");
        line.trim_end_matches("kB").trim().parse().expect("a number")
    };
    fs::read(&path).expect("read");
    let before = resident_kib();
    let _file = File::options().write(true).open(&path).expect("open");
    // The rest of the client may return some memory meanwhile.
    let (after, expected) = (resident_kib(), before + (THREADS - 4) * 1024);
    assert!(after >= expected, "{before} KiB before the open, and {after} KiB after it");
}
