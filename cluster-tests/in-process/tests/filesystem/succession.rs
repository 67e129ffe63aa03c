//! A mount whose session has ended continues with a new one. Open files stay usable where that is safe, and
//! applications get one error for lost changes.

use std::sync::Arc;
use std::time::Duration;

use super::handover_support::slow_write;
use crate::memory_cluster::{
    MemoryCluster, Mount, append, caller, create, mount, name, read, read_only, sync, until, write,
};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::directories::ListedEntry;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::NewNode;

/// Ends a mount's session; returns when the mount knows.
async fn end_session(cluster: &MemoryCluster, lost: &Mount) {
    cluster.end(lost.session).await;
    until("the mount knows", || lost.filesystem.has_lost_its_session()).await;
}

fn is_stale<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Fs(FsError::Stale)))
}

async fn open(filesystem: &Arc<Filesystem>, inode: InodeId) -> u64 {
    filesystem.handles.open(caller(), inode, read_only()).await.expect("open")
}

#[tokio::test(start_paused = true)]
async fn what_programs_have_open_goes_on() {
    let cluster = MemoryCluster::start().await;
    let (lost, other) = (mount(&cluster).await, mount(&cluster).await.filesystem);
    let before = &lost.filesystem;
    let (inode, synced) = create(before, "synced").await;
    write(before, synced, 0, b"0123456789").await;
    sync(before, synced).await.expect("fsync");
    let reader = open(before, inode).await;
    let appending = before.handles.open(caller(), inode, append()).await.expect("open");
    let (gone, orphan) = create(before, "gone").await;
    write(before, orphan, 0, b"removed while it is open").await;
    sync(before, orphan).await.expect("fsync");
    before.names.unlink(caller(), InodeId::ROOT, name("gone")).await.expect("unlink");
    let (_, dirty) = create(before, "dirty").await;
    let listing = before.directories.open_directory(InodeId::ROOT);
    let closed = open(before, inode).await;
    let commits = cluster.commits.lock().await;
    write(before, dirty, 0, b"lost").await;
    end_session(&cluster, &lost).await;
    drop(commits);
    let (twin, _) = create(&other, "synced").await;
    assert_eq!(twin, inode);

    let successor = mount(&cluster).await.filesystem;
    let serving = Serving::new(before.clone());
    let leftovers = successor.inherit(before).await.expect("a new session");
    serving.release(closed);
    serving.replace(successor.clone());
    successor.drop_leftovers(leftovers).await;
    let now = serving.ready().await.expect("a session");
    assert!(Arc::ptr_eq(&now, &successor));

    assert_eq!(read(&now, reader).await, b"0123456789");
    write(&now, synced, 10, b"ab").await;
    write(&now, appending, 0, b"cd").await;
    sync(&now, synced).await.expect("nothing of it was lost");
    assert_eq!(read(&now, reader).await, b"0123456789abcd");
    assert_eq!(other.reader.attributes(RequestId::random(), inode).await.expect("stat").size, 14);
    assert!(is_stale(&now.handles.handle(orphan)), "file {gone} went with the session");
    assert!(is_stale(&now.handles.handle(closed)), "it was closed meanwhile");
    assert!(matches!(sync(&now, dirty).await, Err(ClientError::SessionEnded { .. })), "it is said once");
    sync(&now, dirty).await.expect("and only once");
    let mut names = 0;
    let count = |_: &ListedEntry<'_>| {
        names += 1;
        true
    };
    now.directories.list(caller(), listing, 0, false, count).await.expect("readdir");
    assert_eq!(names, 4, "., .., synced and dirty");
    assert_ne!(open(&now, inode).await, closed, "no number is given out twice");
}

#[tokio::test(start_paused = true)]
async fn a_file_whose_lock_was_lost_does_not_go_on() {
    let cluster = MemoryCluster::start().await;
    let lost = mount(&cluster).await;
    let (inode, handle) = create(&lost.filesystem, "locked").await;
    let owner = LockOwner { kind: LockKind::Posix, id: 7 };
    let lock = LockRequest { inode, owner, range: LockRange::WHOLE, write: true, pid: 1 };
    lost.filesystem.lock(RequestId::random(), handle, lock).await.expect("nobody else has it");
    end_session(&cluster, &lost).await;
    let successor = mount(&cluster).await.filesystem;
    successor.inherit(&lost.filesystem).await.expect("a new session");
    assert!(is_stale(&successor.handles.handle(handle)), "another mount may have had the lock");
    let (_, again) = create(&successor, "locked").await;
    successor.lock(RequestId::random(), again, lock).await.expect("it is free");
}

/// A page holds bytes that the program has not changed, and other mounts have.
#[tokio::test(start_paused = true)]
async fn pages_of_a_mapping_from_before_are_not_stored() {
    let cluster = MemoryCluster::start().await;
    let lost = mount(&cluster).await;
    let (inode, handle) = create(&lost.filesystem, "mapped").await;
    end_session(&cluster, &lost).await;
    let successor = mount(&cluster).await.filesystem;
    let leftovers = successor.inherit(&lost.filesystem).await.expect("a new session");
    let write = KernelWrite {
        inode,
        handle,
        offset: 0,
        past_pages: false,
        stores_mapping: true,
        append: false,
        direct: false,
        synchronous: false,
    };
    let stored = slow_write(&successor, write, Bytes::from_static(b"past")).await;
    assert_eq!(stored, Ok(4), "no application waits for the reply");
    assert!(matches!(sync(&successor, handle).await, Err(ClientError::SessionEnded { .. })), "fsync reports it");
    assert_eq!(read(&successor, handle).await, b"");
    let through_pages = KernelWrite { stores_mapping: false, ..write };
    slow_write(&successor, through_pages, Bytes::from_static(b"now!")).await.expect("write");
    successor.drop_leftovers(leftovers).await;
    slow_write(&successor, write, Bytes::from_static(b"new!")).await.expect("pages of today");
}

/// A machine that slept finds out with its first call, which must not fail for that.
#[tokio::test(start_paused = true)]
async fn calls_wait_for_the_new_session() {
    let cluster = MemoryCluster::start().await;
    let lost = mount(&cluster).await;
    let serving = Arc::new(Serving::new(lost.filesystem.clone()));
    end_session(&cluster, &lost).await;
    let calling = serving.clone();
    let call = cairn_runtime::task::spawn(async move {
        let core = calling.ready().await.expect("a session");
        core.names.make_node(caller(), InodeId::ROOT, name("made"), NewNode::Directory, 0o755).await
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!call.is_finished());
    let successor = mount(&cluster).await.filesystem;
    successor.inherit(&lost.filesystem).await.expect("a new session");
    serving.replace(successor);
    call.await.expect("no panic").expect("mkdir");
}
