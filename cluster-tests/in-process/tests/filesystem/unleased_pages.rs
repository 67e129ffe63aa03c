//! The client drops the pages that no lease covers before it answers the GETATTR that precedes a read.

use std::sync::Arc;

use super::handover_support::RecordingKernel;
use crate::memory_cluster::{Kernel, caller, create, read_write, two_mounts, write};

const GETATTR: u32 = 3;
const READ: u32 = 15;
/// The request names a handle, as it does before a read (FUSE_GETATTR_FH).
const BEFORE_READ: u32 = 1;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_without_a_lease_fall_with_the_answer_that_a_read_waits_for() {
    let (_cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&a, "file").await;
    let other = b.handles.open(caller(), inode, read_write()).await.unwrap();
    let caches = Arc::new(RecordingKernel::default());
    a.set_kernel(caches.clone());
    let kernel = Kernel::mount(a);
    let work = tokio::task::spawn_blocking(move || {
        // Handle, offset, length; no owner of locks, so it fills pages.
        let fill = [handle, 0, 4096, 0, 0].map(u64::to_ne_bytes).concat();
        let dropped = || {
            let body = [&BEFORE_READ.to_ne_bytes()[..], &[0; 4], &handle.to_ne_bytes()].concat();
            assert_eq!(kernel.ask(GETATTR, inode.0, &body).0, 0, "getattr");
            std::mem::take(&mut *caches.pages.lock())
        };
        for _ in 0..2 {
            // This ends the first mount's lease.
            tokio::runtime::Handle::current().block_on(write(&b, other, 0, b"bytes"));
            caches.pages.lock().clear();
            assert_eq!(kernel.ask(READ, inode.0, &fill), (0, b"bytes".to_vec()));
            assert_eq!(dropped(), [inode]);
            assert_eq!(dropped(), [], "they are gone");
        }
        kernel.unmount()
    });
    work.await.unwrap().expect("it ends as an unmount does");
}
