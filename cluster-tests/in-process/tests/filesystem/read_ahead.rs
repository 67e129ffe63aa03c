//! Read-ahead fetches what a stream will need, fetches it once, and stays within the client's memory.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create, impatient, mount_as, one_mount, read_only, read_write, sync, write,
};
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::SnapshotFile;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::tunables::Tunables;
use tokio::time::{Instant, sleep};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Returns a part of a file's contents, in which every word is different.
fn contents(inode: InodeId, range: Range<u64>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
    range.step_by(8).for_each(|at| bytes.extend_from_slice(&(inode.0 << 32 | at).to_le_bytes()));
    bytes
}

/// Files that one client has written, and another client that has read nothing.
struct Library {
    cluster: Arc<MemoryCluster>,
    reader: Arc<Filesystem>,
    files: Vec<InodeId>,
}

impl Library {
    async fn of(sizes: &[u64], memory: u64) -> Self {
        let ((cluster, writer), mut files) = (one_mount().await, Vec::new());
        for (number, size) in sizes.iter().enumerate() {
            let (inode, handle) = create(&writer, &number.to_string()).await;
            for at in (0..*size).step_by(MIB as usize) {
                write(&writer, handle, at, &contents(inode, at..(at + MIB).min(*size))).await;
            }
            sync(&writer, handle).await.expect("fsync");
            writer.handles.release(handle);
            files.push(inode);
        }
        sleep(Duration::from_secs(5)).await;
        let settings = MountSettings { read_memory_bytes: memory as usize, ..impatient(false) };
        Self { reader: mount_as(&cluster, settings).await.filesystem, cluster, files }
    }

    /// Opens a file and queries all its extents.
    async fn open(&self, file: usize) -> u64 {
        let number = self.reader.handles.open(caller(), self.files[file], read_only()).await.expect("open");
        let handle = self.reader.handles.handle(number).expect("a handle");
        self.reader.reader.seek(RequestId::random(), &handle, 0, false).await.expect("SEEK_HOLE");
        number
    }

    /// Reads a range in pieces, as the FUSE adapter does. Returns how many pieces were not in memory.
    async fn read(&self, number: u64, range: Range<u64>, piece: u64) -> usize {
        let (handle, mut waits) = (self.reader.handles.handle(number).expect("a handle"), 0);
        for at in range.step_by(piece as usize) {
            let data =
                match self.reader.reader.try_read(&self.reader.handles.handle(number).expect("open"), at, piece as u32)
                {
                    Some(data) => data.to_vec(),
                    None => {
                        waits += 1;
                        self.reader.reader.read(RequestId::random(), &handle, at, piece as u32).await.expect("read")
                    }
                };
            assert!(data == contents(handle.file().inode, at..at + piece), "wrong data at {at}");
            sleep(Duration::from_millis(1)).await;
        }
        waits
    }

    /// Returns the bytes that were fetched since the previous call.
    fn fetched(&self) -> u64 {
        self.cluster.got_bytes.swap(0, Ordering::SeqCst)
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_waits_only_at_its_beginning_and_its_window_is_limited() {
    let library = Library::of(&[64 * MIB], 96 * MIB).await;
    let handle = library.open(0).await;
    assert_eq!(library.read(handle, 0..MIB, 128 * KIB).await, 8);
    assert_eq!(library.fetched(), MIB, "a record of this size causes no read-ahead");
    assert_eq!(library.read(handle, MIB..16 * MIB, 128 * KIB).await, 1);
    assert_eq!(library.fetched(), 23 * MIB, "the window is half of what was read");
    assert_eq!(library.read(handle, 16 * MIB..44 * MIB, 128 * KIB).await, 0);
    assert_eq!(library.fetched(), 36 * MIB, "the window has 16 MiB");
    assert_eq!(library.read(handle, 44 * MIB..64 * MIB, 128 * KIB).await, 0);
    assert_eq!(library.fetched(), 4 * MIB);
}

/// Opens a file of 8 MiB without querying its extents, and reads its first 2 MiB. Its pages of extents end at 3 and
/// after 6 MiB.
async fn paged_stream() -> (Library, u64) {
    Tunables {
        block_bytes: 64 * KIB,
        pack_below_bytes: 64 * KIB,
        read_ahead_bytes: 256 * KIB,
        extent_window_bytes: 3 * MIB,
        extents_per_message: 64,
        spare_extents: 48,
        ..Tunables::PRODUCTION
    }
    .install();
    let library = Library::of(&[8 * MIB], 96 * MIB).await;
    library.cluster.extents_at_once.store(u32::MAX, Ordering::SeqCst);
    let handle = library.reader.handles.open(caller(), library.files[0], read_only()).await.expect("open");
    library.read(handle, 0..2 * MIB, 64 * KIB).await;
    (library, handle)
}

#[tokio::test(start_paused = true)]
async fn a_stream_queries_each_page_of_extents_once_and_does_not_wait_for_it() {
    let (library, handle) = paged_stream().await;
    let queries = library.cluster.queries();
    library.cluster.latency_ms.store(2, Ordering::SeqCst);
    assert_eq!(library.read(handle, 2 * MIB..8 * MIB, 64 * KIB).await, 0);
    assert_eq!(library.cluster.queries() - queries, 2);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_overtakes_its_query_waits_for_the_extents() {
    let (library, handle) = paged_stream().await;
    library.cluster.latency_ms.store(20, Ordering::SeqCst);
    assert!(library.read(handle, 2 * MIB..8 * MIB, 64 * KIB).await > 0);
    assert_eq!(library.fetched(), 8 * MIB);
}

#[tokio::test(start_paused = true)]
async fn a_stream_in_a_snapshot_does_not_wait_for_its_extents() {
    let (library, _) = paged_stream().await;
    let (reader, inode) = (library.reader.snapshots(), library.files[0]);
    let snapshot = library.cluster.create_snapshot("/", "s").await;
    let written = library.reader.handles.open(caller(), inode, read_write()).await.expect("open");
    write(&library.reader, written, 4 * MIB, b"new").await;
    sync(&library.reader, written).await.expect("fsync");
    let file = SnapshotFile::open(reader, RequestId::random(), snapshot, inode).await.expect("open");
    library.cluster.latency_ms.store(2, Ordering::SeqCst);
    for at in (0..8 * MIB).step_by(64 << 10) {
        let begun = Instant::now();
        let data = file.read(reader, RequestId::random(), at, 64 << 10).await.expect("read");
        assert!(data == contents(inode, at..at + 64 * KIB), "wrong data at {at}");
        assert!(begun.elapsed() < Duration::from_millis(4), "the read at {at} has waited for a round trip");
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_of_extents_that_was_queried_ahead_hides_no_later_write() {
    for is_own in [false, true] {
        let (library, handle) = paged_stream().await;
        let (queries, mut at) = (library.cluster.queries(), 2 * MIB);
        while library.cluster.queries() == queries {
            library.read(handle, at..at + 64 * KIB, 64 * KIB).await;
            at += 64 * KIB;
        }
        assert_eq!(at, 3 * MIB - 3 * 256 * KIB + 64 * KIB, "a page is queried less than three windows ahead");
        let other = mount_as(&library.cluster, impatient(false)).await.filesystem;
        let writer = if is_own { &library.reader } else { &other };
        let written = writer.handles.open(caller(), library.files[0], read_write()).await.expect("open");
        write(writer, written, 4 * MIB, b"new").await;
        sync(writer, written).await.expect("fsync");
        library.read(handle, at..4 * MIB, 64 * KIB).await;
        let handle = library.reader.handles.handle(handle).expect("a handle");
        assert_eq!(library.reader.reader.read(RequestId::random(), &handle, 4 * MIB, 3).await.expect("read"), b"new");
    }
}

#[tokio::test(start_paused = true)]
async fn many_streams_fetch_their_data_once_and_share_the_budget() {
    const STREAMS: u64 = 16;
    for memory in [MIB, 24 * MIB] {
        let library = Library::of(&[4 * MIB; STREAMS as usize], memory).await;
        let (mut handles, mut fetched, mut waits) = (Vec::new(), 0, 0);
        for file in 0..library.files.len() {
            handles.push(library.open(file).await);
        }
        for at in (0..4 * MIB).step_by(64 * KIB as usize) {
            for handle in &handles {
                waits += library.read(*handle, at..at + 64 * KIB, 64 * KIB).await * usize::from(at > 2 * MIB);
            }
            fetched += library.fetched();
            assert!(fetched <= STREAMS * (at + 64 * KIB) + memory / 3 * 2, "{fetched} bytes at {at}");
        }
        assert_eq!(fetched, STREAMS * 4 * MIB);
        assert_eq!(waits == 0, memory > MIB, "{waits} reads have waited with {memory} bytes of memory");
    }
}

#[tokio::test(start_paused = true)]
async fn unread_data_outlasts_random_reads_until_its_stream_is_idle() {
    for (pause, waits) in [(20, 0), (70, 1)] {
        let library = Library::of(&[16 * MIB, 16 * MIB], 6 * MIB).await;
        let (stream, other) = (library.open(0).await, library.open(1).await);
        library.read(stream, 0..8 * MIB, 128 * KIB).await;
        sleep(Duration::from_secs(pause)).await;
        library.fetched();
        for at in (0..64).map(|number| number * 37 % 64 * 256 * KIB) {
            library.read(other, at..at + 128 * KIB, 128 * KIB).await;
        }
        assert_eq!(library.fetched(), 8 * MIB, "random reads fetch only what they read");
        assert_eq!(library.read(stream, 8 * MIB..9 * MIB, 128 * KIB).await, waits, "after {pause} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_passes_the_header_fetches_a_small_file_whole() {
    let library = Library::of(&[MIB, MIB + 8, MIB, MIB], 96 * MIB).await;
    for (file, at, end, fetched) in [(0, 0, 33, 1024), (1, 0, 33, 48), (2, 0, 32, 32), (3, 48, 64, 16)] {
        library.read(library.open(file).await, at * KIB..end * KIB, (end - at) * KIB).await;
        assert_eq!(library.fetched(), fetched * KIB, "file {file}");
    }
    assert_eq!(library.read(library.open(0).await, 0..MIB, 128 * KIB).await, 0);
    assert_eq!(library.cluster.gets.load(Ordering::SeqCst), 4);
}

#[tokio::test(start_paused = true)]
async fn readers_of_one_file_share_its_fetches_and_only_the_beginning_of_a_long_stream_is_cached() {
    let library = Library::of(&[32 * MIB], 18 * MIB).await;
    let (first, second) = (library.open(0).await, library.open(0).await);
    tokio::join!(library.read(first, 0..32 * MIB, 128 * KIB), async {
        sleep(Duration::from_millis(2)).await;
        library.read(second, 0..32 * MIB, 128 * KIB).await
    });
    let fetched = library.fetched();
    assert!((32 * MIB..33 * MIB).contains(&fetched), "{fetched}");
    assert_eq!(library.read(library.open(0).await, 9 * MIB..10 * MIB, MIB).await, 0, "the beginning is cached");
    assert_eq!(library.read(library.open(0).await, 30 * MIB..31 * MIB, MIB).await, 1, "the rest is not");
}

#[tokio::test(start_paused = true)]
async fn a_failed_prefetch_fails_no_read() {
    let library = Library::of(&[8 * MIB], 96 * MIB).await;
    let handle = library.open(0).await;
    library.read(handle, 0..2 * MIB, 128 * KIB).await;
    library.cluster.failing_reads.store(2, Ordering::SeqCst);
    assert!(library.read(handle, 2 * MIB..8 * MIB, 128 * KIB).await > 0);
    assert_eq!(library.fetched(), 8 * MIB);
}

/// Two results can have the same address only if neither is a copy.
#[tokio::test(start_paused = true)]
async fn prefetched_data_is_copied_only_for_a_read_that_spans_blocks() {
    let library = Library::of(&[16 * MIB], 96 * MIB).await;
    let number = library.open(0).await;
    library.read(number, 0..8 * MIB - 8 * KIB, 8 * KIB).await;
    let handle = library.reader.handles.handle(number).expect("a handle");
    for (at, is_shared) in [(8 * MIB - 8 * KIB, true), (8 * MIB - 8 * KIB + 1, false), (8 * MIB + 1, true)] {
        let awaited = library.reader.reader.read_pages(RequestId::random(), &handle, at, 8 << 10).await.expect("read");
        let cached = library.reader.reader.try_read_pages(&handle, at, 8 << 10).expect("in memory");
        let expected = contents(library.files[0], at / KIB * KIB..at / KIB * KIB + 9 * KIB);
        assert!(awaited == cached && cached == expected[(at % KIB) as usize..][..8 << 10], "wrong data at {at}");
        assert_eq!(awaited.as_ptr() == cached.as_ptr(), is_shared, "at {at}");
    }
}

/// Reads a stream while each fetch takes `get_ms`, with blocks and windows of a sixteenth of their size. Returns the
/// time that 64 blocks in the middle take on the paused clock, and the number of blocks that are then read ahead.
async fn delayed_stream(memory: u64, get_ms: u32) -> (Duration, u64) {
    const BLOCK: u64 = 256 * KIB;
    Tunables { block_bytes: BLOCK, pack_below_bytes: BLOCK, read_ahead_bytes: 4 * BLOCK, ..Tunables::PRODUCTION }
        .install();
    let library = Library::of(&[208 * BLOCK], memory).await;
    let handle = library.open(0).await;
    library.cluster.get_ms.store(get_ms, Ordering::SeqCst);
    library.read(handle, 0..72 * BLOCK, BLOCK / 2).await;
    let begun = Instant::now();
    library.read(handle, 72 * BLOCK..136 * BLOCK, BLOCK / 2).await;
    let took = begun.elapsed();
    sleep(Duration::from_secs(2)).await;
    let ahead = library.fetched() / BLOCK - 136;
    eprintln!("{} MiB, {get_ms} ms for a block: 64 blocks in {took:?}, {ahead} ahead", memory / MIB);
    (took, ahead)
}

#[tokio::test(start_paused = true)]
async fn four_times_the_memory_reads_three_times_as_fast() {
    let (usual, larger) = (delayed_stream(96 * MIB, 200).await, delayed_stream(384 * MIB, 200).await);
    assert!(larger.0 * 3 <= usual.0);
    assert_eq!((usual.1, larger.1), (4, 16));
}

#[tokio::test(start_paused = true)]
async fn a_slow_stream_keeps_the_usual_window_and_a_fast_one_has_a_limit() {
    assert_eq!(delayed_stream(6144 * MIB, 600).await.1, 4);
    assert_eq!(delayed_stream(6144 * MIB, 0).await.1, 64);
}
