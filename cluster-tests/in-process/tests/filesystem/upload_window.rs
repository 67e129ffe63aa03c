//! A larger write buffer allows more uploads if blocks are stored quickly, and is still stored within a few seconds.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::settings::MountSettings;
use tokio::time::Instant;

use crate::memory_cluster::{MemoryCluster, create, mount_as, sync, write};

/// Writes a stream while each block takes `put_ms`. Returns the MiB per second on the paused clock, after the first six
/// rounds of uploads, and the time that the buffers then take to drain.
async fn stream(dirty_limit_mib: u64, put_ms: u32) -> (f64, Duration) {
    let cluster = MemoryCluster::start().await;
    cluster.put_ms.store(put_ms, Ordering::SeqCst);
    let settings = MountSettings { dirty_limit_bytes: dirty_limit_mib << 20, ..MountSettings::default() };
    let filesystem = mount_as(&cluster, settings).await.filesystem;
    let (_, handle) = create(&filesystem, "stream").await;
    // All blocks are equal, so the cluster needs little memory.
    let (piece, round, begun) = (vec![7; 1 << 20], Duration::from_millis(put_ms.into()), Instant::now());
    let writing = async {
        let mut offset = 0;
        while begun.elapsed() < round * 11 {
            write(&filesystem, handle, offset, &piece).await;
            offset += 1 << 20;
        }
    };
    let counting = async {
        tokio::time::sleep(round * 13 / 2).await;
        cluster.puts.store(0, Ordering::SeqCst);
        tokio::time::sleep(round * 5).await;
        f64::from(4 * cluster.puts.load(Ordering::SeqCst)) / (round * 5).as_secs_f64()
    };
    let draining = async {
        writing.await;
        let written = Instant::now();
        sync(&filesystem, handle).await.expect("fsync");
        written.elapsed()
    };
    let (rate, drained) = tokio::join!(counting, draining);
    eprintln!("{dirty_limit_mib} MiB, {put_ms} ms for a block: {rate:.0} MiB/s, drained in {drained:?}");
    (rate, drained)
}

#[tokio::test(start_paused = true)]
async fn four_times_the_memory_writes_three_times_as_fast() {
    let ((usual, _), (larger, drained)) = (stream(64, 200).await, stream(256, 200).await);
    assert!(larger >= 3.0 * usual && drained <= Duration::from_secs(3));
}

#[tokio::test(start_paused = true)]
async fn a_large_buffer_drains_within_seconds_if_uploads_are_slow() {
    let (rate, drained) = stream(1024, 1000).await;
    assert!(rate <= 32.0, "eight uploads run at once");
    assert!(drained < Duration::from_millis(4500), "the buffers hold three rounds, and a partial block takes one more");
}
