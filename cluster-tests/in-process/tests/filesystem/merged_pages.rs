//! Several clients store into different bytes of the same pages, and write them back at the same time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_proto::ids::InodeId;
use futures::future::join_all;
use tokio::sync::MutexGuard;
use tokio::time::sleep;

use super::handover_support::{REQUEST, RecordingKernel, SECOND, kernel_write, mapped_write};
use crate::memory_cluster::{MemoryCluster, caller, create_synced, mount, read_write, sync, truncate, write};

const PAGE: usize = 4096;

/// A client that has mapped a whole file of dots.
struct Rank {
    client: Arc<Filesystem>,
    kernel: Arc<RecordingKernel>,
    inode: InodeId,
    handle: u64,
}

impl Rank {
    /// The cluster issues no further leases, as under contention.
    async fn all(cluster: &Arc<MemoryCluster>, count: usize, pages: usize) -> Vec<Self> {
        cluster.no_leases.store(true, Ordering::SeqCst);
        cluster.extents_at_once.store(4096, Ordering::SeqCst);
        let (inode, _) = create_synced(&mount(cluster).await.filesystem, "file", &vec![b'.'; pages * PAGE]).await;
        let mut ranks = Vec::new();
        for _ in 0..count {
            let (client, kernel) = (mount(cluster).await.filesystem, Arc::new(RecordingKernel::default()));
            client.set_kernel(kernel.clone());
            let handle = client.handles.open(caller(), inode, read_write()).await.expect("open");
            client.cache.pages().reads_into_pages(inode);
            let open = client.handles.handle(handle).expect("open");
            client.reader.read_pages(REQUEST, &open, 0, (pages * PAGE) as u32).await.expect("read");
            ranks.push(Self { client, kernel, inode, handle });
        }
        cluster.latency_ms.store(1, Ordering::SeqCst);
        ranks
    }

    /// Keeps the kernel from finishing an invalidation.
    async fn keep_pages(&self) -> MutexGuard<'_, ()> {
        self.kernel.locked_page.lock().await
    }

    /// Stores a letter into the chosen bytes, and writes the pages back at once, as `msync` does.
    async fn store(&self, letter: u8, pages: impl Iterator<Item = usize>, is_chosen: impl Fn(usize) -> bool) {
        let page = Vec::from_iter((0..PAGE).map(|at| if is_chosen(at) { letter } else { b'.' }));
        let write = |number| KernelWrite { offset: (number * PAGE) as u64, ..mapped_write(self.inode, self.handle) };
        let written = join_all(pages.map(|number| kernel_write(&self.client, write(number), &page))).await;
        assert!(written.iter().all(Result::is_ok), "{written:?}");
        sync(&self.client, self.handle).await.expect("msync");
    }
}

#[tokio::test(start_paused = true)]
async fn interleaved_stores_survive_and_share_their_extents() {
    let cluster = MemoryCluster::start().await;
    let ranks = Rank::all(&cluster, 4, 3).await;
    let (_kept, queried) = (join_all(ranks.iter().map(Rank::keep_pages)).await, cluster.queried_extents());
    let store = |(number, rank)| Rank::store(rank, b'A' + number as u8, 0..3, move |at| at / 16 % 4 == number);
    join_all(ranks.iter().enumerate().map(store)).await;
    let expected = Vec::from_iter((0..3 * PAGE).map(|at| b'A' + (at / 16 % 4) as u8));
    assert!(cluster.contents(ranks[0].inode) == expected);
    let extents = cluster.queried_extents() - queried;
    assert!(extents < 3 * PAGE as u64 / 16, "a store has become an extent: {extents}");
}

#[tokio::test(start_paused = true)]
async fn a_page_is_stored_while_another_client_keeps_changing_its_gaps() {
    let cluster = MemoryCluster::start().await;
    let ranks = Rank::all(&cluster, 2, 3).await;
    let (_kept, other) = (ranks[0].keep_pages().await, &ranks[1]);
    // Each comparison takes longer than a write of the other client.
    cluster.get_ms.store(50, Ordering::SeqCst);
    let mut expected = Vec::from_iter((0..3 * PAGE).map(|at| if at < PAGE && at % 64 == 0 { b'A' } else { b'.' }));
    let mut store = std::pin::pin!(async {
        sleep(Duration::from_millis(20)).await;
        ranks[0].store(b'A', 0..1, |at| at % 64 == 0).await;
    });
    let mut is_stored = false;
    for (number, at) in (0..PAGE).filter(|at| at % 64 != 0).enumerate().take(1000) {
        expected[at] = number as u8 | 0x80;
        let mut writing = std::pin::pin!(write(&other.client, other.handle, at as u64, &expected[at..=at]));
        tokio::select! {
            () = &mut store => {
                is_stored = true;
                writing.await;
                break;
            }
            () = &mut writing => {}
        }
    }
    assert!(is_stored && cluster.contents(other.inode) == expected);
}

#[tokio::test(start_paused = true)]
async fn a_store_does_not_extend_a_file_that_is_truncated_after_the_comparison() {
    let cluster = MemoryCluster::start().await;
    let ranks = Rank::all(&cluster, 2, 3).await;
    let (_kept, commits) = (ranks[0].keep_pages().await, cluster.commits.lock().await);
    tokio::join!(ranks[0].store(b'A', 0..1, |at| at == 1 || at == 9), async {
        sleep(SECOND / 10).await;
        truncate(&ranks[1].client, ranks[1].inode, 3).await;
        drop(commits);
    });
    assert_eq!(cluster.contents(ranks[0].inode), b".A.");
}

#[tokio::test(start_paused = true)]
async fn the_pages_that_wait_for_a_file_share_queries_and_commits() {
    let cluster = MemoryCluster::start().await;
    let ranks = Rank::all(&cluster, 4, 200).await;
    let _kept = join_all(ranks.iter().map(Rank::keep_pages)).await;
    let before = [cluster.raft_entries(), cluster.queries()];
    let store = |(number, rank)| Rank::store(rank, b'A', (number..200).step_by(4), |at| at % 64 == 0);
    join_all(ranks.iter().enumerate().map(store)).await;
    let (entries, queries) = (cluster.raft_entries() - before[0], cluster.queries() - before[1]);
    assert!(entries <= 16 && queries <= 32, "{entries} Raft entries and {queries} queries");
    let expected = Vec::from_iter((0..200 * PAGE).map(|at| if at % 64 == 0 { b'A' } else { b'.' }));
    assert!(cluster.contents(ranks[0].inode) == expected);
}
