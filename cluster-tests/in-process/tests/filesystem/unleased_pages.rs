//! Pages that the kernel has filled without a lease: it drops them by the answer to the question that it asks before a
//! program gets any of them, because a modification time that it does not have comes with it.

use std::time::Duration;

use crate::memory_cluster::{Kernel, caller, create, read_write, two_mounts, write};
use cairn_proto::ids::InodeId;

const GETATTR: u32 = 3;
const READ: u32 = 15;
/// The question names an open file: the kernel asks for itself (FUSE_GETATTR_FH).
const FOR_ITSELF: u32 = 1;

/// Modification time and TTL that the kernel is told.
fn ask(kernel: &Kernel, inode: InodeId, flags: u32) -> ((u64, u32), Duration) {
    let (error, answer) = kernel.ask(GETATTR, inode.0, &[flags, 0, 0, 0].map(u32::to_ne_bytes).concat());
    assert_eq!(error, 0, "getattr");
    let long = |at: usize| u64::from_ne_bytes(answer[at..at + 8].try_into().unwrap());
    let short = |at: usize| u32::from_ne_bytes(answer[at..at + 4].try_into().unwrap());
    ((long(48), short(68)), Duration::new(long(0), short(8)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_without_a_lease_fall_with_the_answer_that_a_read_waits_for() {
    let (_cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&a, "file").await;
    let other = b.handles.open(caller(), inode, read_write()).await.unwrap();
    // From here on no lease of the first mount covers the file.
    write(&b, other, 0, b"bytes").await;
    let kernel = Kernel::mount(a);
    let work = tokio::task::spawn_blocking(move || {
        // Handle, offset, length; no owner of locks, so it fills pages.
        let body = [handle, 0, 4096, 0, 0].map(u64::to_ne_bytes).concat();
        assert_eq!(kernel.ask(READ, inode.0, &body), (0, b"bytes".to_vec()));
        let (shown, _) = ask(&kernel, inode, 0);
        let told = [ask(&kernel, inode, FOR_ITSELF), ask(&kernel, inode, FOR_ITSELF)];
        for (time, ttl) in told {
            assert!(time != shown && ttl.is_zero(), "{time:?} for {ttl:?}, and programs are shown {shown:?}");
        }
        assert_ne!(told[0], told[1], "new each time");
        assert_eq!(ask(&kernel, inode, 0).0, shown, "programs never see it");
        assert_eq!(ask(&kernel, inode, FOR_ITSELF).0, shown, "they are gone");
        kernel.unmount()
    });
    work.await.unwrap().expect("it ends as an unmount does");
}
