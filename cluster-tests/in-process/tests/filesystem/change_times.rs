//! The ctime that applications have seen stays the same when the client stores its buffered attribute changes, even if
//! other calls have changed the file since those changes were buffered.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, caller, create, mount_with, name, read_write, sync, until, write};
use bytes::Bytes;
use cairn_client::filesystem::Filesystem;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode, RenameMode, TimeChange, XattrMode};

const XATTR: Bytes = Bytes::from_static(b"user.a");
/// Much shorter than the flush interval of the mount.
const MOMENT: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
enum Call {
    SetXattr,
    RemoveXattr,
    Link,
    Rename,
    Unlink,
    Replace,
}

async fn ctime(filesystem: &Arc<Filesystem>, inode: InodeId) -> Timestamp {
    filesystem.reader.attributes(RequestId::random(), inode).await.unwrap().ctime
}

async fn buffer_a_change(filesystem: &Arc<Filesystem>, inode: InodeId) {
    let changes = AttributeChanges { mtime: Some(TimeChange::Now), ..AttributeChanges::default() };
    filesystem.updates.set_attributes(caller(), inode, changes).await.unwrap();
}

async fn set_xattr(filesystem: &Arc<Filesystem>, inode: InodeId) {
    filesystem.updates.set_xattr(caller(), inode, XATTR, Bytes::from_static(b"value"), XattrMode::Any).await.unwrap();
}

/// Returns whether the cluster stores the ctime that applications saw after the call.
async fn ctime_stays_after(call: Call, delays_names: bool) -> bool {
    let cluster = MemoryCluster::start().await;
    let filesystem = mount_with(&cluster, delays_names).await.filesystem;
    let made = filesystem.names.make_node(caller(), InodeId::ROOT, name("directory"), NewNode::Directory, 0o755).await;
    let parent = made.unwrap().inode;
    until("inode numbers are reserved", || filesystem.delegations.performs_mutations_locally() == delays_names).await;
    let (file, other) = (|| (parent, name("file")), || (parent, name("other")));
    let (made, handle) = filesystem.handles.create(caller(), parent, name("file"), 0o644, read_write()).await.unwrap();
    let inode = made.inode;
    match call {
        Call::RemoveXattr => set_xattr(&filesystem, inode).await,
        Call::Replace => {
            filesystem.names.make_node(caller(), parent, name("other"), NewNode::File, 0o644).await.unwrap();
        }
        _ => {}
    }
    write(&filesystem, handle, 0, b"bytes").await;
    buffer_a_change(&filesystem, inode).await;
    tokio::time::sleep(MOMENT).await;
    let before = ctime(&filesystem, inode).await;
    match call {
        Call::SetXattr => set_xattr(&filesystem, inode).await,
        Call::RemoveXattr => filesystem.updates.remove_xattr(caller(), inode, XATTR).await.unwrap(),
        Call::Link => filesystem.names.link(caller(), inode, parent, name("other")).await.map(drop).unwrap(),
        Call::Rename => filesystem.names.rename(caller(), file(), other(), RenameMode::Replace).await.unwrap(),
        Call::Unlink => filesystem.names.unlink(caller(), parent, name("file")).await.unwrap(),
        Call::Replace => filesystem.names.rename(caller(), other(), file(), RenameMode::Replace).await.unwrap(),
    }
    let seen = ctime(&filesystem, inode).await;
    assert!(seen > before, "{call:?} changes the ctime");
    tokio::time::sleep(MOMENT).await;
    sync(&filesystem, handle).await.unwrap();
    ctime(&filesystem, inode).await == seen && cluster.attributes(inode).ctime == seen
}

#[tokio::test(start_paused = true)]
async fn a_flush_leaves_the_ctime_of_a_later_call() {
    let mut changed = Vec::new();
    for call in [Call::SetXattr, Call::RemoveXattr, Call::Link, Call::Rename, Call::Unlink, Call::Replace] {
        for delays_names in [false, true] {
            if !ctime_stays_after(call, delays_names).await {
                changed.push((call, delays_names));
            }
        }
    }
    assert!(changed.is_empty(), "the flush changed the ctime after {changed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_background_flush_during_a_call_leaves_the_ctime_of_that_call() {
    let cluster = MemoryCluster::start().await;
    let filesystem = mount_with(&cluster, false).await.filesystem;
    let (inode, handle) = create(&filesystem, "file").await;
    // The call begins at a different time in each round, so that the flush starts before, during and after the call.
    for round in 0..60 {
        buffer_a_change(&filesystem, inode).await;
        tokio::time::sleep(MOMENT / 2 * (round + 10)).await;
        cluster.jitter_ms.store(40, Ordering::SeqCst);
        set_xattr(&filesystem, inode).await;
        let seen = ctime(&filesystem, inode).await;
        sync(&filesystem, handle).await.unwrap();
        cluster.jitter_ms.store(0, Ordering::SeqCst);
        assert_eq!((ctime(&filesystem, inode).await, cluster.attributes(inode).ctime), (seen, seen), "round {round}");
    }
}
