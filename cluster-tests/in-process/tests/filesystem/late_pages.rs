//! The kernel's pages beside changes that have not passed through them: a page of a mapping undoes no such change, and
//! the kernel learns the size of an append only after it has dropped the last page.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, append, caller, create_synced, mount, read, read_only, read_write, sync, truncate, until,
    write,
};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::snapshots::SnapshotTree;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::AllocateMode;
use tokio::time::{Instant, sleep};

use super::handover_support::{REQUEST, RecordingKernel, SECOND, kernel_write, mapped_write};

/// A file that one client has mapped without the exclusive lease, and that another client has open.
pub(super) struct Mapped {
    pub(super) cluster: Arc<MemoryCluster>,
    pub(super) mount: Mount,
    pub(super) client: Arc<Filesystem>,
    pub(super) kernel: Arc<RecordingKernel>,
    pub(super) inode: InodeId,
    pub(super) handle: u64,
    other: Arc<Filesystem>,
    theirs: u64,
}

impl Mapped {
    /// The file begins with eight dots. It is stored inline if it is short, and in a block otherwise.
    pub(super) async fn new(length: usize) -> Self {
        let cluster = MemoryCluster::start().await;
        let (mount, other) = (mount(&cluster).await, mount(&cluster).await.filesystem);
        let client = mount.filesystem.clone();
        let kernel = Arc::new(RecordingKernel::default());
        client.set_kernel(kernel.clone());
        let (inode, handle) = create_synced(&client, "file", &vec![b'.'; length]).await;
        other.reader.attributes(REQUEST, inode).await.expect("stat");
        sleep(5 * SECOND).await;
        let mut mapped = Self { cluster, mount, client, kernel, inode, handle, other, theirs: 0 };
        mapped.fault().await;
        mapped.theirs = mapped.other.handles.open(caller(), inode, read_write()).await.expect("open");
        mapped.kernel.pages.lock().clear();
        mapped
    }

    async fn hand_over(&mut self) {
        let snapshots = SnapshotTree::default();
        let record = self.client.suspend(&snapshots, SECOND).await.expect("a suspension");
        self.mount = self.mount.resume(&record, self.kernel.clone(), &snapshots).await.expect("the same session");
        self.client = self.mount.filesystem.clone();
    }

    async fn fault(&self) -> Vec<u8> {
        self.client.cache.pages().reads_into_pages(self.inode);
        let handle = self.client.handles.handle(self.handle).expect("open");
        self.client.reader.read_pages(REQUEST, &handle, 0, 4096).await.expect("read").to_vec()
    }

    /// Sends a WRITE as the adapter does.
    async fn write(&self, write: KernelWrite, data: &str) {
        let written = kernel_write(&self.client, write, data.as_bytes()).await;
        assert_eq!(written, Ok(data.len() as u32));
    }

    async fn write_back(&self, page: &'static str) {
        self.write(mapped_write(self.inode, self.handle), page).await;
    }

    fn past_pages(&self, offset: u64) -> KernelWrite {
        KernelWrite { offset, past_pages: true, stores_mapping: false, ..mapped_write(self.inode, self.handle) }
    }

    pub(super) async fn other_writes(&self, offset: u64, text: &str) {
        write(&self.other, self.theirs, offset, text.as_bytes()).await;
        sync(&self.other, self.theirs).await.expect("fsync");
    }

    pub(super) async fn stored(&self) -> String {
        String::from_utf8_lossy(&read(&self.other, self.theirs).await).chars().take(8).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_recall_stores_a_page_before_the_write_that_has_caused_it() {
    let mapped = Mapped::new(8).await;
    let (locked, begun) = (mapped.kernel.locked_page.lock().await, Instant::now());
    tokio::join!(mapped.other_writes(0, "BB"), async {
        until("the invalidation", || !mapped.kernel.pages.lock().is_empty()).await;
        mapped.write_back(".AA.....").await;
        drop(locked);
    });
    assert!(begun.elapsed() < Duration::from_millis(500), "no time limit has ended the recall");
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "BBA....."));
}

#[tokio::test(start_paused = true)]
async fn a_late_page_adds_only_its_stores() {
    for length in [8, 100_000] {
        let mapped = Mapped::new(length).await;
        // The kernel never finishes an invalidation.
        let _locked = mapped.kernel.locked_page.lock().await;
        mapped.other_writes(4, "B").await;
        mapped.other_writes(6, "B").await;
        mapped.write_back("A.A.....").await;
        assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "A.A.B.B."));
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_page_outlives_its_blocks_once_its_mapping_has_met_another_client() {
    for (is_local, has_met) in [(false, true), (true, true), (false, false)] {
        let mapped = Mapped::new(100_000).await;
        mapped.cluster.blocks_are_local.store(is_local, Ordering::SeqCst);
        mapped.write_back("A.......").await;
        mapped.other_writes(0, &"b".repeat(100_000)).await;
        if has_met {
            mapped.fault().await;
            mapped.write_back("A").await;
            mapped.other_writes(0, &"c".repeat(100_000)).await;
        }
        let mut page = mapped.fault().await[..8].to_vec();
        sleep(100 * SECOND).await;
        let _locked = mapped.kernel.locked_page.lock().await;
        mapped.cluster.delete_blocks();
        page[4] = b'B';
        write(&mapped.other, mapped.theirs, 0, &page.repeat(12_500)).await;
        sync(&mapped.other, mapped.theirs).await.expect("fsync");
        mapped.write_back(if has_met { "cAcccccc" } else { "bAbbbbbb" }).await;
        let conflict = Err(ClientError::Fs(FsError::Conflict));
        let expected = if has_met { (Ok(()), "cAccBccc") } else { (conflict, "bbbbBbbb") };
        assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), expected, "local: {is_local}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_page_does_not_extend_a_truncated_file() {
    let mapped = Mapped::new(8).await;
    let _locked = mapped.kernel.locked_page.lock().await;
    truncate(&mapped.other, mapped.inode, 2).await;
    mapped.write_back("A.....A.").await;
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "A."));
}

#[tokio::test(start_paused = true)]
async fn a_late_page_is_stored_after_a_truncation_by_its_own_client() {
    let mapped = Mapped::new(8).await;
    let _locked = mapped.kernel.locked_page.lock().await;
    truncate(&mapped.client, mapped.inode, 4).await;
    mapped.other_writes(5, "B").await;
    mapped.write_back("A...\0\0").await;
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "A...\0B"));
}

#[tokio::test(start_paused = true)]
async fn a_page_that_is_filled_again_during_a_cached_write_contains_it() {
    let mapped = Mapped::new(8).await;
    let _locked = mapped.kernel.locked_page.lock().await;
    let cached = KernelWrite { past_pages: false, ..mapped.past_pages(4) };
    let ((), page) = tokio::join!(biased; mapped.write(cached, "CC"), mapped.fault());
    assert_eq!(page, b"....CC..");
    mapped.write_back("A...CC..").await;
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "A...CC.."));
}

#[tokio::test(start_paused = true)]
async fn a_read_of_pages_starts_again_if_a_cached_write_overtakes_it() {
    let mapped = Mapped::new(8).await;
    mapped.other_writes(0, &"B".repeat(100_000)).await;
    let cached = KernelWrite { past_pages: false, ..mapped.past_pages(4) };
    mapped.write(KernelWrite { offset: 99_999, ..cached }, "C").await;
    let mut reading = std::pin::pin!(mapped.fault());
    assert!(futures::poll!(&mut reading).is_pending());
    mapped.write(cached, "CC").await;
    assert!(reading.await.starts_with(b"BBBBCCBB"));
}

#[tokio::test(start_paused = true)]
async fn a_late_store_into_a_byte_that_has_changed_is_reported() {
    let mapped = Mapped::new(8).await;
    let _locked = mapped.kernel.locked_page.lock().await;
    mapped.other_writes(0, "B").await;
    mapped.write_back("AA......").await;
    assert_eq!(sync(&mapped.client, mapped.handle).await, Err(ClientError::Fs(FsError::Conflict)));
    assert_eq!(mapped.stored().await, "B.......");
}

#[tokio::test(start_paused = true)]
async fn a_page_does_not_undo_a_direct_write_that_is_dropping_it() {
    let mapped = Mapped::new(8).await;
    let locked = mapped.kernel.locked_page.lock().await;
    tokio::join!(mapped.write(mapped.past_pages(4), "DD"), async {
        until("the invalidation", || !mapped.kernel.ranges.lock().is_empty()).await;
        mapped.write_back("A.......").await;
        drop(locked);
    });
    assert_eq!(mapped.stored().await, "A...DD..");
}

#[tokio::test(start_paused = true)]
async fn a_page_that_a_direct_write_could_not_drop_adds_only_its_stores() {
    for (cached, page, stored) in [("", "A.......", "A...DD.."), ("CC", "A..CC...", "A..CDD..")] {
        for length in [8, 100_000] {
            let mapped = Mapped::new(length).await;
            if !cached.is_empty() {
                mapped.write(KernelWrite { past_pages: false, ..mapped.past_pages(3) }, cached).await;
                mapped.fault().await;
            }
            let _locked = mapped.kernel.locked_page.lock().await;
            mapped.write(mapped.past_pages(4), "DD").await;
            assert_eq!(*mapped.kernel.ranges.lock(), [(4, 2)]);
            mapped.write_back(page).await;
            assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), stored));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_that_is_filled_again_during_a_direct_write_may_get_its_old_bytes_back() {
    let mapped = Mapped::new(8).await;
    let _locked = mapped.kernel.locked_page.lock().await;
    tokio::join!(mapped.write(mapped.past_pages(4), "DD"), async {
        until("the invalidation", || !mapped.kernel.ranges.lock().is_empty()).await;
        assert_eq!(mapped.fault().await, b"....DD..");
    });
    mapped.write_back("....D...").await;
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "....D..."));
}

#[tokio::test(start_paused = true)]
async fn an_append_drops_the_last_page_however_old_it_is() {
    let mapped = Mapped::new(8).await;
    let handle = mapped.client.handles.open(caller(), mapped.inode, append()).await.expect("open");
    let appends = KernelWrite { handle, append: true, ..mapped.past_pages(8) };
    sleep(200 * SECOND).await;
    mapped.write(appends, "one").await;
    mapped.write(appends, "two").await;
    assert_eq!(*mapped.kernel.ranges.lock(), [(8, 0)], "the second append has found no page");
    mapped.fault().await;
    mapped.write(appends, "three").await;
    assert_eq!(*mapped.kernel.ranges.lock(), [(8, 0), (14, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_direct_write_drops_all_pages_only_if_none_was_read_recently() {
    for (pause, dropped) in [(59, (4, 2)), (61, (0, 0))] {
        let mapped = Mapped::new(8).await;
        sleep(pause * SECOND).await;
        mapped.write(mapped.past_pages(4), "DD").await;
        assert_eq!(*mapped.kernel.ranges.lock(), [dropped]);
    }
}

#[tokio::test(start_paused = true)]
async fn stores_into_one_byte_follow_each_other_without_a_conflict() {
    let mapped = Mapped::new(8).await;
    let _locked = mapped.kernel.locked_page.lock().await;
    mapped.other_writes(7, "B").await;
    for (page, stored) in [("1.......", "1......B"), ("2.......", "2......B"), ("........", ".......B")] {
        mapped.write_back(page).await;
        assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), stored));
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_that_arrives_after_an_expiry_undoes_nothing() {
    let mut mapped = Mapped::new(8).await;
    mapped.write(KernelWrite { past_pages: false, ..mapped.past_pages(7) }, "C").await;
    sync(&mapped.client, mapped.handle).await.expect("fsync");
    mapped.fault().await;
    assert_eq!(mapped.cluster.exclusive_holder(mapped.inode), Some(mapped.mount.session));
    let (lost, kernel) = (mapped.client.clone(), mapped.kernel.clone());
    let locked = kernel.locked_page.lock().await;
    mapped.cluster.cut_off(mapped.mount.session, true);
    sleep(12 * SECOND).await;
    mapped.other_writes(4, "B").await;
    mapped.cluster.cut_off(mapped.mount.session, false);
    sleep(8 * SECOND).await;
    mapped.mount = mapped.mount.reconnect(&lost.remains()).await;
    mapped.client = mapped.mount.filesystem.clone();
    mapped.client.set_kernel(kernel.clone());
    let leftovers = mapped.client.inherit(&lost).await.expect("a session");
    mapped.write_back("A......C").await;
    drop(locked);
    mapped.client.drop_leftovers(leftovers).await;
    sync(&mapped.client, mapped.handle).await.expect_err("the page conflicts with the other client's write");
    assert_eq!(mapped.stored().await, "....B..C");
}

#[tokio::test(start_paused = true)]
async fn a_store_into_a_range_that_its_own_client_has_zeroed_is_kept() {
    for page in ["....\0\0..", "..AA\0\0.."] {
        let mapped = Mapped::new(8).await;
        let handle = mapped.client.handles.handle(mapped.handle).expect("open");
        sleep(100 * SECOND).await;
        mapped.client.updates.allocate(caller(), &handle, (2, 4), AllocateMode::Punch, true).await.expect("fallocate");
        assert_eq!(*mapped.kernel.ranges.lock(), [(2, 4)], "Linux would zero a part of the page in place");
        mapped.fault().await;
        mapped.write_back(page).await;
        assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), page));
    }
}

#[tokio::test(start_paused = true)]
async fn a_successor_stores_a_page_after_a_truncation_of_its_own() {
    let mut mapped = Mapped::new(100_000).await;
    mapped.write(KernelWrite { past_pages: false, ..mapped.past_pages(7) }, ".").await;
    mapped.kernel.pages.lock().clear();
    mapped.hand_over().await;
    assert_eq!(*mapped.kernel.pages.lock(), [], "the kernel keeps its pages");
    let _locked = mapped.kernel.locked_page.lock().await;
    truncate(&mapped.client, mapped.inode, 200_000).await;
    mapped.write_back("A.......").await;
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "A......."));
}

#[tokio::test(start_paused = true)]
async fn a_successor_knows_that_a_page_is_late() {
    let mut mapped = Mapped::new(8).await;
    let kernel = mapped.kernel.clone();
    let _locked = kernel.locked_page.lock().await;
    mapped.other_writes(4, "B").await;
    mapped.client.reader.attributes(REQUEST, mapped.inode).await.expect("stat");
    mapped.hand_over().await;
    mapped.write_back("A.......").await;
    assert_eq!(sync(&mapped.client, mapped.handle).await, Err(ClientError::Fs(FsError::Conflict)));
    assert_eq!(mapped.stored().await, "....B...");
}

#[tokio::test(start_paused = true)]
async fn a_page_does_not_end_before_a_size_that_was_reported_while_it_was_read() {
    let mapped = Mapped::new(8).await;
    mapped.other_writes(0, &"B".repeat(100_000)).await;
    let handle = mapped.client.handles.handle(mapped.handle).expect("open");
    let mut reading = std::pin::pin!(mapped.client.reader.read_pages(REQUEST, &handle, 98_304, 4096));
    mapped.client.reader.attributes(REQUEST, mapped.inode).await.expect("stat");
    assert!(futures::poll!(&mut reading).is_pending());
    mapped.other_writes(100_000, "appended").await;
    assert_eq!(mapped.client.reader.attributes(REQUEST, mapped.inode).await.expect("stat").size, 100_008);
    assert!(reading.await.expect("read").ends_with(b"Bappended"));
}

#[tokio::test(start_paused = true)]
async fn a_late_page_is_stored_after_changes_of_ranges_under_the_lease() {
    let mapped = Mapped::new(8).await;
    mapped.write(KernelWrite { past_pages: false, ..mapped.past_pages(7) }, "C").await;
    let handle = mapped.client.handles.handle(mapped.handle).expect("open");
    mapped.client.updates.allocate(caller(), &handle, (1, 1), AllocateMode::Zero, true).await.expect("fallocate");
    mapped.fault().await;
    truncate(&mapped.client, mapped.inode, 7).await;
    mapped.client.updates.allocate(caller(), &handle, (0, 8), AllocateMode::Fill, false).await.expect("fallocate");
    let _locked = mapped.kernel.locked_page.lock().await;
    mapped.other_writes(4, "B").await;
    mapped.write_back("A\0.....A").await;
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "A\0..B..A"));
}

#[tokio::test(start_paused = true)]
async fn a_late_page_is_stored_after_a_recall_has_committed_beside_a_change_of_a_range() {
    // The delays decide in which order the two changes are applied, and in which order their responses arrive.
    for _ in 0..40 {
        let mapped = Mapped::new(8).await;
        mapped.write(KernelWrite { past_pages: false, ..mapped.past_pages(7) }, "C").await;
        sync(&mapped.client, mapped.handle).await.expect("fsync");
        mapped.kernel.pages.lock().clear();
        mapped.cluster.jitter_ms.store(20, Ordering::SeqCst);
        let handle = mapped.client.handles.handle(mapped.handle).expect("open");
        let second_half = KernelWrite { offset: 4, ..mapped_write(mapped.inode, mapped.handle) };
        let locked = mapped.kernel.locked_page.lock().await;
        let ((), _locked) = tokio::join!(mapped.other_writes(6, "B"), async {
            until("the invalidation", || !mapped.kernel.pages.lock().is_empty()).await;
            let punch = mapped.client.updates.allocate(caller(), &handle, (1, 1), AllocateMode::Punch, true);
            let (punched, locked) = tokio::join!(biased; punch, async {
                mapped.write(second_half, "A..C").await;
                assert!(mapped.fault().await.ends_with(b"A..C"));
                drop(locked);
                mapped.kernel.locked_page.lock().await
            });
            punched.expect("fallocate");
            locked
        });
        mapped.write(second_half, "AA.C").await;
        assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), ".\0..AABC"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_truncation_that_changes_nothing_does_not_hide_the_commit_of_a_recall() {
    for _ in 0..40 {
        let mapped = Mapped::new(4).await;
        write(&mapped.client, mapped.handle, 3, b"C").await;
        sync(&mapped.client, mapped.handle).await.expect("fsync");
        mapped.fault().await;
        mapped.kernel.pages.lock().clear();
        mapped.cluster.jitter_ms.store(20, Ordering::SeqCst);
        let locked = mapped.kernel.locked_page.lock().await;
        tokio::join!(mapped.stored(), async {
            until("the invalidation", || !mapped.kernel.pages.lock().is_empty()).await;
            tokio::join!(biased; truncate(&mapped.client, mapped.inode, 8), async {
                write(&mapped.client, mapped.handle, 4, b"AAAA").await;
                drop(locked);
            });
        });
        assert_eq!(read(&mapped.client, mapped.handle).await, b"...CAAAA");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_page_is_stored_after_a_copy_into_another_page_under_the_lease() {
    let mapped = Mapped::new(8).await;
    mapped.write(KernelWrite { past_pages: false, ..mapped.past_pages(7) }, "C").await;
    mapped.fault().await;
    let handle = mapped.client.handles.handle(mapped.handle).expect("open");
    assert_eq!(mapped.client.updates.copy_range(caller(), (&handle, 7), (&handle, 6), 1).await, Ok(1));
    let _locked = mapped.kernel.locked_page.lock().await;
    mapped.other_writes(2, "B").await;
    mapped.write_back("A...").await;
    assert_eq!((sync(&mapped.client, mapped.handle).await, &*mapped.stored().await), (Ok(()), "A.B...CC"));
}

#[tokio::test(start_paused = true)]
async fn only_a_write_that_follows_a_read_of_the_pages_can_have_raced() {
    let mapped = Mapped::new(8).await;
    let through_pages = |inode, handle| KernelWrite { stores_mapping: false, ..mapped_write(inode, handle) };
    let (unread, handle) = create_synced(&mapped.client, "unread", b"data").await;
    mapped.write(through_pages(unread, handle), "A").await;
    assert!(!mapped.client.may_have_raced_pages(mapped.inode) && !mapped.client.may_have_raced_pages(unread));
    mapped.write(through_pages(mapped.inode, mapped.handle), "A").await;
    assert!(mapped.client.may_have_raced_pages(mapped.inode));

    // The shared lease does not take over such pages.
    mapped.client.handles.open(caller(), mapped.inode, read_only()).await.expect("open");
    let pages = mapped.client.cache.pages();
    pages.drop_unleased(mapped.inode).await;
    assert!(!pages.has_unleased_pages(mapped.inode));
    mapped.client.handles.release(mapped.handle);
    sleep(5 * SECOND).await;
    assert!(pages.has_unleased_pages(mapped.inode) && !mapped.client.may_have_raced_pages(mapped.inode));
}
