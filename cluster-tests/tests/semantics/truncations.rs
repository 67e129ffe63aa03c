//! Readers that use the page cache beside a truncation on the same mount get the old bytes or fewer, but never zeros.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_cluster_tests::harness::{DevCluster, Raise, SharedMapping, open, size};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, sendfile};

/// Three pages of any size. A truncation inside a page zeroes its rest in place, also on a local disk.
const LENGTH: usize = 3 << 16;
const BYTE: u8 = b'x';

type Reader = (&'static str, fn(&File) -> Vec<u8>);
/// A call that shrinks a file, and the size that it leaves.
type Shrinking = (&'static str, fn(&Path), u64);

const READERS: [Reader; 3] = [
    ("read", read),
    ("sendfile", |file| through_copy(|copy| _ = sendfile(copy, file, Some(&mut 0), LENGTH).expect("sendfile"))),
    // The kernel copies from the mapping, so the end of the file gives EFAULT instead of SIGBUS.
    ("mapping", |file| {
        through_copy(|copy| drop(copy.write_at(SharedMapping::of(file, LENGTH).expect("mmap").bytes_mut(), 0)))
    }),
];

const SHRINKINGS: [Shrinking; 3] = [
    ("O_TRUNC", |path| drop(File::create(path).expect("open")), 0),
    ("ftruncate", |path| open(path).set_len(1 << 16).expect("ftruncate"), 1 << 16),
    (
        "truncate and fallocate",
        |path| {
            let text = CString::new(path.as_os_str().as_bytes()).expect("a path");
            // SAFETY: The path outlives the call.
            assert_eq!(unsafe { libc::truncate(text.as_ptr(), 0) }, 0);
            fallocate(open(path), FallocateFlags::KEEP_SIZE, 0, LENGTH as u64).expect("fallocate");
        },
        0,
    ),
];

fn read(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; LENGTH];
    let length = file.read_at(&mut bytes, 0).expect("read");
    bytes.truncate(length);
    bytes
}

/// Returns what `fill` writes into a local file.
fn through_copy(fill: impl FnOnce(&File)) -> Vec<u8> {
    let copy = tempfile::tempfile().expect("a local file");
    fill(&copy);
    read(&copy)
}

/// Repeats `look` until `shrink` has returned, and returns its first complaint.
fn beside(shrink: impl FnOnce(), look: impl Fn() -> Option<String> + Sync) -> Option<String> {
    let (started, is_over) = (AtomicBool::new(false), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            started.store(true, Ordering::SeqCst);
            std::iter::repeat(()).take_while(|()| !is_over.load(Ordering::SeqCst)).find_map(|()| look())
        });
        while !started.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        let end = Raise(&is_over);
        shrink();
        drop(end);
        reader.join().expect("the reader")
    })
}

#[test]
fn a_cached_reader_gets_no_zeros_beside_a_truncation() {
    let cluster = DevCluster::shared();
    let mut wrong = Vec::new();
    for ((reader, read), (call, shrink, _)) in READERS.into_iter().flat_map(|it| SHRINKINGS.map(|call| (it, call))) {
        let path = cluster.mount(1).join(format!("{reader} beside {call}"));
        // This handle is older than the appender, and therefore uses the page cache.
        let file = open(&path);
        let appender = File::options().append(true).open(&path).expect("open");
        wrong.extend((0..size(12, 50, 500)).find_map(|_| {
            let missing = LENGTH - file.metadata().expect("fstat").len() as usize;
            (&appender).write_all(&vec![BYTE; missing]).expect("append");
            let look = || {
                fadvise(&file, 0, None, Advice::DontNeed).expect("fadvise");
                let zeros = read(&file).iter().filter(|byte| **byte != BYTE).count();
                (zeros > 0).then(|| format!("{reader} beside {call}: {zeros} zeros"))
            };
            beside(|| shrink(&path), look)
        }));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// A follower of a log starts again when it sees a smaller size, and would otherwise get the old lines a second time.
#[test]
fn the_old_bytes_are_gone_once_stat_shows_a_truncation() {
    let cluster = DevCluster::shared();
    let path = cluster.mount(1).join("log");
    for (call, shrink, left) in SHRINKINGS.into_iter().cycle().take(size(60, 150, 1_500)) {
        fs::write(&path, vec![BYTE; LENGTH]).expect("write");
        let file = File::open(&path).expect("open");
        let look = || {
            let (size, length) = (file.metadata().expect("fstat").len(), read(&file).len() as u64);
            (length > size).then(|| format!("{call}: {length} bytes after the size {size}"))
        };
        assert_eq!(beside(|| shrink(&path), look), None);
        assert_eq!(file.metadata().expect("fstat").len(), left);
    }
}
