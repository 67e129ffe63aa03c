//! A slow read of a file that another client overwrites meanwhile may take 5 s before it starts again.

use std::time::Duration;

use crate::memory_cluster::{caller, create_synced, read, read_only, sync, two_mounts, write};
use tokio::time::{Instant, sleep, sleep_until};

/// This is too much data for an inline commit.
const FILE_BYTES: usize = 20_000;
static OLD: [u8; FILE_BYTES] = [1; FILE_BYTES];
static NEW: [u8; FILE_BYTES] = [2; FILE_BYTES];

/// Returns the result of a read for which no block arrives before `delay` has passed.
async fn read_during_an_overwrite(delay: Duration) -> Vec<u8> {
    let (cluster, writer, reader) = two_mounts().await;
    let (inode, written) = create_synced(&writer, "file", &OLD).await;
    let stalled = cluster.block_reads.lock().await;
    let handle = reader.handles.open(caller(), inode, read_only()).await.expect("open");
    let end = Instant::now() + delay;
    let overwrite = async {
        sleep(Duration::from_millis(200)).await;
        write(&writer, written, 0, &NEW).await;
        sync(&writer, written).await.expect("fsync");
        assert!(end > Instant::now() + Duration::from_secs(2), "the overwrite was delayed by the read");
        sleep_until(end).await;
        drop(stalled);
    };
    tokio::join!(read(&reader, handle), overwrite).0
}

#[tokio::test(start_paused = true)]
async fn a_read_of_less_than_five_seconds_finishes_with_the_old_data() {
    assert!(read_during_an_overwrite(Duration::from_millis(4500)).await == OLD);
}

#[tokio::test(start_paused = true)]
async fn a_longer_read_starts_again_and_returns_the_new_data() {
    assert!(read_during_an_overwrite(Duration::from_millis(7000)).await == NEW);
}
