//! An fsync after a burst of writes to other files. The fsync waits for all earlier namespace operations, but only for
//! a limited number of background flushes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create_in, impatient, mount_as, name, own_directory, sync, until, write,
};
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::tunables::{Tunables, tunables};

/// The time after which the background flush has found every dirty file.
const ALL_DUE: Duration = Duration::from_millis(400);

/// A client, and a directory that is delegated to the client.
struct Client {
    cluster: Arc<MemoryCluster>,
    filesystem: Arc<Filesystem>,
    directory: InodeId,
}

impl Client {
    /// Starts a client with one upload slot, whose batches hold eight operations or four files of 4 KiB.
    async fn start() -> Self {
        Tunables { batch_bytes: 18 << 10, operations_per_batch: 8, ..Tunables::PRODUCTION }.install();
        Self::with(MountSettings { uploads_at_once: 1, ..impatient(true) }).await
    }

    /// Starts a client with the usual limits, whose operations do not become old during a test.
    async fn with_young_log() -> Self {
        Self::with(MountSettings { flush_interval: Duration::from_secs(60), ..impatient(true) }).await
    }

    async fn with(settings: MountSettings) -> Self {
        let cluster = MemoryCluster::start().await;
        let filesystem = mount_as(&cluster, settings).await.filesystem;
        let directory = own_directory(&filesystem, "own", 0o755).await;
        Self { cluster, filesystem, directory }
    }

    /// Creates files with this content, and leaves them open.
    async fn create(&self, prefix: &str, count: usize, content: &[u8]) -> Vec<(InodeId, u64)> {
        let mut files = Vec::new();
        for number in 0..count {
            let (inode, handle) =
                create_in(&self.filesystem, self.directory, &format!("{prefix}{number}"), 0o644).await;
            write(&self.filesystem, handle, 0, content).await;
            files.push((inode, handle));
        }
        files
    }

    /// Creates empty files without opening them, which takes one operation each.
    async fn make(&self, numbers: std::ops::Range<usize>) {
        for text in numbers.map(|number| name(&number.to_string())) {
            self.filesystem.names.make_node(caller(), self.directory, text, NewNode::File, 0o644).await.expect("mknod");
        }
    }

    /// Returns how many of these files have data in the cluster.
    fn stored(&self, files: &[(InodeId, u64)]) -> usize {
        files.iter().filter(|(inode, _)| self.cluster.find(*inode).is_some_and(|known| known.size > 0)).count()
    }
}

#[tokio::test(start_paused = true)]
async fn background_flushes_fill_at_most_one_batch() {
    for (count, bytes, admitted) in [(3, 4096, 3), (20, 4096, 4), (7, 1, 7), (20, 1, 8)] {
        let client = Client::start().await;
        let held_back = client.cluster.batches.lock().await;
        let files = client.create("file", count, &vec![7; bytes]).await;
        tokio::time::sleep(ALL_DUE).await;
        assert_eq!(
            client.filesystem.delegations.unsent_operations(),
            count as u64 + admitted,
            "{count} files of {bytes} bytes"
        );
        drop(held_back);
        until("every file is flushed", || client.stored(&files) == count).await;
    }
}

#[tokio::test(start_paused = true)]
async fn fsync_waits_for_earlier_names_but_not_for_the_data_of_a_burst() {
    let client = Client::start().await;
    let held_back = client.cluster.batches.lock().await;
    let burst = client.create("file", 100, &[7; 4096]).await;
    tokio::time::sleep(ALL_DUE).await;
    let late = client.create("late", 1, b"").await;
    // The background flush of this file is due, too.
    let (inode, handle) = burst[50];
    write(&client.filesystem, handle, 4096, b"tail").await;
    drop(held_back);
    sync(&client.filesystem, handle).await.expect("fsync");

    assert_eq!(client.cluster.contents(inode), [&[7; 4096][..], b"tail"].concat());
    assert!(burst.iter().chain(&late).all(|(inode, _)| client.cluster.find(*inode).is_some()), "an earlier name");
    let stored = client.stored(&burst);
    assert!(stored <= 20, "the fsync waited for {stored} files");
    until("every file is flushed", || client.stored(&burst) == burst.len()).await;
}

#[tokio::test(start_paused = true)]
async fn fsync_does_not_wait_for_the_blocks_of_a_burst() {
    let client = Client::start().await;
    client.cluster.put_ms.store(100, Ordering::SeqCst);
    let burst = client.create("file", 80, &[7; 8192]).await;
    tokio::time::sleep(ALL_DUE).await;
    let before = client.cluster.puts.load(Ordering::SeqCst);
    let (inode, handle) = client.create("synced", 1, &[8; 20_000]).await[0];
    sync(&client.filesystem, handle).await.expect("fsync");

    assert_eq!(client.cluster.contents(inode), [8; 20_000]);
    // Eight blocks were ahead of the synced block, and three were uploaded together with it.
    let puts = client.cluster.puts.load(Ordering::SeqCst) - before;
    assert!(puts <= 12, "the fsync waited for {puts} blocks");
    until("every file is flushed", || client.stored(&burst) == burst.len()).await;
}

#[tokio::test(start_paused = true)]
async fn background_uploads_and_background_commits_do_not_wait_for_each_other() {
    let client = Client::start().await;
    let held_back = client.cluster.batches.lock().await;
    client.create("early", 20, &[7; 8192]).await;
    until("all blocks are stored without a commit", || client.cluster.puts.load(Ordering::SeqCst) == 20).await;
    drop(held_back);

    client.cluster.put_ms.store(60_000, Ordering::SeqCst);
    client.create("stalled", 20, &[8; 8192]).await;
    tokio::time::sleep(ALL_DUE).await;
    let inline = client.create("inline", 20, b"small").await;
    until("inline files are flushed without an upload", || client.stored(&inline) == inline.len()).await;
}

#[tokio::test(start_paused = true)]
async fn young_names_are_sent_once_there_are_enough_of_them() {
    let (client, due) = (Client::with_young_log().await, tunables().log_operations_due);
    for (numbers, unsent) in [(0..due - 1, due - 1), (due - 1..due, 0)] {
        client.make(numbers).await;
        tokio::time::sleep(ALL_DUE).await;
        assert_eq!(client.filesystem.delegations.unsent_operations(), unsent as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn an_fsync_at_any_time_of_a_burst_finds_few_unsent_names() {
    let client = Client::with_young_log().await;
    for first in (0..2000).step_by(4) {
        client.make(first..first + 4).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
        // The client checks its log every 20 ms, during which 80 more names arrive.
        let unsent = client.filesystem.delegations.unsent_operations();
        assert!(unsent <= 400, "{unsent} of {first} names are unsent");
    }
}

#[tokio::test(start_paused = true)]
async fn the_background_commits_of_closed_files_share_batches() {
    for (closes, entries) in [(true, 1..=3), (false, 16..=64)] {
        let write_release_delay = Duration::from_secs(60);
        let client = Client::with(MountSettings { uploads_at_once: 1, write_release_delay, ..impatient(true) }).await;
        client.cluster.put_ms.store(4, Ordering::SeqCst);
        let (files, before) = (client.create("file", 64, &[7; 8192]).await, client.cluster.raft_entries());
        files.iter().filter(|_| closes).for_each(|(_, handle)| client.filesystem.handles.release(*handle));
        until("every file is flushed", || client.stored(&files) == files.len()).await;
        let used = client.cluster.raft_entries() - before;
        assert!(entries.contains(&used), "{used} entries");
    }
}
