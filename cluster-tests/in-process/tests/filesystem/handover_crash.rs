//! A client dies, and a successor takes over its open files from the journal, by the rules of a lost session.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::memory_cluster::{
    MemoryCluster, Mount, append, caller, create, mount, name, read, read_write, sync, until, write,
};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::session_recovery::KernelLeftovers;
use cairn_client::filesystem::writeback::SyncScope;
use cairn_client::handover::HandoverError;
use cairn_client::kernel::kernel_caches::NoKernel;
use cairn_client::snapshots::SnapshotTree;
use cairn_proto::ids::InodeId;
use cairn_proto::tunables::Tunables;
use tokio::time::Instant;

use super::handover_support::{
    REQUEST, RecordingKernel, SECOND, SnapshotUse, in_snapshots, is_stale, journal, lazy_mount, list, lock,
    mapped_write, memory_file, open, slow_write, stored,
};

/// A client process that keeps a journal.
struct Client {
    mount: Mount,
    tree: SnapshotTree,
    file: File,
}

fn reports_loss(result: &Result<(), ClientError>) -> bool {
    matches!(result, Err(ClientError::SessionEnded { .. }))
}

impl Client {
    async fn start(cluster: &Arc<MemoryCluster>) -> Self {
        Self::keeping(lazy_mount(cluster).await, SnapshotTree::default(), memory_file())
    }

    fn keeping(mount: Mount, tree: SnapshotTree, file: File) -> Self {
        mount.filesystem.keep_journal(&journal(&file), &tree);
        Self { mount, tree, file }
    }

    /// Kills this client and starts a successor. The successor gets a copy of the journal, because the tasks of the
    /// dead client still run.
    async fn crash_and_recover(&self, cluster: &Arc<MemoryCluster>) -> (Self, KernelLeftovers) {
        self.mount.kill();
        let (file, mut bytes) = (memory_file(), vec![0; 1 << 16]);
        self.file.read_exact_at(&mut bytes, 0).and_then(|()| file.write_all_at(&bytes, 0)).expect("a copy");
        let remains = journal(&file).remains().expect("a readable journal");
        let (mount, tree) = (lazy_mount(cluster).await, SnapshotTree::default());
        let leftovers = mount.filesystem.recover(&remains, &tree).await.expect("a new session");
        (Self::keeping(mount, tree, file), leftovers)
    }

    async fn crash(&self, cluster: &Arc<MemoryCluster>) -> Self {
        let (successor, leftovers) = self.crash_and_recover(cluster).await;
        successor.mount.filesystem.drop_leftovers(leftovers).await;
        successor
    }
}

#[tokio::test(start_paused = true)]
async fn synced_data_stays_and_only_lost_data_is_reported() {
    let cluster = MemoryCluster::start().await;
    let old = Client::start(&cluster).await;
    let before = &old.mount.filesystem;
    let (inode, synced) = stored(before, "synced", &[1; 100_000]).await;
    // This write is stored inline, and stays in the client's buffer afterwards.
    write(before, synced, 0, b"inline").await;
    sync(before, synced).await.expect("fsync");
    let appender = before.handles.open(caller(), inode, append()).await.expect("open");
    let (_, flushed) = create(before, "flushed").await;
    write(before, flushed, 0, b"flushed").await;
    before.writeback.sync_directory(caller()).await.expect("fsync");
    let (_, dirty) = stored(before, "dirty", b"kept").await;
    write(before, dirty, 4, b" and lost").await;
    let (_, orphan) = stored(before, "removed", b"orphan").await;
    before.names.unlink(caller(), InodeId::ROOT, name("removed")).await.expect("unlink");
    let (listing, mut offset) = (before.directories.open_directory(InodeId::ROOT), 0);
    let mut names = list(before, listing, &mut offset, 3).await;
    let closed = open(before, inode).await;
    before.handles.release(closed);
    sync(before, orphan).await.expect("fsync");

    let begun = Instant::now();
    let new = old.crash(&cluster).await;
    assert!(begun.elapsed() < SECOND, "the successor does not wait for the old session to expire");
    let now = &new.mount.filesystem;
    assert_eq!((sync(now, synced).await, sync(now, flushed).await), (Ok(()), Ok(())));
    write(now, appender, 0, b"end").await;
    let bytes = read(now, synced).await;
    assert!(bytes.len() == 100_003 && bytes.starts_with(b"inline\x01") && bytes.ends_with(b"\x01end"));
    assert_eq!(read(now, dirty).await, b"kept");
    assert!(is_stale(&now.handles.handle(orphan)) && is_stale(&now.handles.handle(closed)));
    names.extend(list(now, listing, &mut offset, usize::MAX).await);
    names.sort();
    assert_eq!(names, [".", "..", "dirty", "flushed", "synced"]);

    let newer = new.crash(&cluster).await;
    assert!(reports_loss(&sync(&newer.mount.filesystem, dirty).await), "a second crash does not hide the loss");
    let newest = newer.crash(&cluster).await;
    assert_eq!(sync(&newest.mount.filesystem, dirty).await, Ok(()), "and a third does not repeat it");
    assert!(open(&newest.mount.filesystem, inode).await > closed, "no number is assigned twice");
}

#[tokio::test(start_paused = true)]
async fn a_failure_that_was_not_reported_outlasts_the_crash() {
    let cluster = MemoryCluster::start().await;
    let old = Client::start(&cluster).await;
    let (inode, informed) = create(&old.mount.filesystem, "file").await;
    let uninformed = old.mount.filesystem.handles.open(caller(), inode, read_write()).await.expect("open");
    write(&old.mount.filesystem, informed, 0, &[1; 100_000]).await;
    cluster.refused_puts.store(1, Ordering::SeqCst);
    sync(&old.mount.filesystem, informed).await.expect_err("the block is refused");
    assert!(reports_loss(&sync(&old.crash(&cluster).await.mount.filesystem, uninformed).await));
}

#[tokio::test(start_paused = true)]
async fn a_failure_outlasts_a_crash_between_an_fsync_and_its_reply() {
    for has_replied in [false, true] {
        let cluster = MemoryCluster::start().await;
        let old = Client::start(&cluster).await;
        let before = &old.mount.filesystem;
        let (_, number) = create(before, "file").await;
        before.writeback.sync_directory(caller()).await.expect("fsync");
        write(before, number, 0, &[1; 100_000]).await;
        cluster.refused_puts.store(1, Ordering::SeqCst);
        let handle = before.handles.handle(number).expect("an open file");
        let synced = before.writeback.sync_with_scope(REQUEST, &handle, SyncScope::Everything).await;
        synced.expect("the session continues").expect_err("the block is refused");
        if has_replied {
            handle.note_reported_failures();
        }
        assert_eq!(reports_loss(&sync(&old.crash(&cluster).await.mount.filesystem, number).await), !has_replied);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_file_that_is_locked_at_the_crash_becomes_stale() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (Client::start(&cluster).await, mount(&cluster).await.filesystem);
    let before = &old.mount.filesystem;
    let files = [stored(before, "locked", b"bytes").await, stored(before, "unlocked", b"bytes").await];
    for (inode, handle) in files {
        before.lock(REQUEST, handle, lock(inode, 7, 0)).await.expect("a free range");
    }
    let [(inode, locked), (unlocked_inode, unlocked)] = files;
    before.locks.close_locks(REQUEST, unlocked_inode, 7).await;
    let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");

    let new = old.crash(&cluster).await;
    assert!(is_stale(&new.mount.filesystem.handles.handle(locked)));
    assert_eq!(read(&new.mount.filesystem, unlocked).await, b"bytes");
    other.lock(REQUEST, theirs, lock(inode, 7, 0)).await.expect("the lock has ended with the session");
    assert!(is_stale(&new.crash(&cluster).await.mount.filesystem.handles.handle(locked)), "the handle stays stale");
}

#[tokio::test(start_paused = true)]
async fn pages_from_before_the_crash_are_dropped_and_never_stored() {
    let cluster = MemoryCluster::start().await;
    let old = Client::start(&cluster).await;
    let (inode, handle) = stored(&old.mount.filesystem, "mapped", b"bytes").await;
    let (locked, stale) = stored(&old.mount.filesystem, "locked", b"bytes").await;
    old.mount.filesystem.lock(REQUEST, stale, lock(locked, 7, 0)).await.expect("a free range");
    old.mount.filesystem.directories.open_directory(InodeId::ROOT);

    let (new, leftovers) = old.crash_and_recover(&cluster).await;
    let (now, kernel) = (&new.mount.filesystem, Arc::new(RecordingKernel::default()));
    now.set_kernel(kernel.clone());
    let store = || slow_write(now, mapped_write(inode, handle), Bytes::from_static(b"map"));
    assert_eq!(store().await, Ok(3), "no application waits for the reply");
    assert!(reports_loss(&sync(now, handle).await));
    assert_eq!(read(now, handle).await, b"bytes");
    let early = now.suspend(&new.tree, SECOND).await;
    assert!(matches!(early, Err(HandoverError::Unsettled { .. })), "a successor would store the pages");
    now.drop_leftovers(leftovers).await;
    assert!([inode, locked].iter().all(|inode| kernel.pages.lock().contains(inode)));
    assert!(kernel.acls.lock().contains(&InodeId::ROOT));
    assert_eq!((store().await, sync(now, handle).await), (Ok(3), Ok(())));
    assert_eq!(read(now, handle).await, b"mapes");
}

#[tokio::test(start_paused = true)]
async fn a_tag_of_a_snapshot_never_gets_a_new_meaning_after_a_crash() {
    Tunables { snapshot_tags: 1, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let old = Client::start(&cluster).await;
    let used = SnapshotUse::begin(&cluster, &old.mount.filesystem, &old.tree).await;
    let new = old.crash(&cluster).await.crash(&cluster).await;
    used.check(&new.mount.filesystem, &new.tree).await;
    used.handles.into_iter().for_each(|handle| new.tree.release(handle));
    new.tree.forget(used.top, 1);
    let second = in_snapshots(&new.mount.filesystem, &new.tree, "second").await;
    assert!(matches!(second, Err(ClientError::NoSpace { .. })), "the kernel still has the file");
}

#[tokio::test(start_paused = true)]
async fn the_journal_follows_a_refusal_a_handover_and_a_new_session() {
    let cluster = MemoryCluster::start().await;
    let first = Client::start(&cluster).await;
    first.mount.filesystem.suspend(&first.tree, SECOND).await.expect("a suspension");
    first.mount.filesystem.go_on();
    let (_, after_refusal) = stored(&first.mount.filesystem, "after the refusal", b"1").await;
    let record = first.mount.filesystem.suspend(&first.tree, SECOND).await.expect("a suspension");
    let tree = SnapshotTree::default();
    let second = first.mount.resume(&record, Arc::new(NoKernel), &tree).await.expect("the same session");
    let second = Client::keeping(second, tree, first.file);
    let (_, after_handover) = stored(&second.mount.filesystem, "after the handover", b"2").await;
    cluster.end(second.mount.session).await;
    until("the client knows", || second.mount.filesystem.has_lost_its_session()).await;
    let third = Client { mount: lazy_mount(&cluster).await, ..second };
    third.mount.filesystem.inherit(&second.mount.filesystem).await.expect("a new session");
    let (_, in_new_session) = stored(&third.mount.filesystem, "in the new session", b"3").await;

    let last = third.crash(&cluster).await.mount.filesystem;
    assert_eq!(cluster.open_files(third.mount.session), 0, "the newest session was closed");
    for (handle, bytes) in [(after_refusal, b"1"), (after_handover, b"2"), (in_new_session, b"3")] {
        assert_eq!((read(&last, handle).await, sync(&last, handle).await), (bytes.to_vec(), Ok(())));
    }
}

#[tokio::test(start_paused = true)]
async fn a_successor_that_comes_after_the_end_of_the_session_loses_no_data() {
    let cluster = MemoryCluster::start().await;
    let old = Client::start(&cluster).await;
    let (_, handle) = create(&old.mount.filesystem, "file").await;
    write(&old.mount.filesystem, handle, 0, b"buffered").await;
    let record = old.mount.filesystem.suspend(&old.tree, SECOND).await.expect("a suspension");
    cluster.end(old.mount.session).await;
    let resumed = old.mount.resume(&record, Arc::new(NoKernel), &SnapshotTree::default()).await;
    assert!(matches!(resumed, Err(ClientError::SessionEnded { .. })));
    let new = old.crash(&cluster).await.mount.filesystem;
    assert_eq!((read(&new, handle).await, sync(&new, handle).await), (b"buffered".to_vec(), Ok(())));
}
