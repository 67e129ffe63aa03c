//! Programs that look at many names of a directory one by one wait for a few requests and not for one each.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::memory_cluster::{MemoryCluster, caller, mount, name};
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NewNode;

/// More than fit on a page.
const FILES: usize = 2500;
/// This allows for a few pages, and for the first names, which are looked up individually.
const REQUESTS_MAX: u64 = 12;

fn text(number: usize) -> String {
    format!("file{number}")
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
