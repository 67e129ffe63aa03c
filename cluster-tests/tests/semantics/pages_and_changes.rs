//! Applications continuously fill the page cache of a file while its data changes in every way that bypasses the cache.
//! A read that starts after such a change has returned must see the change.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_cluster_tests::harness::{DevCluster, size};
use rustix::fs::{FallocateFlags, fallocate};

use crate::ranges::copy;

const LENGTH: usize = 655_360;
/// Threads that read.
const READERS: usize = 3;

/// An asynchronous write's context (io_setup(2)), and its only place.
struct Submissions(libc::c_ulong);

/// `struct iocb` of <linux/aio_abi.h>.
#[repr(C)]
#[derive(Default)]
struct ControlBlock {
    data: u64,
    key: u32,
    flags: i32,
    operation: u16,
    priority: i16,
    file: u32,
    buffer: u64,
    bytes: u64,
    offset: i64,
    reserved: u64,
    more_flags: u32,
    event_file: u32,
}

/// `struct io_event`.
#[repr(C)]
#[derive(Default)]
struct Event {
    data: u64,
    block: u64,
    result: i64,
    result2: i64,
}

const IOCB_CMD_PWRITE: u16 = 1;

impl Submissions {
    fn new() -> Self {
        let mut context: libc::c_ulong = 0;
        // SAFETY: writes the context, which outlives the call.
        let result = unsafe { libc::syscall(libc::SYS_io_setup, 1, &raw mut context) };
        assert_eq!(result, 0, "io_setup: {}", std::io::Error::last_os_error());
        Self(context)
    }

    /// Returns when the write has completed.
    fn write(&self, file: &File, bytes: &[u8]) {
        let mut block = ControlBlock {
            operation: IOCB_CMD_PWRITE,
            file: file.as_raw_fd().cast_unsigned(),
            buffer: bytes.as_ptr() as u64,
            bytes: bytes.len() as u64,
            ..ControlBlock::default()
        };
        let blocks = [&raw mut block];
        // SAFETY: the block and the bytes are there until the event has come, which is waited for below.
        let submitted = unsafe { libc::syscall(libc::SYS_io_submit, self.0, 1, blocks.as_ptr()) };
        assert_eq!(submitted, 1, "io_submit: {}", std::io::Error::last_os_error());
        let mut event = Event::default();
        let no_bound = std::ptr::null::<libc::timespec>();
        loop {
            // SAFETY: writes one event, which outlives the call.
            let events = unsafe { libc::syscall(libc::SYS_io_getevents, self.0, 1, 1, &raw mut event, no_bound) };
            if events == 1 {
                break;
            }
            assert_eq!(std::io::Error::last_os_error().kind(), std::io::ErrorKind::Interrupted);
        }
        assert_eq!(event.result, bytes.len() as i64, "what was written");
    }
}

impl Drop for Submissions {
    fn drop(&mut self) {
        // SAFETY: nothing is on its way in it.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}

fn open(path: &Path, flags: i32) -> File {
    File::options().read(true).write(true).create(true).truncate(false).custom_flags(flags).open(path).expect("open")
}

#[test]
fn what_changes_past_the_pages_is_read_by_the_next_call() {
    let cluster = DevCluster::shared();
    let (path, there) = (cluster.mount(1).join("file"), cluster.add_mount().join("file"));
    let (file, direct) = (open(&path, 0), open(&path, libc::O_DIRECT));
    let (source, submissions) = (open(&cluster.mount(1).join("source"), 0), Submissions::new());
    file.set_len(LENGTH as u64).expect("truncate");
    let ways: [(&str, &dyn Fn(u8) -> u8); 6] = [
        ("io_submit", &|byte| {
            submissions.write(&direct, &vec![byte; LENGTH]);
            byte
        }),
        ("pwrite with O_DIRECT", &|byte| {
            direct.write_all_at(&vec![byte; LENGTH], 0).expect("write");
            byte
        }),
        ("copy_file_range", &|byte| {
            source.write_all_at(&vec![byte; LENGTH], 0).expect("write");
            copy(&source, &file, LENGTH as u64);
            byte
        }),
        ("a hole", &|_| {
            fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, LENGTH as u64).expect("punch");
            0
        }),
        ("truncate, twice", &|_| {
            file.set_len(0).and_then(|()| file.set_len(LENGTH as u64)).expect("truncate");
            0
        }),
        ("the other mount", &|byte| {
            open(&there, 0).write_all_at(&vec![byte; LENGTH], 0).expect("write");
            byte
        }),
    ];
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..READERS {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    // What it sees is not looked at: it fills pages.
                    let _ = std::fs::read(&path);
                }
            });
        }
        let mut old = Vec::new();
        for round in 0..size(10, 60, 1_000) {
            for (place, (way, change)) in ways.iter().enumerate() {
                // Asynchronous writes are what Linux leaves to the mount.
                for time in 0..if place == 0 { 10 } else { 1 } {
                    let expected = change(((round * 31 + place * 10 + time) % 250 + 1) as u8);
                    let seen = std::fs::read(&path).expect("read");
                    if let Some(at) = seen.iter().position(|byte| *byte != expected) {
                        old.push(format!("{way}, round {round}: {} at {at} instead of {expected}", seen[at]));
                    } else if seen.len() != LENGTH {
                        old.push(format!("{way}, round {round}: {} bytes", seen.len()));
                    }
                }
            }
        }
        stop.store(true, Ordering::Relaxed);
        assert!(old.is_empty(), "old bytes were read {} times:\n{}", old.len(), old.join("\n"));
    });
}
