//! A defect ends the request that meets it, with EIO, and nothing else. Times at the edges of what Linux has are no
//! defect.

use std::sync::atomic::Ordering;

use crate::memory_cluster::{Kernel, MemoryCluster, mount};

const ROOT: u64 = 1;
const GETATTR: u32 = 3;
const SETATTR: u32 = 4;
const WRITE: u32 = 16;
const CREATE: u32 = 35;

/// Makes a file and opens it for reading and writing: its inode and its handle.
fn create(kernel: &Kernel, name: &[u8]) -> (u64, u64) {
    let words = [libc::O_RDWR as u32, 0o100644, 0, 0];
    let body = [&words.map(u32::to_ne_bytes).concat(), name, &[0]].concat();
    let (error, answer) = kernel.ask(CREATE, ROOT, &body);
    assert_eq!(error, 0, "create");
    let number = |at: usize| u64::from_ne_bytes(answer[at..at + 8].try_into().unwrap());
    (number(0), number(128))
}

fn write(kernel: &Kernel, (inode, handle): (u64, u64), bytes: &[u8]) -> i32 {
    let (length, flags) = (bytes.len() as u64, libc::O_RDWR as u64);
    let body = [&[handle, 0, length, 0, flags].map(u64::to_ne_bytes).concat(), bytes].concat();
    kernel.ask(WRITE, inode, &body).0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_request_answers_eio_and_ends_nothing_else() {
    let cluster = MemoryCluster::start().await;
    let kernel = Kernel::mount(mount(&cluster).await.filesystem);
    let work = tokio::task::spawn_blocking(move || {
        let file = create(&kernel, b"a");
        assert_eq!(write(&kernel, file, b"before"), 0);
        // On the thread that reads requests, which is the only one.
        cluster.defects_when_writing.store(1, Ordering::SeqCst);
        assert_eq!(write(&kernel, file, b"defect"), libc::EIO);
        assert_eq!(write(&kernel, file, b"behind"), 0);
        // In the work for a request, begun there and on the runtime.
        for request in 0..4 {
            cluster.defects_when_asking.store(1, Ordering::SeqCst);
            assert_eq!(kernel.ask(GETATTR, 1000 + request, &[0; 16]).0, libc::EIO);
            assert_eq!(kernel.ask(GETATTR, 1000 + request, &[0; 16]).0, libc::ESTALE);
        }
        kernel.unmount()
    });
    work.await.unwrap().expect("it ends as an unmount does");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_time_of_linux_can_be_set() {
    const SET_MTIME: u64 = 1 << 5;
    let cluster = MemoryCluster::start().await;
    let kernel = Kernel::mount(mount(&cluster).await.filesystem);
    let work = tokio::task::spawn_blocking(move || {
        let (inode, _) = create(&kernel, b"a");
        for seconds in [i64::MIN, i64::MIN + 1, -1, 0, i64::MAX - 1, i64::MAX] {
            for nanos in [0_u32, 999_999_999] {
                // Which, handle, size, owner of locks, three times, their nanoseconds, and nothing more.
                let long = [SET_MTIME, 0, 0, 0, 0, seconds as u64, 0].map(u64::to_ne_bytes).concat();
                let body = [long, [0, nanos, 0, 0, 0, 0, 0, 0].map(u32::to_ne_bytes).concat()].concat();
                let (error, answer) = kernel.ask(SETATTR, inode, &body);
                assert_eq!(error, 0, "{seconds} s and {nanos} ns");
                let (set, set_nanos) = (&answer[48..56], &answer[68..72]);
                assert_eq!((set, set_nanos), (&seconds.to_ne_bytes()[..], &nanos.to_ne_bytes()[..]));
            }
        }
        kernel.unmount()
    });
    work.await.unwrap().expect("it ends as an unmount does");
}
