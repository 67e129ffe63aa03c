//! A reader keeps the start of a file while another client changes the rest, and never returns an outdated byte.

use std::sync::Arc;

use crate::memory_cluster::{
    MemoryCluster, append, caller, create_synced, name, read_only, read_write, sync, truncate, two_mounts, write,
};
use cairn_client::filesystem::Filesystem;
use cairn_client::open_files::{KernelPages, OpenOptions};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::AllocateMode;
use tokio::time::sleep;

use super::handover_support::{REQUEST, RecordingKernel, SECOND};

const SIZE: u64 = 60_000;

/// A file that one client reads, and that another has open for writing without the exclusive lease.
struct Shared {
    cluster: Arc<MemoryCluster>,
    writer: Arc<Filesystem>,
    reader: Arc<Filesystem>,
    kernel: Arc<RecordingKernel>,
    inode: InodeId,
    writing: u64,
    appending: u64,
    reading: u64,
}

impl Shared {
    async fn new() -> Self {
        let (cluster, writer, reader) = two_mounts().await;
        let kernel = Arc::new(RecordingKernel::default());
        reader.set_kernel(kernel.clone());
        let (inode, writing) = create_synced(&writer, "file", &[1; SIZE as usize]).await;
        let appending = writer.handles.open(caller(), inode, append()).await.expect("open");
        let reading = reader.handles.open(caller(), inode, read_only()).await.expect("open");
        let shared = Self { cluster, writer, reader, kernel, inode, writing, appending, reading };
        // The reader recalls each lease after one write, until the writer is in a hold-off of at least 32 writes.
        let mut unbuffered = 0;
        while unbuffered < 20 {
            write(&shared.writer, writing, 0, &[1]).await;
            unbuffered = if shared.cluster.exclusive_holder(inode).is_some() { 0 } else { unbuffered + 1 };
            shared.read(0, 1).await;
        }
        // The reader earns its lease on the busy file.
        for _ in 0..20 {
            shared.assert_current(0, SIZE).await;
        }
        assert!(shared.reader.cache.try_attributes(inode).is_some());
        shared.fault(0).await;
        shared.drops();
        shared
    }

    async fn read(&self, from: u64, to: u64) -> Vec<u8> {
        let handle = self.reader.handles.handle(self.reading).expect("open");
        let (reader, length) = (&self.reader.reader, (to - from) as u32);
        match reader.try_read(&handle, from, length) {
            Some(data) => data.into(),
            None => reader.read(REQUEST, &handle, from, length).await.expect("read"),
        }
    }

    /// Compares a read with the stored file, and returns the number of its queries.
    async fn assert_current(&self, from: u64, to: u64) -> u64 {
        let queries = self.cluster.queries();
        let (data, stored) = (self.read(from, to).await, self.cluster.contents(self.inode));
        assert!(data == stored[stored.len().min(from as usize)..stored.len().min(to as usize)], "{from}..{to}");
        self.cluster.queries() - queries
    }

    async fn append(&self) {
        write(&self.writer, self.appending, 0, b"record").await;
    }

    async fn fault(&self, offset: u64) {
        self.reader.cache.pages().reads_into_pages(self.inode);
        let handle = self.reader.handles.handle(self.reading).expect("open");
        self.reader.reader.read_pages(REQUEST, &handle, offset, 4096).await.expect("read");
    }

    /// Returns the number of recalls that have dropped the reader's pages since the last call.
    fn drops(&self) -> usize {
        std::mem::take(&mut *self.kernel.pages.lock()).len()
    }
}

#[tokio::test(start_paused = true)]
async fn appends_cost_a_reader_of_old_bytes_one_recall_and_no_query() {
    let shared = Shared::new().await;
    for _ in 0..4 {
        shared.append().await;
        assert_eq!(shared.assert_current(100, SIZE).await, 0);
        let queries = shared.cluster.queries();
        shared.fault(0).await;
        assert_eq!(shared.cluster.queries(), queries);
        assert_eq!(shared.reader.cache.try_attributes(shared.inode), None);
    }
    assert_eq!(shared.drops(), 1);
    assert!(shared.assert_current(SIZE - 1, SIZE + 1).await > 0);
}

#[tokio::test(start_paused = true)]
async fn a_direct_read_does_not_depend_on_the_size_in_the_kernel() {
    let (_cluster, client, _other) = two_mounts().await;
    let (inode, _) = create_synced(&client, "file", b"data").await;
    for direct in [false, true] {
        let number = client.handles.open(caller(), inode, OpenOptions { direct, ..read_only() }).await.expect("open");
        assert_eq!(client.handles.handle(number).expect("open").pages == KernelPages::Bypass, direct);
    }
}

#[tokio::test(start_paused = true)]
async fn the_extents_outlast_a_look_at_the_new_end() {
    let shared = Shared::new().await;
    for records in 1..4 {
        shared.append().await;
        let seen = shared.reader.reader.attributes(REQUEST, shared.inode).await.expect("stat");
        assert_eq!((seen.size, shared.assert_current(0, 1000).await), (SIZE + 6 * records, 0));
    }
    shared.assert_current(0, 2 * SIZE).await;
}

#[tokio::test(start_paused = true)]
async fn overwrites_below_at_and_above_the_offset_are_seen() {
    const OFFSET: u64 = 30_000;
    for second in [0, OFFSET - 1, OFFSET, OFFSET + 1] {
        let shared = Shared::new().await;
        write(&shared.writer, shared.writing, OFFSET, &[2]).await;
        shared.fault(0).await;
        assert_eq!((shared.assert_current(0, OFFSET).await, shared.drops()), (0, 1));
        write(&shared.writer, shared.writing, second, &[3]).await;
        assert_eq!(shared.drops(), usize::from(second < OFFSET), "{second}");
        if second > 0 {
            assert_eq!(shared.assert_current(0, second.min(OFFSET)).await, 0, "{second}");
        }
        assert!(shared.assert_current(0, second + 1).await > 0, "{second}");
        shared.assert_current(0, SIZE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_change_within_the_prefix_is_seen() {
    for what in ["truncate", "punch", "copy", "buffer", "own write", "failover", "unlink"] {
        let shared = Shared::new().await;
        let Shared { cluster, writer, reader, inode, .. } = &shared;
        write(writer, shared.writing, 50_000, &[2; 100]).await;
        shared.append().await;
        let file = writer.handles.handle(shared.writing).expect("open");
        match what {
            "truncate" => {
                truncate(writer, *inode, 100).await;
                shared.append().await;
            }
            "punch" => {
                writer.updates.allocate(caller(), &file, (100, 10), AllocateMode::Punch, true).await.expect("punch");
            }
            "copy" => {
                let copied = writer.updates.copy_range(caller(), (&file, 50_000), (&file, 100), 10).await;
                assert_eq!(copied, Ok(10));
            }
            "buffer" => {
                sleep(5 * SECOND).await;
                write(writer, shared.writing, 100, &[3]).await;
                assert!(writer.dirty_bytes() > 0);
            }
            "own write" => {
                let own = reader.handles.open(caller(), *inode, read_write()).await.expect("open");
                write(reader, own, 100, &[3]).await;
                sync(reader, own).await.expect("fsync");
                reader.handles.release(own);
                sleep(5 * SECOND).await;
            }
            "failover" => {
                cluster.change_leader().await;
                write(writer, shared.writing, 100, &[3]).await;
            }
            _ => {
                writer.names.unlink(caller(), InodeId::ROOT, name("file")).await.expect("unlink");
                [shared.writing, shared.appending].into_iter().for_each(|handle| writer.handles.release(handle));
                sleep(5 * SECOND).await;
            }
        }
        shared.assert_current(0, 200).await;
    }
}

#[tokio::test(start_paused = true)]
async fn pages_within_the_prefix_are_never_overdue() {
    let shared = Shared::new().await;
    shared.append().await;
    shared.fault(0).await;
    shared.append().await;
    sleep(2 * SECOND).await;
    assert_eq!(shared.reader.cache.pages().overdue(), []);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_may_have_a_writable_mapping_uses_no_prefix() {
    let shared = Shared::new().await;
    shared.reader.handles.open(caller(), shared.inode, read_write()).await.expect("open");
    shared.append().await;
    assert!(shared.assert_current(0, 1).await > 0);
}
