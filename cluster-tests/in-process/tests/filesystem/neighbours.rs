//! Programs that look at many names of a directory one by one wait for a few requests and not for one each.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create_in, create_written, impatient, look_up, mount, mount_as, mount_with, name,
    own_directory, read, read_only, write,
};
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NewNode;
use tokio::time::sleep;

/// More than fit on a page.
const FILES: usize = 2500;
/// This allows for a few pages, and for the first names, which are looked up individually.
const REQUESTS_MAX: u64 = 12;

fn text(number: usize) -> String {
    // Letters keep the names from forming a run.
    number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect()
}

/// Answers the requests that this takes, and for which files.
async fn look_at_all(cluster: &MemoryCluster, filesystem: &Arc<Filesystem>, files: usize) -> (u64, Vec<usize>) {
    let (begun, mut asked) = (cluster.queries(), Vec::new());
    for number in 0..files {
        let before = cluster.queries();
        filesystem.lookups.lookup(caller(), InodeId::ROOT, name(&text(number))).await.expect("lookup");
        if cluster.queries() > before {
            asked.push(number);
        }
    }
    (cluster.queries() - begun, asked)
}

#[tokio::test(start_paused = true)]
async fn names_are_looked_up_by_the_page() {
    let cluster = MemoryCluster::start().await;
    cluster.listed_at_once.store(u32::MAX, Ordering::SeqCst);
    let maker = mount(&cluster).await.filesystem;
    for number in 0..FILES {
        maker
            .names
            .make_node(caller(), InodeId::ROOT, name(&text(number)), NewNode::File, 0o644)
            .await
            .expect("create");
    }
    // As ls -l does it in a directory that is longer than a page.
    let lists = mount(&cluster).await.filesystem;
    let listing = lists.directories.open_directory(InodeId::ROOT);
    let (mut last, mut before) = (0, u64::MAX);
    while before != last {
        before = last;
        let take = |entry: &cairn_client::filesystem::directories::ListedEntry<'_>| {
            last = entry.cookie;
            true
        };
        lists.directories.list(caller(), listing, before, before == 0, take).await.expect("list");
    }
    let (requests, asked) = look_at_all(&cluster, &lists, FILES).await;
    assert!(requests <= REQUESTS_MAX, "{requests} requests for {FILES} names that were listed: {asked:?}");
    // As git status does it, which never lists.
    let knows = mount(&cluster).await.filesystem;
    let (requests, asked) = look_at_all(&cluster, &knows, 1000).await;
    assert!(requests <= REQUESTS_MAX, "{requests} requests for 1000 names: {asked:?}");
}

/// A directory of small files, each of which contains its name.
struct Files {
    cluster: Arc<MemoryCluster>,
    creator: Arc<Filesystem>,
    directory: InodeId,
    inodes: Vec<InodeId>,
}

impl Files {
    async fn new(names: impl IntoIterator<Item = String>) -> Self {
        let cluster = MemoryCluster::start().await;
        cluster.listed_at_once.store(u32::MAX, Ordering::SeqCst);
        let creator = mount(&cluster).await.filesystem;
        let (directory, mut inodes) = (own_directory(&creator, "files", 0o755).await, Vec::new());
        for text in names {
            let (inode, handle) = create_in(&creator, directory, &text, 0o644).await;
            write(&creator, handle, 0, text.as_bytes()).await;
            creator.handles.release(handle);
            inodes.push(inode);
        }
        sleep(Duration::from_secs(5)).await;
        Self { cluster, creator, directory, inodes }
    }

    /// Two ranks have created their files in turn.
    async fn of_two_ranks(count: usize) -> Self {
        Self::new((0..2 * count).map(|at| ranked(at % 2, at / 2))).await
    }

    /// Reads files by name on a new client. Returns the number of its queries and of its leases.
    async fn read(&self, names: impl IntoIterator<Item = String>) -> (u64, usize) {
        let client = mount(&self.cluster).await.filesystem;
        let before = self.cluster.queries();
        for text in names {
            let inode = look_up(&client, self.directory, &text).await.expect("the file exists");
            let handle = client.handles.open(caller(), inode, read_only()).await.expect("open");
            assert_eq!(read(&client, handle).await, text.as_bytes());
            client.handles.release(handle);
        }
        (self.cluster.queries() - before, client.leases_held())
    }

    async fn remove(&self, client: &Filesystem, text: &str) {
        assert!(look_up(client, self.directory, text).await.is_some(), "{text}");
        client.names.unlink(caller(), self.directory, name(text)).await.expect("unlink");
        sleep(Duration::from_millis(1)).await;
    }
}

fn ranked(rank: usize, number: usize) -> String {
    format!("file.{rank}.{number}")
}

#[tokio::test(start_paused = true)]
async fn numbered_files_take_few_queries_and_no_leases_on_other_files() {
    let files = Files::of_two_ranks(400).await;
    for step in [1, 4] {
        let (queries, leases) = files.read((0..400).step_by(step).map(|number| ranked(1, number))).await;
        assert!(queries <= 14 && leases <= 400 / step + 2, "step {step}: {queries} queries, {leases} leases");
    }
    let (queries, _) = files.read((0..800).map(|at| ranked(at % 2, at / 2))).await;
    assert!(queries <= 28, "{queries} queries for two runs");
    let (_, leases) = files.read((0..2).map(|number| ranked(1, number))).await;
    assert!(leases <= 2 + 2, "{leases} leases after two names");
    let (_, leases) = files.read((0..3).map(|number| ranked(1, number))).await;
    assert!((256..=2 + 256 + 2).contains(&leases), "{leases} leases after three names");
}

#[tokio::test(start_paused = true)]
async fn two_short_runs_are_followed_by_pages() {
    for (length, is_paged) in [(33, true), (34, false)] {
        let rows =
            |rows: &'static str| rows.chars().flat_map(move |row| (0..length).map(move |at| format!("{row}{at}")));
        let (_, leases) = Files::new(rows("abcd")).await.read(rows("abc")).await;
        assert_eq!(leases > 4 * length, is_paged, "{leases} leases for rows of {length}");
    }
}

#[tokio::test(start_paused = true)]
async fn files_of_a_prefetched_page_are_read_ahead() {
    let (queries, _) = Files::new((0..100).map(text)).await.read((0..100).map(text)).await;
    assert!(queries <= 10, "{queries} queries");
}

#[tokio::test(start_paused = true)]
async fn prefetched_names_follow_the_changes_of_another_client() {
    let files = Files::of_two_ranks(10).await;
    let client = mount(&files.cluster).await.filesystem;
    for number in 0..3 {
        look_up(&client, files.directory, &ranked(0, number)).await;
    }
    files.remove(&files.creator, &ranked(0, 5)).await;
    let (created, _) = create_in(&files.creator, files.directory, &ranked(0, 10), 0o644).await;
    assert_eq!(look_up(&client, files.directory, &ranked(0, 5)).await, None);
    assert_eq!(look_up(&client, files.directory, &ranked(0, 10)).await, Some(created));
}

#[tokio::test(start_paused = true)]
async fn a_writer_is_recalled_in_one_batch_and_only_when_the_reader_reaches_it() {
    let cluster = MemoryCluster::start().await;
    let (writer, reader) = (mount_with(&cluster, false).await.filesystem, mount(&cluster).await.filesystem);
    let mut inodes = Vec::new();
    for number in 0..60 {
        let (inode, handle) = create_written(&writer, &ranked(0, number), b"data").await;
        if number < 40 {
            writer.handles.release(handle);
        }
        inodes.push(inode);
    }
    sleep(Duration::from_secs(5)).await;
    let before = cluster.queries();
    for (numbers, held) in [(0..40, 20), (40..41, 0), (41..60, 0)] {
        for number in numbers {
            let found = reader.lookups.lookup(caller(), InodeId::ROOT, name(&ranked(0, number))).await;
            assert_eq!(found.expect("lookup").size, 4);
        }
        assert_eq!(inodes.iter().filter(|inode| cluster.exclusive_holder(**inode).is_some()).count(), held);
    }
    assert!(cluster.queries() - before <= 6, "{} queries", cluster.queries() - before);
}

#[tokio::test(start_paused = true)]
async fn removals_in_a_shared_directory_recall_in_batches_and_nothing_from_the_remover() {
    let files = Files::of_two_ranks(200).await;
    let removers = [mount_with(&files.cluster, false).await, mount_with(&files.cluster, false).await];
    let before = (files.cluster.calls(), files.cluster.recalls());
    for at in 0..400 {
        files.remove(&removers[at % 2].filesystem, &ranked(at % 2, at / 2)).await;
    }
    // Each removal needs a lookup and a mutation, and the end of the creator's lease.
    let (calls, recalls) = (files.cluster.calls() - before.0, files.cluster.recalls() - before.1);
    assert!(calls <= 400 * 5 / 2 && recalls <= 400 * 5 / 4, "{calls} calls and {recalls} recalls");
}

#[tokio::test(start_paused = true)]
async fn a_wrong_guess_of_removals_recalls_one_window() {
    let files = Files::of_two_ranks(300).await;
    let (remover, before) = (mount_with(&files.cluster, false).await.filesystem, files.cluster.recalls());
    for (number, recalls) in [0..=10, 0..=10, 256..=270].into_iter().enumerate() {
        files.remove(&remover, &ranked(0, number)).await;
        sleep(Duration::from_millis(100)).await;
        assert!(recalls.contains(&(files.cluster.recalls() - before)), "{}", files.cluster.recalls() - before);
    }
    assert_eq!(files.cluster.contents(files.inodes[6]), ranked(0, 3).as_bytes());
}

#[tokio::test(start_paused = true)]
async fn numbered_removals_under_a_delegation_lease_only_their_own_files() {
    let files = Files::of_two_ranks(300).await;
    let remover = mount(&files.cluster).await.filesystem;
    own_directory(&remover, "other", 0o755).await;
    for number in 0..100 {
        files.remove(&remover, &ranked(0, number)).await;
    }
    assert!(remover.delegations.log_position().made >= 90);
    assert!(files.inodes.iter().skip(1).step_by(2).all(|inode| files.cluster.exclusive_holder(*inode).is_none()));
}

#[tokio::test(start_paused = true)]
async fn closed_inline_files_are_flushed_with_the_first_that_is_due() {
    let cluster = MemoryCluster::start().await;
    let interval = Duration::from_secs(1);
    let client = mount_as(&cluster, MountSettings { flush_interval: interval, ..impatient(false) }).await.filesystem;
    let mut made = Vec::new();
    for text in ["due", "small", "large", "open"] {
        made.push(create_in(&client, InodeId::ROOT, text, 0o644).await);
    }
    let mut inodes = Vec::new();
    for ((inode, handle), (size, is_closed)) in
        made.into_iter().zip([(1, true), (4096, true), (4097, true), (1, false)])
    {
        write(&client, handle, 0, &vec![1; size]).await;
        if is_closed {
            client.handles.release(handle);
        }
        if inodes.is_empty() {
            sleep(interval * 3 / 4).await;
        }
        inodes.push(inode);
    }
    sleep(interval * 3 / 4).await;
    assert_eq!(Vec::from_iter(inodes.iter().map(|inode| cluster.attributes(*inode).size)), [1, 4096, 0, 0]);
}
