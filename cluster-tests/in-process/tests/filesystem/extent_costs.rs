//! The cost of seeks and reads in fragmented files, counted in queries and in extents that the leader reads. The cost
//! of a call must not depend on the number of extents in the file.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::memory_cluster::{MemoryCluster, caller, create, mount, read_only, read_write, sync, write};
use cairn_client::filesystem::Filesystem;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::AllocateMode;
use cairn_proto::tunables::{Tunables, tunables};
use rand::RngExt;

/// The distance between the starts of two pieces. Each piece contains its number in eight bytes.
const STRIDE: u64 = 16;
const CALLS: u64 = 200;

/// A fragmented file, and a client that has not written it.
struct Fragmented {
    cluster: Arc<MemoryCluster>,
    filesystem: Arc<Filesystem>,
    inode: InodeId,
    handle: u64,
}

#[derive(Debug, PartialEq, Eq)]
struct Cost {
    queries: u64,
    extents: u64,
}

impl Fragmented {
    /// Creates a file of `pieces` pieces. If `has_holes` is false, further extents fill the space between the pieces.
    async fn new(pieces: u64, has_holes: bool) -> Self {
        let cluster = MemoryCluster::start().await;
        cluster.extents_at_once.store(u32::MAX, Ordering::SeqCst);
        let writer = mount(&cluster).await.filesystem;
        let (inode, written) = create(&writer, "file").await;
        for shift in if has_holes { &[0][..] } else { &[0, 8] } {
            for number in 0..pieces {
                write(&writer, written, number * STRIDE + shift, &number.to_be_bytes()).await;
            }
            writer
                .writeback
                .flush(RequestId::random(), &writer.handles.handle(written).expect("open"))
                .await
                .expect("close");
            sync(&writer, written).await.expect("fsync");
        }
        writer.handles.release(written);
        assert_eq!(writer.shut_down().await, Ok(()));
        let filesystem = mount(&cluster).await.filesystem;
        let handle = filesystem.handles.open(caller(), inode, read_only()).await.expect("open");
        Self { cluster, filesystem, inode, handle }
    }

    async fn cost_of(&self, calls: impl Future<Output = ()>) -> Cost {
        let (queries, extents) = (self.cluster.queries(), self.cluster.queried_extents());
        calls.await;
        let cost =
            Cost { queries: self.cluster.queries() - queries, extents: self.cluster.queried_extents() - extents };
        eprintln!("{cost:?}");
        cost
    }

    async fn seek(&self, offset: u64, data: bool) -> u64 {
        let handle = self.filesystem.handles.handle(self.handle).expect("open");
        self.filesystem.reader.seek(RequestId::random(), &handle, offset, data).await.expect("seek")
    }

    /// Seeks to the start and to the end of each piece.
    async fn walk(&self, pieces: impl IntoIterator<Item = u64>) {
        for start in pieces.into_iter().map(|number| number * STRIDE) {
            assert_eq!(self.seek(start.saturating_sub(8), true).await, start);
            assert_eq!(self.seek(start, false).await, start + 8);
        }
    }

    /// Reads `count` pieces in each call, beginning at each of `firsts`.
    async fn read(&self, firsts: impl IntoIterator<Item = u64>, count: u64) {
        let handle = self.filesystem.handles.handle(self.handle).expect("open");
        for first in firsts {
            let length = (count * STRIDE - 8) as u32;
            let bytes =
                self.filesystem.reader.read(RequestId::random(), &handle, first * STRIDE, length).await.expect("read");
            let expected = (first..first + count).flat_map(|number| [number.to_be_bytes(), [0; 8]]).flatten();
            assert!(bytes.into_iter().eq(expected.take(length as usize)), "the pieces at {first} differ");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_cost_of_a_call_is_the_same_in_a_file_of_ten_times_as_many_extents() {
    let most = size(12_000, 100_000, 1_000_000) as u64;
    // The smaller file fits into the cache, and the larger file does not.
    let open_file_extents = Tunables::PRODUCTION.open_file_extents.min(most as usize / 8);
    Tunables { open_file_extents, ..Tunables::PRODUCTION }.install();
    let (spare, page) = (tunables().spare_extents as u64, tunables().extents_per_message as u64);
    let mut dice = Seed::new("extent_costs").rng(0);
    for pieces in [most / 10, most] {
        let file = Fragmented::new(pieces, true).await;
        let mut random = || Vec::from_iter((0..CALLS).map(|_| dice.random_range(0..pieces)));

        let start = file.cost_of(file.walk(0..CALLS)).await;
        assert!(start.queries <= 6 && start.extents <= 2 * CALLS, "the first seeks among {pieces}: {start:?}");
        // A call that happens to continue a cached range fetches more, so the bound has a margin.
        for cost in [file.cost_of(file.read(random(), 1)).await, file.cost_of(file.walk(random())).await] {
            assert!(cost.queries <= CALLS + 10, "random calls among {pieces}: {cost:?}");
            assert!(cost.extents <= 2 * spare * CALLS, "random calls among {pieces}: {cost:?}");
        }
        let reads = (0..pieces / 100).map(|number| number * 100);
        for cost in [file.cost_of(file.walk(0..pieces)).await, file.cost_of(file.read(reads, 100)).await] {
            assert!(cost.queries <= 20 + 2 * pieces / page, "a pass over {pieces}: {cost:?}");
            assert!(cost.extents <= pieces + pieces / 2, "a pass over {pieces}: {cost:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_gets_all_its_extents_from_one_query_and_keeps_them() {
    let file = Fragmented::new(1000, true).await;
    file.read([0], 1).await;
    let spare = tunables().spare_extents as u64;
    assert_eq!(file.cost_of(file.read([10], 500)).await, Cost { queries: 1, extents: 500 + spare });
    assert_eq!(file.cost_of(file.read(0..510 + spare, 1)).await, Cost { queries: 0, extents: 0 });
}

#[tokio::test(start_paused = true)]
async fn seeks_for_a_distant_hole_walk_the_file_once_and_see_a_new_hole() {
    const PIECES: u64 = 2000;
    Tunables { open_file_extents: 100, extents_per_message: 50, ..Tunables::PRODUCTION }.install();
    let file = Fragmented::new(PIECES, false).await;
    let mut dice = Seed::new("distant_hole").rng(0);
    let seeks = async {
        for _ in 0..CALLS {
            assert_eq!(file.seek(dice.random_range(0..PIECES * STRIDE), false).await, PIECES * STRIDE);
        }
    };
    let cost = file.cost_of(seeks).await;
    assert!((PIECES..3 * PIECES).contains(&cost.extents), "{cost:?}");

    let other = mount(&file.cluster).await.filesystem;
    let handle = other.handles.open(caller(), file.inode, read_write()).await.expect("open");
    let (handle, last) = (other.handles.handle(handle).expect("open"), (PIECES - 1) * STRIDE);
    other.updates.allocate(caller(), &handle, (last, 1), AllocateMode::Punch, true).await.expect("fallocate");
    assert_eq!(file.seek(last - 100, false).await, last);
}
