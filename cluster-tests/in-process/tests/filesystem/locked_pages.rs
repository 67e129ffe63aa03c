//! Linux keeps the pages of a READ or WRITE locked until the client responds, and an invalidation waits for locked
//! pages. A request that waits for another client must not block a recall that the other client is waiting for.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, caller, create, mount, name, read_write, sync, two_mounts, write};
use async_trait::async_trait;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use futures::future::join_all;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

const PIECE_BYTES: usize = 256;
const PIECES: usize = 120;
const CLIENTS: usize = 3;

/// A kernel with a single page, whose threads are scheduled late at random.
struct LockingKernel {
    page: tokio::sync::Mutex<()>,
    dice: Mutex<StdRng>,
    /// The durations of the next invalidations, last first. Further invalidations have random durations.
    durations: Mutex<Vec<Duration>>,
}

impl LockingKernel {
    fn of(filesystem: &Filesystem, dice: StdRng) -> Arc<Self> {
        let kernel = Arc::new(Self { page: Default::default(), dice: Mutex::new(dice), durations: Mutex::default() });
        filesystem.set_kernel(kernel.clone());
        kernel
    }

    async fn delay(&self, most_ms: u64) {
        let delay = Duration::from_millis(self.dice.lock().random_range(0..=most_ms));
        sleep(delay).await;
    }

    async fn write(&self, filesystem: &Filesystem, (inode, handle): (InodeId, u64), number: usize) {
        self.delay(2).await;
        let _locked = self.page.lock().await;
        self.delay(2).await;
        let write = KernelWrite {
            inode,
            handle,
            offset: (number * PIECE_BYTES) as u64,
            past_pages: false,
            stores_mapping: false,
            append: false,
            direct: false,
            synchronous: false,
        };
        let written = super::handover_support::kernel_write(filesystem, write, &piece(number)).await;
        assert_eq!(written, Ok(PIECE_BYTES as u32));
    }
}

#[async_trait]
impl KernelCaches for LockingKernel {
    async fn invalidate_attributes(&self, _inode: InodeId) {}
    fn invalidate_acls(&self, _inode: InodeId) {}
    async fn invalidate_names(&self, _directory: InodeId) {}
    async fn invalidate_pages(&self, _inode: InodeId) {
        let planned = self.durations.lock().pop();
        match planned {
            Some(duration) => sleep(duration).await,
            None => self.delay(100).await,
        }
        drop(self.page.lock().await);
    }
    async fn invalidate_range(&self, inode: InodeId, _offset: u64, _length: u64) -> bool {
        self.invalidate_pages(inode).await;
        true
    }
    async fn begin_to_invalidate_pages(&self, _inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        gone();
    }
    async fn knows(&self, _inode: InodeId) -> bool {
        true
    }
    fn expected_directory(&self, _parent: InodeId, _name: &Name) -> Option<InodeId> {
        None
    }
}

fn piece(number: usize) -> Vec<u8> {
    (number as u32 + 1).to_le_bytes().repeat(PIECE_BYTES / 4)
}

#[tokio::test(start_paused = true)]
async fn writers_with_locked_pages_do_not_deadlock() {
    let seed = Seed::new("locked_pages");
    let cluster = MemoryCluster::start().await;
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let filesystem = mount(&cluster).await.filesystem;
        let kernel = LockingKernel::of(&filesystem, seed.rng(number as u64));
        clients.push((filesystem, kernel));
    }
    let (reader, mut dice) = (mount(&cluster).await.filesystem, seed.rng(CLIENTS as u64));
    cluster.jitter_ms.store(3, Ordering::SeqCst);
    let expected: Vec<u8> = (0..CLIENTS * PIECES).flat_map(piece).collect();
    for round in 0..size(40, 200, 2000) {
        let (inode, created) = create(&clients[0].0, &round.to_string()).await;
        clients[0].0.handles.release(created);
        let mut handles = Vec::new();
        for (filesystem, _) in &clients {
            handles.push(filesystem.handles.open(caller(), inode, read_write()).await.expect("open"));
        }
        let parts = clients.iter().zip(handles).enumerate().map(async |(client, ((filesystem, kernel), handle))| {
            for number in client * PIECES..(client + 1) * PIECES {
                kernel.write(filesystem, (inode, handle), number).await;
            }
            sync(filesystem, handle).await.expect("fsync");
            filesystem.handles.release(handle);
        });
        // A query recalls the lease again while the recall for the next writer's turn is still running.
        let stats = async {
            loop {
                sleep(Duration::from_millis(dice.random_range(0..1000))).await;
                reader.reader.attributes(RequestId::random(), inode).await.expect("stat");
            }
        };
        tokio::select! {
            _ = join_all(parts) => {}
            () = stats => {}
        }
        assert!(cluster.contents(inode) == expected, "file {round} differs from what was written");
    }
}

/// Makes two recalls of an exclusive lease overlap, and lets their invalidations take these numbers of milliseconds.
/// Returns how long the second recall takes.
async fn second_of_two_recalls(first_ms: u64, second_ms: u64) -> Duration {
    let (_cluster, holder, other) = two_mounts().await;
    let (inode, handle) = create(&holder, "file").await;
    other.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.expect("lookup");
    holder.handles.release(handle);
    sleep(Duration::from_secs(5)).await;
    let handle = holder.handles.open(caller(), inode, read_write()).await.expect("open");
    write(&holder, handle, 0, b"buffered").await;
    let kernel = LockingKernel::of(&holder, Seed(0).rng(0));
    *kernel.durations.lock() = [second_ms, first_ms].map(Duration::from_millis).into();
    // The removal of the last name needs a recall of its own, which also asks whether the file is open.
    let removal = async {
        sleep(Duration::from_millis(10)).await;
        let begun = Instant::now();
        other.names.unlink(caller(), InodeId::ROOT, name("file")).await.expect("unlink");
        begun.elapsed()
    };
    let (attributes, took) = tokio::join!(other.reader.attributes(RequestId::random(), inode), removal);
    assert_eq!(attributes.expect("stat").size, 8);
    assert!(kernel.durations.lock().is_empty(), "both recalls have invalidated the pages");
    sync(&holder, handle).await.expect("the session has survived");
    took
}

/// A READ that waits for the new holder of the lease can block the second invalidation.
#[tokio::test(start_paused = true)]
async fn overlapping_recalls_each_wait_at_most_a_second_for_pages() {
    for durations in [(50, 60_000), (60_000, 60_000)] {
        let took = second_of_two_recalls(durations.0, durations.1).await;
        assert!(took < Duration::from_millis(1200), "{durations:?}: {took:?}");
    }
}
