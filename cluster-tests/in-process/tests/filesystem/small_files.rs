//! An application that reads one file after another waits neither for each file's extents nor for its data.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create_in, list_all, make_directory, mount, one_mount, read_only, read_write, store_file,
    truncate, write,
};
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{Query, QueryResult};
use cairn_proto::tunables::{Tunables, tunables};
use tokio::time::sleep;

const INLINE: usize = 4096;
const BLOCK: usize = 5000;

fn contents(name: &str, size: usize) -> Vec<u8> {
    name.bytes().chain(*b" ").cycle().take(size).collect()
}

/// A directory that one client has written, and another client that has listed it.
struct Listed {
    cluster: Arc<MemoryCluster>,
    writer: Arc<Filesystem>,
    reader: Arc<Filesystem>,
    files: Vec<(InodeId, String)>,
    size: usize,
}

impl Listed {
    async fn new(count: usize, size: usize) -> Self {
        let (cluster, writer) = one_mount().await;
        let directory = make_directory(&writer, InodeId::ROOT, "files", 0o755).await;
        for number in 0..count {
            let name = format!("{:04}", number * 7 % count);
            let (_, handle) = create_in(&writer, directory, &name, 0o644).await;
            write(&writer, handle, 0, &contents(&name, size)).await;
            writer.handles.release(handle);
        }
        sleep(Duration::from_secs(5)).await;
        let reader = mount(&cluster).await.filesystem;
        Self { files: list_all(&reader, directory, true).await, cluster, writer, reader, size }
    }

    /// Reads a file as the FUSE adapter does. Also returns whether the read had to wait.
    async fn read(&self, inode: InodeId) -> (Vec<u8>, bool) {
        let number = self.reader.handles.open(caller(), inode, read_only()).await.expect("open");
        let (handle, length) = (self.reader.handles.handle(number).expect("a handle"), self.size as u32);
        let result = match self.reader.reader.try_read(&self.reader.handles.handle(number).expect("open"), 0, length) {
            Some(data) => (data.to_vec(), false),
            None => (self.reader.reader.read(RequestId::random(), &handle, 0, length).await.expect("read"), true),
        };
        self.reader.handles.release(number);
        sleep(Duration::from_millis(5)).await;
        result
    }

    /// Returns the number of reads that waited, of queries, and of fetched blocks.
    async fn read_all(&self, files: impl IntoIterator<Item = &(InodeId, String)>) -> (usize, u64, u64) {
        let counts = || (self.reader.hits_and_misses().1, self.cluster.gets.load(Ordering::SeqCst));
        let (before, mut waits) = (counts(), 0);
        for (inode, name) in files {
            let (data, has_waited) = self.read(*inode).await;
            assert!(data == contents(name, self.size), "wrong data in {name}");
            waits += usize::from(has_waited);
        }
        (waits, counts().0 - before.0, counts().1 - before.1)
    }
}

#[tokio::test(start_paused = true)]
async fn inline_files_take_one_query_for_each_page_and_none_in_the_second_epoch() {
    let listed = Listed::new(tunables().files_per_query + 2, INLINE).await;
    assert_eq!(listed.read_all(&listed.files).await, (3, 2 + 2, 0));
    assert_eq!(listed.read_all(listed.files.iter().rev()).await, (0, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn only_the_first_three_files_wait_in_the_order_of_the_listing_or_of_the_names() {
    for by_name in [false, true] {
        let mut listed = Listed::new(100, BLOCK).await;
        if by_name {
            listed.files.sort_by(|one, other| one.1.cmp(&other.1));
        }
        assert_eq!(listed.read_all(&listed.files).await, (3, 2 + 1, 100), "by name: {by_name}");
    }
}

#[tokio::test(start_paused = true)]
async fn picked_files_fetch_nothing_else_and_an_early_end_wastes_little() {
    let listed = Listed::new(100, BLOCK).await;
    assert_eq!(listed.read_all(listed.files.iter().step_by(2)).await, (50, 50, 50));
    let listed = Listed::new(100, BLOCK).await;
    assert_eq!(listed.read_all(&listed.files[..3]).await.2, 3 + 6);
}

#[tokio::test(start_paused = true)]
async fn the_window_is_limited_in_bytes_and_skips_large_files() {
    Tunables { read_ahead_bytes: 4 * BLOCK as u64, read_ahead_after_bytes: BLOCK as u64, ..Tunables::PRODUCTION }
        .install();
    for (size, fetched) in [(BLOCK, 3 + 4), (BLOCK + 1, 3)] {
        let listed = Listed::new(20, size).await;
        assert_eq!(listed.read_all(&listed.files[..3]).await.2, fetched);
    }
}

#[tokio::test(start_paused = true)]
async fn a_prefetched_file_that_changes_is_read_new_and_a_writer_is_not_disturbed() {
    for size in [INLINE, BLOCK] {
        let listed = Listed::new(20, size).await;
        let rewrite = async |inode| {
            let handle = listed.writer.handles.open(caller(), inode, read_write()).await.expect("open");
            write(&listed.writer, handle, 0, &contents("new", size)).await;
        };
        let (before, after) = (listed.files[5].0, listed.files[6].0);
        rewrite(before).await;
        sleep(Duration::from_secs(5)).await;
        listed.read_all(&listed.files[..4]).await;
        assert!(listed.cluster.exclusive_holder(before).is_some());
        rewrite(after).await;
        for inode in [before, after] {
            assert!(listed.read(inode).await.0 == contents("new", size));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_query_omits_what_exceeds_its_limits() {
    let limits = Tunables { files_per_query: 5, extents_per_small_file: 2, block_bytes: 8192, ..Tunables::PRODUCTION };
    Tunables { extent_page_inline_bytes: INLINE + 1, pack_below_bytes: 16, ..limits }.install();
    let ((_cluster, client), mut inodes) = (one_mount().await, Vec::new());
    for (number, size) in [2 * 8192, 2 * 8192 + 1, INLINE, 2, 1, 1].into_iter().enumerate() {
        let name = number.to_string();
        inodes.push(store_file(&client, InodeId::ROOT, &name, 0o644, &contents(&name, size)).await);
        sleep(Duration::from_secs(3)).await;
    }
    let answer = client.backend().query(RequestId::random(), Query::Files { inodes }, false).await.expect("a response");
    let Ok(QueryResult::Files(files)) = answer.result else { panic!("{:?}", answer.result) };
    let counts = Vec::from_iter(files.iter().map(|(_, extents)| extents.as_ref().map(Vec::len)));
    assert_eq!(counts, [Some(2), None, Some(1), None, Some(1)]);
}

#[tokio::test(start_paused = true)]
async fn an_application_that_reads_headers_or_ends_fetches_no_long_files() {
    const LONG: u64 = 100_000;
    for (offset, length, fetched) in [(0, 16, 16_384), (LONG - 16, 16, LONG % 16_384), (0, LONG, LONG)] {
        // Every fourth file is long, and the others are inline.
        let listed = Listed::new(40, INLINE).await;
        for (inode, name) in listed.files.iter().step_by(4) {
            let handle = listed.writer.handles.open(caller(), *inode, read_write()).await.expect("open");
            write(&listed.writer, handle, 0, &contents(name, LONG as usize)).await;
            listed.writer.handles.release(handle);
        }
        sleep(Duration::from_secs(10)).await;
        for (number, (inode, _)) in listed.files.iter().enumerate() {
            if number == 16 {
                listed.cluster.got_bytes.store(0, Ordering::SeqCst);
            }
            let handle = listed.reader.handles.open(caller(), *inode, read_only()).await.expect("open");
            let (handle, at) =
                (listed.reader.handles.handle(handle).expect("a handle"), if number % 4 == 0 { offset } else { 0 });
            listed.reader.reader.read(RequestId::random(), &handle, at, length as u32).await.expect("read");
            sleep(Duration::from_millis(5)).await;
        }
        // An application that reads whole files has had most of the remaining ones prefetched.
        let got = listed.cluster.got_bytes.load(Ordering::SeqCst);
        assert!(if length == LONG { got < 6 * fetched } else { got == 6 * fetched }, "{got} bytes at {offset}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_kernel_copies_a_small_file_unless_another_client_has_just_changed_it() {
    let Listed { cluster: _cluster, writer, reader, files, .. } = Listed::new(1, 100).await;
    let inode = files[0].0;
    let source = reader.handles.open(caller(), inode, read_only()).await.expect("open");
    let (_, copy) = create_in(&reader, InodeId::ROOT, "copy", 0o644).await;
    let [source, copy] = [source, copy].map(|number| reader.handles.handle(number).expect("a handle"));
    let is_left_to_kernel = async || {
        reader.lookups.attributes(RequestId::random(), inode).await.expect("fstat");
        reader.updates.leaves_copy_to_kernel(&source, &copy).await
    };
    assert!(is_left_to_kernel().await);
    truncate(&writer, inode, 50).await;
    sleep(Duration::from_secs(2)).await;
    assert!(!is_left_to_kernel().await);
    sleep(Duration::from_secs(5)).await;
    assert!(is_left_to_kernel().await);
}
