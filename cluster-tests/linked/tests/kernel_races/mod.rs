//! Reproduces the exceptions to P1 in `docs/guarantees.md` on a FUSE server that has no Cairn code and always responds
//! correctly. Delayed responses force the order of events. Mounting needs root.
//!
//! Each anomaly must occur on the Linux releases that its test names. Other releases may give the correct result
//! instead. On all of them, no third result is accepted, and the anomaly must end when the racing call returns.

mod mount;

use std::fmt::Debug;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use cairn_cluster_tests::harness::pass_in_guest;
use fuser::{FopenFlags, INodeNo};
use rustix::fs::{Advice, AtFlags, FallocateFlags, StatxFlags, fadvise, fallocate, statx};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use crate::support_kernel::{HOUR, SOON};
use mount::{BYTE, Mount, NAME};

/// The release on which most anomalies were observed.
const DOCUMENTED_RELEASE: &str = "7.3.";
/// The releases that have the anomalies which Linux 7.3 can lack. `old_kernels` runs their tests there.
const OLDER_RELEASES: &[&str] = &["6.1.", "6.12."];
const CACHED: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE;
const DIRECT: FopenFlags = FopenFlags::FOPEN_DIRECT_IO;
/// The size that the kernel has seen last when a race begins.
const OLD: u64 = 100;
/// The number of bytes that a read asks for.
const READ_BYTES: u64 = 1000;

#[track_caller]
fn assert_anomaly<T: PartialEq + Debug>(seen: T, anomaly: T, correct: &[T]) {
    assert_anomaly_of(&[DOCUMENTED_RELEASE], seen, anomaly, correct);
}

#[track_caller]
fn assert_anomaly_of<T: PartialEq + Debug>(releases: &[&str], seen: T, anomaly: T, correct: &[T]) {
    assert!(!correct.contains(&anomaly));
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    if releases.iter().any(|prefix| release.starts_with(prefix)) {
        assert_eq!(seen, anomaly, "Linux {release} does not behave as docs/guarantees.md says");
    } else {
        assert!(seen == anomaly || correct.contains(&seen), "{seen:?} is neither {anomaly:?} nor one of {correct:?}");
        eprintln!("Linux {release}: saw {seen:?}; the anomaly is {anomaly:?}");
    }
}

/// A mount that permits no caching of attributes, and whose file another client has just resized from [`OLD`].
fn resized_elsewhere(size: u64, open_flags: FopenFlags) -> Mount {
    let mount = Mount::new(OLD, Duration::ZERO, open_flags);
    mount.resize_elsewhere(size);
    mount
}

fn size(file: &File) -> u64 {
    file.metadata().unwrap().len()
}

fn size_from_server(file: &File) -> u64 {
    statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::SIZE).unwrap().stx_size
}

fn read(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; READ_BYTES as usize];
    let length = file.read_at(&mut bytes, 0).unwrap();
    bytes.truncate(length);
    bytes
}

fn read_length(file: &File) -> u64 {
    read(file).len() as u64
}

#[test]
fn without_a_race_another_clients_size_is_seen() {
    for new in [50, 200] {
        assert_eq!(size(resized_elsewhere(new, CACHED).file()), new);
        assert_eq!(read(resized_elsewhere(new, CACHED).file()), vec![BYTE; new as usize]);
    }
}

#[test]
fn stat_during_growth_shows_an_old_size() {
    for open_flags in [CACHED, DIRECT] {
        for operation in ["setattr", "fallocate"] {
            let mount = resized_elsewhere(200, open_flags);
            let growth = mount.start(operation, move |file| match operation {
                "setattr" => file.set_len(300).unwrap(),
                _ => fallocate(file, FallocateFlags::empty(), 0, 300).unwrap(),
            });
            // This is all that a server can do, and it does not help.
            mount.invalidate_attributes();
            let seen = [size(mount.file()), size_from_server(mount.file())];
            growth.finish();
            seen.into_iter().for_each(|seen| assert_anomaly(seen, OLD, &[200, 300]));
            assert_eq!(size(mount.file()), 300);
        }
    }
}

/// A server cannot avoid the anomaly by delaying GETATTR during a truncate: here it has decided on the response before
/// the truncate begins.
#[test]
fn stat_shows_an_old_size_even_if_it_reached_the_server_before_the_truncate() {
    let mount = resized_elsewhere(200, CACHED);
    let stat = mount.start("getattr", size);
    let truncate = mount.start("setattr", |file| file.set_len(300).unwrap());
    let seen = stat.finish();
    truncate.finish();
    assert_anomaly(seen, OLD, &[200, 300]);
    assert_eq!(size(mount.file()), 300);
}

#[test]
fn stat_during_a_shrinking_truncate_is_correct() {
    let mount = resized_elsewhere(200, CACHED);
    let truncate = mount.start("setattr", |file| file.set_len(20).unwrap());
    let seen = size(mount.file());
    truncate.finish();
    assert!([200, 20].contains(&seen), "{seen}");
}

#[test]
fn cached_read_ends_at_an_old_size_after_an_invalidation() {
    let mount = resized_elsewhere(200, CACHED);
    let reading = mount.start("getattr", read_length);
    mount.invalidate_attributes();
    assert_anomaly(reading.finish(), OLD, &[200]);
    assert_eq!(read_length(mount.file()), 200);
}

#[test]
fn cached_read_ends_at_an_old_size_during_an_extending_write() {
    let mount = resized_elsewhere(200, CACHED);
    // The write goes to another page, so that the read does not wait for it.
    let write = mount.start("write", |file| file.write_all_at(&[BYTE], 1 << 20).unwrap());
    let seen = read_length(mount.file());
    write.finish();
    assert_anomaly(seen, OLD, &[200, READ_BYTES]);
    assert_eq!(read_length(mount.file()), READ_BYTES);
}

#[test]
fn cached_read_ends_at_an_old_size_during_a_truncate() {
    for (elsewhere, target) in [(200, 300), (200, 150), (50, 300), (50, 20)] {
        let mount = resized_elsewhere(elsewhere, CACHED);
        let truncate = mount.start("setattr", move |file| file.set_len(target).unwrap());
        let seen = read(mount.file());
        truncate.finish();
        assert_anomaly(seen.len() as u64, OLD, &[elsewhere, target]);
        assert!(seen.iter().skip(elsewhere as usize).all(|byte| *byte == 0), "only zeros follow the real end");
        assert_eq!(read_length(mount.file()), target);
    }
}

#[test]
fn direct_read_during_a_truncate_is_correct() {
    let mount = resized_elsewhere(200, DIRECT);
    let truncate = mount.start("setattr", |file| file.set_len(300).unwrap());
    let seen = read_length(mount.file());
    truncate.finish();
    assert!([200, 300].contains(&seen), "{seen}");
}

/// This is no exception to P1, because a server can prevent it. Cairn does so in
/// `fuse_adapter/caches/attribute_changes.rs`. Linux 7.3 can instead make the first `stat` wait for the write.
#[test]
fn size_goes_back_during_a_write_unless_the_server_invalidates_it() {
    let two_stats = |invalidates: bool| {
        let mount = Mount::new(OLD, HOUR, CACHED);
        let write = mount.start("write", |file| file.write_all_at(&[BYTE], 299).unwrap());
        if invalidates {
            mount.invalidate_attributes();
        }
        let seen = [size_from_server(mount.file()), size(mount.file())];
        write.finish();
        assert_eq!(size(mount.file()), 300);
        seen
    };
    let ordered = [[OLD, OLD], [OLD, 300], [300, 300]];
    assert_anomaly_of(OLDER_RELEASES, two_stats(false), [300, OLD], &ordered);
    let seen = two_stats(true);
    assert!(ordered.contains(&seen), "{seen:?}");
}

#[test]
fn name_stays_visible_until_its_unlink_returns() {
    let mount = Mount::new(OLD, HOUR, CACHED);
    let (path, notifier) = (mount.path(), mount.notifier());
    let unlink = mount.start("unlink", move |_| fs::remove_file(path).unwrap());
    // The server has removed the name. Its notification needs the directory's lock, which the unlink holds.
    let notification = std::thread::spawn(move || notifier.inval_entry(INodeNo::ROOT, NAME.as_ref()));
    std::thread::sleep(Duration::from_millis(300));
    let (notified, visible) = (notification.is_finished(), mount.path().try_exists().unwrap());
    unlink.finish();
    notification.join().unwrap().unwrap();
    assert_anomaly((notified, visible), (false, true), &[(true, false), (false, false)]);
    assert!(!mount.path().try_exists().unwrap());
}

/// The server does not implement RENAME, and the lookup of the target looks like that of a `stat`. A server can prevent
/// the success only if it can tell its callers apart, as in `fuse_adapter/caches/found_names.rs`.
#[test]
fn a_rename_succeeds_without_a_request_if_the_file_moves_between_its_lookups() {
    let mount = Mount::new(OLD, HOUR, CACHED);
    let target = mount.rename_elsewhere("claimed");
    assert_anomaly(fs::rename(mount.path(), target).is_ok(), true, &[false]);
}

/// Stores into a mapping of a file, removes the mapping, and then prints a byte.
const UNMAP: &str = "
import ctypes, os, sys
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
page = ctypes.c_void_p(libc.mmap(None, ctypes.c_size_t(1), 3, 1, os.open(sys.argv[1], os.O_RDWR), ctypes.c_long(0)))
ctypes.memset(page, 1, 1)
libc.munmap(page, ctypes.c_size_t(1))
os.write(1, b'.')
";

/// FUSE has no request for `mmap`, for a store or for `munmap`. A server therefore learns of a store only from its WRITE,
/// and cannot publish it if `munmap` returns first.
#[test]
fn munmap_waits_for_its_pages_only_from_linux_6_16() {
    let mount = Mount::new(OLD, HOUR, CACHED);
    let (returned, has_returned) = mpsc::channel();
    // A waiting `munmap` locks the address space of its process, which therefore cannot be that of the server.
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-c", UNMAP]).arg(mount.path()).stdout(Stdio::piped());
    let unmapping = mount.start("write", move |_| {
        let mut child = python.spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        returned.send(()).unwrap();
        assert!(child.wait().unwrap().success());
    });
    let has_waited = has_returned.recv_timeout(SOON / 6).is_err();
    unmapping.finish();
    assert_eq!(has_waited, is_at_least(6, 16));
}

fn is_at_least(major: u32, minor: u32) -> bool {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    Vec::from_iter(release.split(['.', '-']).take(2).map(|part| part.parse::<u32>().unwrap())) >= vec![major, minor]
}

/// Sets the scheduling policy of this thread and of the threads that it starts.
fn schedule(policy: i32, sched_priority: i32) {
    // SAFETY: The parameters outlive the call.
    let result = unsafe { libc::sched_setscheduler(0, policy, &libc::sched_param { sched_priority }) };
    assert_eq!(result, 0, "sched_setscheduler: {}", std::io::Error::last_os_error());
}

/// Runs this thread and those that it starts on one processor, ahead of all threads with the normal policy.
fn take_a_processor() {
    let mut one = CpuSet::new();
    one.set(sched_getcpu());
    sched_setaffinity(None, &one).unwrap();
    schedule(libc::SCHED_FIFO, 1);
}

/// A thread that learns a new size zeroes the cached bytes beyond it, and then drops all pages. It does not check
/// whether the file has grown while it was waiting for the last page.
#[test]
fn a_stat_that_wakes_after_an_append_zeroes_the_appended_bytes() {
    take_a_processor();
    // The first round pages this program in, and the `stat` can run while that waits for a disk.
    read_beside_a_late_stat();
    let seen = read_beside_a_late_stat();
    schedule(libc::SCHED_OTHER, 0);
    assert_anomaly_of(OLDER_RELEASES, seen, 0, &[BYTE]);
}

/// Returns the appended byte.
fn read_beside_a_late_stat() -> u8 {
    let last_page = 64 << 10;
    let (mount, end) = (Mount::new(last_page + OLD, HOUR, CACHED), last_page + 2 * OLD);
    fadvise(mount.file(), 0, None, Advice::Random).unwrap();
    let byte_at = |offset| {
        move |file: &File| {
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset).map(|()| byte[0]).unwrap()
        }
    };
    mount.resize_elsewhere_unnoticed(end);
    let (first, last) = (mount.start("read", byte_at(0)), mount.start("read", byte_at(last_page)));
    let file = mount.file().clone();
    let stat = std::thread::spawn(move || {
        schedule(libc::SCHED_OTHER, 0);
        size_from_server(&file)
    });
    std::thread::sleep(Duration::from_millis(300));
    last.finish();
    mount.file().write_all_at(&[BYTE], end).unwrap();
    // The `stat` now runs until it waits for the first page.
    std::thread::sleep(Duration::from_millis(300));
    let seen = byte_at(end)(mount.file());
    first.finish();
    stat.join().unwrap();
    assert_eq!(byte_at(end)(mount.file()), BYTE);
    seen
}

mod old_kernels {
    #[test]
    fn the_limits_of_each_version_are_as_documented() {
        let tests = [
            "kernel_races::a_stat_that_wakes_after_an_append_zeroes_the_appended_bytes",
            "kernel_races::munmap_waits_for_its_pages_only_from_linux_6_16",
            "kernel_races::size_goes_back_during_a_write_unless_the_server_invalidates_it",
        ];
        for kernel in ["6.1", "6.12"] {
            super::pass_in_guest(kernel, 0, &tests);
        }
    }
}
