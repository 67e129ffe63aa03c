//! File contents under small limits: two clients change sparse, fragmented files at random and compare them with a model.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create, create_written, impatient, mount, mount_as, read, read_only, read_write, sync,
    truncate, until, write,
};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AllocateMode, AttributeChanges};
use cairn_proto::tunables::Tunables;
use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;

/// Operations begin below this offset, which is several small windows and blocks away from the start.
const SPAN: u64 = 30_000;
const STEPS: usize = 60;

/// One client's handle of the file, and the contents that the file must have.
struct Step<'s> {
    filesystem: &'s Arc<Filesystem>,
    inode: InodeId,
    handle: u64,
    model: &'s mut Vec<u8>,
}

impl Step<'_> {
    fn store(&mut self, offset: u64, bytes: &[u8]) {
        let range = offset as usize..offset as usize + bytes.len();
        self.model.resize(self.model.len().max(range.end), 0);
        self.model[range].copy_from_slice(bytes);
    }

    async fn write(&mut self, offset: u64, bytes: &[u8]) {
        write(self.filesystem, self.handle, offset, bytes).await;
        self.store(offset, bytes);
    }

    async fn change(&mut self, dice: &mut StdRng) {
        let (filesystem, file) = (self.filesystem, self.filesystem.handles.handle(self.handle).expect("open"));
        let (offset, length) = (dice.random_range(0..SPAN), dice.random_range(1..SPAN / 4));
        match dice.random_range(0..10) {
            0..3 => self.write(offset, &vec![dice.random_range(1..=255); dice.random_range(1..2000)]).await,
            3..6 => {
                for number in 0..dice.random_range(1..30) {
                    self.write(offset + 3 * number, &[dice.random_range(1..=255)]).await;
                }
            }
            6 => {
                truncate(filesystem, self.inode, offset).await;
                self.model.resize(offset as usize, 0);
            }
            7 => {
                let mode = [AllocateMode::Punch, AllocateMode::Zero, AllocateMode::Fill][dice.random_range(0..3)];
                filesystem.updates.allocate(caller(), &file, (offset, length), mode, true).await.expect("fallocate");
                if mode != AllocateMode::Fill {
                    self.model.iter_mut().skip(offset as usize).take(length as usize).for_each(|byte| *byte = 0);
                }
            }
            _ => {
                let to = (offset + SPAN / 2) % SPAN;
                let copied =
                    filesystem.updates.copy_range(caller(), (&file, offset), (&file, to), length).await.expect("copy");
                assert_eq!(copied == 0, offset as usize >= self.model.len(), "a copy makes progress up to the end");
                if copied > 0 {
                    let bytes = self.model[offset as usize..][..copied as usize].to_vec();
                    self.store(to, &bytes);
                }
            }
        }
        if dice.random_bool(0.5) {
            sync(filesystem, self.handle).await.expect("fsync");
        }
    }
}

/// Reads the file in pieces through a new handle, and checks that SEEK_DATA skips no data and that SEEK_HOLE stops
/// at no data.
async fn compare(filesystem: &Arc<Filesystem>, inode: InodeId, model: &[u8], piece: usize) {
    let handle = filesystem.handles.open(caller(), inode, read_only()).await.expect("open");
    let file = filesystem.handles.handle(handle).expect("open");
    for offset in (0..=model.len()).step_by(piece) {
        let bytes =
            filesystem.reader.read(RequestId::random(), &file, offset as u64, piece as u32).await.expect("read");
        assert!(bytes == model[offset..model.len().min(offset + piece)], "{piece} bytes at {offset} differ");
        let data = match filesystem.reader.seek(RequestId::random(), &file, offset as u64, true).await {
            Err(ClientError::Fs(FsError::NoSuchOffset)) => model.len(),
            found => found.expect("seek") as usize,
        };
        assert!(model[offset..data].iter().all(|byte| *byte == 0), "there is data between {offset} and {data}");
        if offset < model.len() {
            let hole =
                filesystem.reader.seek(RequestId::random(), &file, offset as u64, false).await.expect("seek") as usize;
            assert!(hole == model.len() || model[hole] == 0, "there is data at {hole}");
            assert_ne!(hole == offset, data == offset, "{offset} is either data or a hole");
        }
    }
    filesystem.handles.release(handle);
}

#[tokio::test]
async fn two_clients_see_the_same_bytes_as_a_model() {
    let first = Seed::new("extent_limits").0;
    for seed in (0..size(4, 12, 1000)).map(|number| first.wrapping_add(number as u64)) {
        eprintln!("seed {seed}");
        Tunables::small(seed).install();
        let (cluster, mut dice) = (MemoryCluster::start().await, Seed(seed).rng(0));
        let clients = [mount(&cluster).await.filesystem, mount(&cluster).await.filesystem];
        let (inode, created) = create(&clients[0], "file").await;
        clients[0].handles.release(created);
        let mut model = Vec::new();
        for _ in 0..STEPS {
            let filesystem = &clients[usize::from(dice.random_bool(0.2))];
            let handle = filesystem.handles.open(caller(), inode, read_write()).await.expect("open");
            Step { filesystem, inode, handle, model: &mut model }.change(&mut dice).await;
            filesystem
                .writeback
                .flush(RequestId::random(), &filesystem.handles.handle(handle).expect("open"))
                .await
                .expect("close");
            filesystem.handles.release(handle);
            if dice.random_bool(0.3) {
                compare(&clients[dice.random_range(0..2)], inode, &model, dice.random_range(1000..20_000)).await;
            }
        }
        for filesystem in &clients {
            assert_eq!(filesystem.shut_down().await, Ok(()));
        }
        assert!(cluster.contents(inode) == model, "the stored bytes differ");
    }
}

/// If the client crashed after the first commit, the later write would survive without the earlier one (P3).
#[tokio::test(start_paused = true)]
async fn a_full_block_is_not_committed_ahead_of_an_earlier_write() {
    const BLOCK: usize = 8192;
    Tunables { block_bytes: BLOCK as u64, pack_below_bytes: 16, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let flush_interval = Duration::from_secs(600);
    let settings = MountSettings { commit_batch_bytes: BLOCK as u64, flush_interval, ..impatient(true) };
    let filesystem = mount_as(&cluster, settings).await.filesystem;
    let (inode, handle) = create(&filesystem, "file").await;
    until("writes may be buffered", || filesystem.granted_bytes() > 4 * BLOCK as u64).await;
    write(&filesystem, handle, 3 * BLOCK as u64, b"earlier").await;
    write(&filesystem, handle, 0, &[1; BLOCK]).await;
    until("the block is committed", || cluster.attributes(inode).size > 0).await;
    assert!(cluster.contents(inode).ends_with(b"earlier"));
}

/// If the client crashed after such a commit, the file would end in the middle of a write (P3).
#[tokio::test(start_paused = true)]
async fn a_full_block_is_committed_only_up_to_the_end_of_a_write() {
    const BLOCK: usize = 8192;
    Tunables { block_bytes: BLOCK as u64, pack_below_bytes: 16, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let flush_interval = Duration::from_secs(600);
    let settings = MountSettings { commit_batch_bytes: 1, flush_interval, ..impatient(true) };
    let filesystem = mount_as(&cluster, settings).await.filesystem;
    let (inode, handle) = create(&filesystem, "file").await;
    until("writes may be buffered", || filesystem.granted_bytes() > 8 * BLOCK as u64).await;
    let bytes: Vec<u8> = (0..6 * BLOCK).map(|at| (at % 251) as u8).collect();
    let mut written = 0;
    // Each pair has the end of a write, and the number of bytes that are committed after that write.
    let steps = [
        (100, 0),
        (BLOCK + 1, 100),
        (2 * BLOCK, 2 * BLOCK),
        (4 * BLOCK + 7, 2 * BLOCK),
        (5 * BLOCK - 1, 2 * BLOCK),
        (5 * BLOCK + 1, 5 * BLOCK - 1),
    ];
    for (end, committed) in steps {
        write(&filesystem, handle, written as u64, &bytes[written..end]).await;
        written = end;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(cluster.contents(inode) == bytes[..committed], "{} of {end} bytes", cluster.attributes(inode).size);
        assert!(read(&filesystem, handle).await == bytes[..end]);
    }
    sync(&filesystem, handle).await.expect("fsync");
    assert!(cluster.contents(inode) == bytes[..written]);
    assert_eq!(cluster.puts.load(Ordering::SeqCst), 6, "no block is cut or uploaded twice");
}

#[tokio::test(start_paused = true)]
async fn a_read_beside_a_truncation_returns_no_zeros() {
    let cluster = MemoryCluster::start().await;
    cluster.no_leases.store(true, Ordering::SeqCst);
    let (writer, reader) = (mount(&cluster).await.filesystem, mount(&cluster).await.filesystem);
    let (inode, written) = create_written(&writer, "file", &[1; 3000]).await;
    let handle = reader.handles.open(caller(), inode, read_only()).await.expect("open");
    // The extents that came with the open are out of date after this.
    write(&writer, written, 0, &[2; 3000]).await;
    let (answers, queries) = (cluster.answers.lock().await, cluster.queries());
    let reading = cairn_runtime::task::spawn(async move { read(&reader, handle).await });
    until("the reader asks for the length", || cluster.queries() > queries).await;
    truncate(&writer, inode, 10).await;
    drop(answers);
    assert_eq!(reading.await.expect("the read ends"), [2; 10]);
}

#[tokio::test(start_paused = true)]
async fn a_read_returns_no_zeros_if_a_truncated_file_has_grown_again() {
    let cluster = MemoryCluster::start().await;
    cluster.no_leases.store(true, Ordering::SeqCst);
    let (writer, reader) = (mount(&cluster).await.filesystem, mount(&cluster).await.filesystem);
    let (inode, written) = create_written(&writer, "file", &[1; 3000]).await;
    let handle = reader.handles.open(caller(), inode, read_only()).await.expect("open");
    write(&writer, written, 0, &[2; 3000]).await;
    // The slow read gets the length from before the truncation, and the extents from after it.
    let mut slow = pin!(read(&reader, handle));
    for what in ["the reader asks for the length", "the reader asks for the extents"] {
        let (_answers, queries) = (cluster.answers.lock().await, cluster.queries());
        tokio::select! {
            _ = &mut slow => panic!("the read ended without a response"),
            () = until(what, || cluster.queries() > queries) => {}
        }
        truncate(&writer, inode, 10).await;
    }
    // Another read sees the new length before the slow read continues.
    write(&writer, written, 0, &[3; 3000]).await;
    assert_eq!(read(&reader, handle).await, [3; 3000]);
    assert_eq!(slow.await, [3; 3000]);
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_a_slot_fail_when_the_session_has_ended() {
    Tunables { session_slots: 2, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let client = mount(&cluster).await;
    cluster.end(client.session).await;
    let changes = AttributeChanges { mode: Some(0o700), ..AttributeChanges::default() };
    let calls = join_all((0..5).map(|_| client.filesystem.updates.set_attributes(caller(), InodeId::ROOT, changes)));
    for result in tokio::time::timeout(Duration::from_secs(20), calls).await.expect("every call ends") {
        assert!(matches!(result, Err(ClientError::SessionEnded { .. })), "{result:?}");
    }
}
