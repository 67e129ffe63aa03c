//! The client finds the pages that may have been stale for a second, and makes the kernel drop them.

use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{caller, create_synced, read, read_only, two_mounts, write};
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::InodeId;
use tokio::time::sleep;

use super::handover_support::{RecordingKernel, SECOND};

async fn fill_pages(reader: &Arc<Filesystem>, inode: InodeId, handle: u64) {
    reader.cache.pages().reads_into_pages(inode);
    read(reader, handle).await;
}

#[tokio::test(start_paused = true)]
async fn pages_without_a_lease_are_overdue_after_a_second() {
    let (cluster, writer, reader) = two_mounts().await;
    let kernel = Arc::new(RecordingKernel::default());
    reader.set_kernel(kernel.clone());
    let (inode, written) = create_synced(&writer, "file", &[1; 20_000]).await;
    let handle = reader.handles.open(caller(), inode, read_only()).await.expect("open");
    // The file changes while the read is waiting for its block.
    let stalled = cluster.block_reads.lock().await;
    write(&writer, written, 0, b"a").await;
    tokio::join!(fill_pages(&reader, inode, handle), async {
        sleep(Duration::from_millis(100)).await;
        write(&writer, written, 0, b"b").await;
        drop(stalled);
    });
    kernel.pages.lock().clear();

    sleep(SECOND * 9 / 10).await;
    assert_eq!(reader.cache.pages().overdue(), []);
    reader.cache.pages().drop_overdue(inode).await;
    assert!(kernel.pages.lock().is_empty());
    sleep(SECOND / 10).await;
    assert_eq!(reader.cache.pages().overdue(), [inode]);
    reader.cache.pages().drop_overdue(inode).await;
    assert_eq!(*kernel.pages.lock(), [inode]);
    assert!(!reader.cache.pages().has_unleased_pages(inode));
}

#[tokio::test(start_paused = true)]
async fn a_read_that_obtains_a_lease_leaves_no_overdue_pages() {
    let (_cluster, writer, reader) = two_mounts().await;
    let (inode, written) = create_synced(&writer, "file", b"old").await;
    let handle = reader.handles.open(caller(), inode, read_only()).await.expect("open");
    write(&writer, written, 0, b"new").await;
    writer.handles.release(written);
    sleep(10 * SECOND).await;
    fill_pages(&reader, inode, handle).await;
    sleep(2 * SECOND).await;
    assert_eq!(reader.cache.pages().overdue(), []);
    assert!(reader.cache.pages().has_unleased_pages(inode), "the read began without a lease");
}
