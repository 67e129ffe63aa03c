//! A removed directory keeps its attributes for the applications that still use it, whether or not a recall announced
//! the removal.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::memory_cluster::{MemoryCluster, Mount, caller, impatient, mount, mount_as, name, until};
use cairn_client::settings::MountSettings;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{NewNode, NodeKind};

const ROOT: InodeId = InodeId::ROOT;
const MODE: u32 = 0o751;

/// Creates a directory through `maker`, and looks it up through `user`.
async fn directory(maker: &Mount, user: &Mount, text: &str) -> InodeId {
    maker.filesystem.names.make_node(caller(), ROOT, name(text), NewNode::Directory, MODE).await.unwrap();
    user.filesystem.lookups.lookup(caller(), ROOT, name(text)).await.unwrap().inode
}

async fn remove(remover: &Mount, text: &str) {
    remover.filesystem.names.remove_directory(caller(), ROOT, name(text)).await.unwrap();
    remover.filesystem.writeback.sync_directory(caller()).await.unwrap();
}

async fn assert_is_removed(user: &Mount, inode: InodeId) {
    let found = user.filesystem.reader.attributes(RequestId::random(), inode).await.expect("the last attributes");
    assert_eq!((found.kind, found.mode, found.links), (NodeKind::Directory, MODE, 0));
}

async fn two_mounts() -> (Arc<MemoryCluster>, Mount, Mount) {
    let cluster = MemoryCluster::start().await;
    let (remover, user) = (mount(&cluster).await, mount(&cluster).await);
    (cluster, remover, user)
}

#[tokio::test(start_paused = true)]
async fn attributes_stay_after_a_missed_recall() {
    let (cluster, remover, user) = two_mounts().await;
    let (first, early, late) = (
        directory(&remover, &user, "first").await,
        directory(&remover, &user, "early").await,
        directory(&remover, &user, "late").await,
    );
    let epoch = user.leases.checked_in();
    cluster.cut_off(user.session, true);
    for text in ["first", "early", "late"] {
        remove(&remover, text).await;
    }
    cluster.cut_off(user.session, false);
    assert_is_removed(&user, early).await;
    until("a new lease epoch", || user.leases.checked_in() != epoch).await;
    for inode in [first, early, late] {
        assert_is_removed(&user, inode).await;
    }
}

#[tokio::test(start_paused = true)]
async fn attributes_stay_after_a_change_of_the_leader() {
    let (cluster, remover, user) = two_mounts().await;
    let inode = directory(&remover, &user, "used").await;
    let epoch = user.leases.checked_in();
    cluster.change_leader().await;
    until("a new lease epoch", || user.leases.checked_in() != epoch).await;
    remove(&remover, "used").await;
    assert_is_removed(&user, inode).await;
}

#[tokio::test(start_paused = true)]
async fn attributes_stay_after_an_eviction_from_the_cache() {
    let cluster = MemoryCluster::start().await;
    let mut settings: MountSettings = impatient(true);
    settings.cache.inodes = 2;
    let (remover, user) = (mount(&cluster).await, mount_as(&cluster, settings).await);
    let mut inodes = Vec::new();
    for number in 0..8 {
        inodes.push(directory(&remover, &user, &number.to_string()).await);
    }
    for (number, inode) in inodes.into_iter().enumerate() {
        remove(&remover, &number.to_string()).await;
        assert_is_removed(&user, inode).await;
    }
}

#[tokio::test(start_paused = true)]
async fn attributes_stay_if_no_lease_ever_covered_them() {
    let (cluster, other, user) = two_mounts().await;
    cluster.no_leases.store(true, Ordering::SeqCst);
    for remover in [&other, &user] {
        let inode = directory(&other, &user, "used").await;
        remove(remover, "used").await;
        assert_is_removed(&user, inode).await;
    }
}
