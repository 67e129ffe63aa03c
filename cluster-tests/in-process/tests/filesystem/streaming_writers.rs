//! Clients that write their own parts of one file at the same time take turns with the exclusive lease. The blocks are
//! small here, but a block holds as many writes as a real block holds writes of 64 KiB.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, caller, create, mount, one_mount, read_write, sync, truncate, write};
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::tunables::Tunables;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

const PIECE_BYTES: usize = 256;
const BLOCK_PIECES: usize = 64;

/// A file that several clients have open for writing.
struct SharedFile {
    cluster: Arc<MemoryCluster>,
    inode: InodeId,
    writers: Vec<(Arc<Filesystem>, u64)>,
    /// The number of writes that each client makes.
    pieces: usize,
}

fn piece(number: usize) -> Vec<u8> {
    (number as u32 + 1).to_le_bytes().repeat(PIECE_BYTES / 4)
}

impl SharedFile {
    async fn new(clients: usize, pieces: usize) -> Self {
        let block_bytes = (BLOCK_PIECES * PIECE_BYTES) as u64;
        Tunables { block_bytes, pack_below_bytes: block_bytes / 16, inline_bytes: 16, ..Tunables::PRODUCTION }
            .install();
        let (cluster, first) = one_mount().await;
        let (inode, handle) = create(&first, "checkpoint").await;
        let mut writers = vec![(first, handle)];
        for _ in 1..clients {
            let other = mount(&cluster).await.filesystem;
            let handle = other.handles.open(caller(), inode, read_write()).await.expect("open");
            writers.push((other, handle));
        }
        cluster.jitter_ms.store(2, Ordering::SeqCst);
        Self { cluster, inode, writers, pieces }
    }

    /// Writes and syncs the part of one client, with a pause of a millisecond after every `burst` writes. Returns the
    /// duration of the longest write.
    async fn write_part(&self, client: usize, burst: usize) -> Duration {
        let (filesystem, handle) = &self.writers[client];
        let mut longest = Duration::ZERO;
        for number in client * self.pieces..(client + 1) * self.pieces {
            let begun = Instant::now();
            write(filesystem, *handle, (number * PIECE_BYTES) as u64, &piece(number)).await;
            longest = longest.max(begun.elapsed());
            if number % burst == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        }
        sync(filesystem, *handle).await.expect("fsync");
        longest
    }

    /// Writes all parts at the same time and checks the file. Returns the number of commits and the longest write.
    async fn write_all(&self, burst: usize) -> (usize, Duration) {
        let longest = join_all((0..self.writers.len()).map(|client| self.write_part(client, burst))).await;
        let expected: Vec<u8> = (0..self.writes()).flat_map(piece).collect();
        assert!(self.cluster.contents(self.inode) == expected, "the file differs from what was written");
        let commits = self.cluster.attributes(self.inode).data_version.0 as usize;
        let (writes, puts) = (self.writes(), self.cluster.puts.load(Ordering::SeqCst));
        eprintln!("{writes} writes took {commits} commits and {puts} blocks; the longest writes took {longest:?}");
        (commits, longest.into_iter().max().expect("a writer"))
    }

    fn writes(&self) -> usize {
        self.writers.len() * self.pieces
    }
}

#[tokio::test(start_paused = true)]
async fn streaming_writers_buffer_whole_blocks() {
    for (clients, is_preallocated) in [(2, false), (2, true), (4, false)] {
        let file = SharedFile::new(clients, 64 * BLOCK_PIECES).await;
        if is_preallocated {
            truncate(&file.writers[0].0, file.inode, (file.writes() * PIECE_BYTES) as u64).await;
        }
        let (commits, longest) = file.write_all(8).await;
        assert!(commits < file.writes() / 16, "{commits} commits");
        let puts = file.cluster.puts.load(Ordering::SeqCst) as usize;
        assert!(puts < file.writes() / 12, "{puts} blocks");
        // A turn takes up to 80 ms. A write can wait for two rounds, if its request for the lease is refused.
        assert!(longest < clients as u32 * Duration::from_millis(160), "a write waited for {longest:?}");
    }
}

/// Each writer uses whole turns, so that a round through the queue takes longer than a request waits in it.
#[tokio::test(start_paused = true)]
async fn a_long_queue_delays_no_write_for_long() {
    let file = SharedFile::new(80, 2 * BLOCK_PIECES).await;
    // So many opens make the file contended, and writers take no turns with a contended file.
    sleep(Duration::from_secs(5)).await;
    let (_, longest) = file.write_all(1).await;
    assert!(ATTEMPT_TIMEOUT / 2 <= longest && longest < 3 * ATTEMPT_TIMEOUT, "a write waited for {longest:?}");
}

#[tokio::test(start_paused = true)]
async fn a_reader_does_not_wait_for_a_turn_to_end() {
    let file = SharedFile::new(2, 32 * BLOCK_PIECES).await;
    let reader = mount(&file.cluster).await.filesystem;
    let stats = async {
        for _ in 0..8 {
            sleep(Duration::from_millis(400)).await;
            let begun = Instant::now();
            reader.reader.attributes(RequestId::random(), file.inode).await.expect("stat");
            assert!(begun.elapsed() < Duration::from_millis(100), "stat took {:?}", begun.elapsed());
        }
    };
    let ((commits, _), ()) = tokio::join!(file.write_all(1), stats);
    assert!(commits < file.writes() / 4, "the writers did not return to taking turns: {commits} commits");
}

#[tokio::test(start_paused = true)]
async fn writers_take_turns_again_under_a_new_leader() {
    let file = SharedFile::new(3, 64 * BLOCK_PIECES).await;
    let failover = async {
        sleep(Duration::from_millis(500)).await;
        file.cluster.change_leader().await;
    };
    let ((commits, _), ()) = tokio::join!(file.write_all(8), failover);
    assert!(commits < file.writes() / 12, "{commits} commits");
}
