//! A planned handover: a successor continues the same session from a record, and applications lose nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::memory_cluster::{
    MemoryCluster, Mount, append, caller, create, mount, name, read, read_write, sync, until, write,
};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::handover::HandoverError;
use cairn_client::kernel::kernel_caches::NoKernel;
use cairn_client::snapshots::SnapshotTree;
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode};
use cairn_proto::tunables::Tunables;
use tokio::time::{Instant, sleep};

use super::handover_support::{
    REQUEST, RecordingKernel, SECOND, SnapshotUse, in_snapshots, is_stale, lazy_mount, list, lock, mapped_write, open,
    slow_write, stored,
};

const ROOT: InodeId = InodeId::ROOT;
const LOCKED: Result<(), ClientError> = Err(ClientError::Fs(FsError::Locked));

async fn suspend(old: &Mount) -> Vec<u8> {
    old.filesystem.prepare_handover().await;
    old.filesystem.suspend(&SnapshotTree::default(), 2 * SECOND).await.expect("a suspension")
}

async fn resume(old: &Mount, record: &[u8]) -> Mount {
    old.resume(record, Arc::new(NoKernel), &SnapshotTree::default()).await.expect("the same session")
}

pub(super) async fn hand_over(old: &Mount) -> Mount {
    resume(old, &suspend(old).await).await
}

async fn make_directory(filesystem: &Filesystem, parent: InodeId, text: &str) -> InodeId {
    filesystem.names.make_node(caller(), parent, name(text), NewNode::Directory, 0o755).await.expect("mkdir").inode
}

async fn change_mode(filesystem: &Filesystem, inode: InodeId, mode: u32) {
    let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
    filesystem.updates.set_attributes(caller(), inode, changes).await.expect("chmod");
}

#[tokio::test(start_paused = true)]
async fn a_suspension_stores_everything_and_leaves_no_exclusive_lease() {
    let cluster = MemoryCluster::start().await;
    let old = lazy_mount(&cluster).await;
    let before = &old.filesystem;
    let top = make_directory(before, ROOT, "top").await;
    until("the log is on", || before.delegations.performs_mutations_locally()).await;
    let held = make_directory(before, top, "held").await;
    let (file, handle) =
        before.handles.create(caller(), held, name("file"), 0o644, read_write()).await.expect("create");
    write(before, handle, 0, &[7; 100_000]).await;
    assert!(before.delegations.unsent_operations() > 0 && before.dirty_bytes() > 0);

    let begun = Instant::now();
    let record = before.suspend(&SnapshotTree::default(), SECOND).await.expect("a suspension");
    let paused = begun.elapsed();
    assert!(cluster.contents(file.inode) == [7; 100_000]);
    assert_eq!([top, held, file.inode].map(|inode| cluster.exclusive_holder(inode)), [None; 3]);
    let requests = cluster.requests();
    sleep(3 * SECOND).await;
    assert_eq!(cluster.requests(), requests, "a frozen client sends nothing");
    let begun = Instant::now();
    let new = resume(&old, &record).await;
    assert!(paused + begun.elapsed() < SECOND / 10, "no step waits for a timer");
    assert!(new.session == old.session && new.leases.read().shared_valid());
    write(&new.filesystem, handle, 0, b"more").await;
    assert!(new.filesystem.dirty_bytes() > 0, "the successor buffers writes at once");
}

#[tokio::test(start_paused = true)]
async fn open_files_of_every_kind_outlast_many_handovers() {
    let cluster = MemoryCluster::start().await;
    let mut current = lazy_mount(&cluster).await;
    let first = current.filesystem.clone();
    let (inode, writer) = create(&first, "log").await;
    let (reader, appender) =
        (open(&first, inode).await, first.handles.open(caller(), inode, append()).await.expect("open"));
    let (removed, orphan) = stored(&first, "removed", b"orphan").await;
    first.names.unlink(caller(), ROOT, name("removed")).await.expect("unlink");
    let (unnamed, temporary) =
        first.handles.create_unnamed(caller(), ROOT, 0o600, read_write()).await.expect("O_TMPFILE");
    write(&first, temporary, 0, b"unnamed").await;
    let (_, closed) = create(&first, "closed").await;
    first.handles.release(closed);

    for round in 0..10 {
        write(&current.filesystem, appender, 0, &[round]).await;
        current = hand_over(&current).await;
        assert_eq!(read(&current.filesystem, reader).await, Vec::from_iter(0..=round), "each append happens once");
    }
    let last = &current.filesystem;
    write(last, writer, 0, b"ab").await;
    sync(last, writer).await.expect("nothing was lost");
    assert_eq!(cluster.contents(inode)[..3], *b"ab\x02");
    assert_eq!((read(last, orphan).await, read(last, temporary).await), (b"orphan".to_vec(), b"unnamed".to_vec()));
    last.names.link(caller(), unnamed.inode, ROOT, name("named")).await.expect("linkat");
    assert!(is_stale(&last.handles.handle(closed)));
    let newest = open(last, inode).await;
    assert!(newest > closed, "no number is assigned twice");
    [writer, reader, appender, orphan, temporary, newest].into_iter().for_each(|handle| last.handles.release(handle));
    last.writeback.sync_directory(caller()).await.expect("fsync");
    sleep(SECOND).await;
    last.writeback.sync_directory(caller()).await.expect("fsync");
    assert_eq!((cluster.open_files(current.session), cluster.find(removed)), (0, None), "no registration is left");
}

#[tokio::test(start_paused = true)]
async fn a_listing_continues_and_a_removed_directory_keeps_its_attributes() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (mount(&cluster).await, mount(&cluster).await.filesystem);
    let own = make_directory(&old.filesystem, ROOT, "own").await;
    old.filesystem.names.remove_directory(caller(), ROOT, name("own")).await.expect("rmdir");
    for number in 0..8 {
        create(&other, &format!("file {number}")).await;
    }
    let foreign = make_directory(&other, ROOT, "foreign").await;
    old.filesystem.reader.attributes(REQUEST, foreign).await.expect("stat");
    let (handle, mut offset) = (old.filesystem.directories.open_directory(ROOT), 0);
    let mut names = list(&old.filesystem, handle, &mut offset, 4).await;

    let new = hand_over(&old).await.filesystem;
    names.extend(list(&new, handle, &mut offset, usize::MAX).await);
    names.sort();
    let files = (0..8).map(|number| format!("file {number}"));
    assert_eq!(names, Vec::from_iter([".".into(), "..".into()].into_iter().chain(files).chain(["foreign".into()])));
    assert!(new.directories.open_directory(ROOT) > handle);
    other.names.remove_directory(caller(), ROOT, name("foreign")).await.expect("rmdir");
    for directory in [own, foreign] {
        assert_eq!(new.reader.attributes(REQUEST, directory).await.expect("fstat").links, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn locks_are_kept_and_end_as_usual() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (lazy_mount(&cluster).await, mount(&cluster).await.filesystem);
    let before = &old.filesystem;
    make_directory(before, ROOT, "starts the log").await;
    let (inode, handle) = create(before, "locked").await;
    before.lock(REQUEST, handle, lock(inode, 7, 0)).await.expect("a free range");
    before.locks.close_locks(REQUEST, inode, 7).await;
    until("the log is on", || before.delegations.performs_mutations_locally()).await;
    let owner = LockOwner { kind: LockKind::Flock, id: handle };
    let flock = LockRequest { owner, range: LockRange::WHOLE, ..lock(inode, 0, 0) };
    for wanted in [lock(inode, 7, 0), lock(inode, 7, 20), flock] {
        before.lock(REQUEST, handle, wanted).await.expect("a free range");
    }
    assert_eq!(cluster.held_locks(inode), 0, "the client has granted them locally");

    let new = hand_over(&hand_over(&old).await).await.filesystem;
    assert_eq!(cluster.held_locks(inode), 3);
    assert_eq!(new.lock(REQUEST, handle, lock(inode, 8, 5)).await, LOCKED, "another process of this machine");
    let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
    assert_eq!(other.lock(REQUEST, theirs, lock(inode, 7, 25)).await, LOCKED);
    assert!(new.locks.closes_locks(inode, 7));
    new.locks.close_locks(REQUEST, inode, 7).await;
    assert_eq!(cluster.held_locks(inode), 1);
    new.handles.release(handle);
    until("the last close ends the flock", || cluster.held_locks(inode) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_a_handover_has_ended_delays_no_other_waiter() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (lazy_mount(&cluster).await, mount(&cluster).await.filesystem);
    let (inode, theirs) = create(&other, "locked").await;
    let handle = old.filesystem.handles.open(caller(), inode, read_write()).await.expect("open");
    other.lock(REQUEST, theirs, lock(inode, 7, 0)).await.expect("a free range");
    let suspended = tokio::time::sleep(SECOND / 2);
    let ended = old.filesystem.lock_waiting(REQUEST, handle, lock(inode, 8, 0), suspended).await;
    assert_eq!(ended, Ok(cairn_client::filesystem::locks::Locked::Interrupted));
    let _new = hand_over(&old).await;
    // The poll of the ended wait runs out meanwhile.
    tokio::time::sleep(SECOND).await;
    other.locks.close_locks(REQUEST, inode, 7).await;
    let next = other.lock_waiting(REQUEST, theirs, lock(inode, 9, 0), std::future::pending());
    tokio::time::timeout(SECOND / 2, next).await.expect("nobody is ahead").expect("a free range");
}

#[tokio::test(start_paused = true)]
async fn each_handle_reports_lost_data_once() {
    let cluster = MemoryCluster::start().await;
    let old = lazy_mount(&cluster).await;
    let (inode, informed) = create(&old.filesystem, "file").await;
    let uninformed = old.filesystem.handles.open(caller(), inode, read_write()).await.expect("open");
    write(&old.filesystem, informed, 0, &[1; 100_000]).await;
    cluster.refused_puts.store(1, Ordering::SeqCst);
    let refusal = sync(&old.filesystem, informed).await.expect_err("the block is refused");

    let new = hand_over(&old).await;
    assert_eq!(sync(&new.filesystem, informed).await, Ok(()));
    assert_eq!(sync(&new.filesystem, uninformed).await, Err(refusal.clone()));
    assert_eq!(sync(&new.filesystem, uninformed).await, Ok(()));
    // The handover's own flush can lose data, too.
    write(&new.filesystem, informed, 0, &[2; 100_000]).await;
    cluster.refused_puts.store(1, Ordering::SeqCst);
    assert_eq!(sync(&hand_over(&new).await.filesystem, informed).await, Err(refusal));
}

#[tokio::test(start_paused = true)]
async fn the_client_continues_after_a_refusal() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (lazy_mount(&cluster).await, mount(&cluster).await.filesystem);
    let (inode, handle) = stored(&old.filesystem, "file", b"before").await;
    suspend(&old).await;
    stored(&other, "file", b"theirs").await;
    old.filesystem.go_on();
    old.filesystem.go_on();
    assert!(old.filesystem.cache.pages().has_unleased_pages(inode), "no lease has covered the pages");
    assert_eq!(read(&old.filesystem, handle).await, b"theirs");
    write(&old.filesystem, handle, 0, b"OURS").await;
    assert_eq!(read(&other, open(&other, inode).await).await, b"OURSrs", "it handles recalls again");
    assert_eq!(read(&hand_over(&old).await.filesystem, handle).await, b"OURSrs");
}

#[tokio::test(start_paused = true)]
async fn a_suspension_waits_for_its_data_but_only_until_its_timeout() {
    let cluster = MemoryCluster::start().await;
    let (old, tree) = (lazy_mount(&cluster).await, SnapshotTree::default());
    let (inode, handle) = create(&old.filesystem, "file").await;
    cluster.put_ms.store(1000, Ordering::SeqCst);
    write(&old.filesystem, handle, 0, &[1; 100_000]).await;
    let late = old.filesystem.suspend(&tree, SECOND * 9 / 10).await;
    assert!(matches!(late, Err(HandoverError::Unsettled { .. })), "{late:?}");
    sync(&old.filesystem, handle).await.expect("the client continues");

    write(&old.filesystem, handle, 0, &[2; 100_000]).await;
    cluster.failing_puts.store(1, Ordering::SeqCst);
    let failed = old.filesystem.suspend(&tree, 5 * SECOND).await.expect_err("the data is not stored");
    assert!(failed.to_string().contains("told to fail") && !failed.is_final(), "{failed}");
    old.filesystem.suspend(&tree, SECOND * 11 / 10).await.expect("a suspension");
    assert!(cluster.contents(inode) == [2; 100_000]);
}

#[tokio::test(start_paused = true)]
async fn little_is_buffered_between_the_preparation_and_the_handover() {
    let cluster = MemoryCluster::start().await;
    let old = lazy_mount(&cluster).await;
    let (_, handle) = create(&old.filesystem, "file").await;
    write(&old.filesystem, handle, 0, &[1; 100_000]).await;
    let reservation = old.filesystem.backend().space_reservation();
    let fits = async |mebibytes: u64| reservation.charge(mebibytes << 20).await.is_some();
    assert!(fits(9).await);
    old.filesystem.prepare_handover().await;
    assert!(old.filesystem.dirty_bytes() == 0 && fits(8).await && !fits(9).await);
    old.filesystem.go_on();
    assert!(fits(9).await);
}

#[tokio::test(start_paused = true)]
async fn only_pages_of_the_current_version_are_kept() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (lazy_mount(&cluster).await, mount(&cluster).await.filesystem);
    let (written, handle) = stored(&old.filesystem, "written here", b"old").await;
    let (changed, mapped) = stored(&old.filesystem, "changed meanwhile", b"old").await;
    let (leased, theirs) = stored(&other, "read here", b"old").await;
    other.handles.release(theirs);
    open(&old.filesystem, leased).await;
    let (unleased, _) = stored(&other, "read without a lease", b"old").await;
    open(&old.filesystem, unleased).await;
    stored(&other, "read without a lease", b"new").await;
    old.filesystem.cache.pages().reads_into_pages(unleased);
    let record = suspend(&old).await;
    // The change needs a recall, which the successor handles.
    let writer = other.clone();
    let changing = cairn_runtime::task::spawn(async move { stored(&writer, "changed meanwhile", b"new").await });
    sleep(SECOND / 20).await;

    let kernel = Arc::new(RecordingKernel::default());
    let new = old.resume(&record, kernel.clone(), &SnapshotTree::default()).await.expect("a session").filesystem;
    changing.await.expect("no panic");
    let is_dropped = |inode| kernel.pages.lock().contains(&inode);
    assert_eq!([written, leased, changed, unleased].map(is_dropped), [false, false, true, true]);
    assert!(!new.cache.pages().has_unleased_pages(written) && !new.cache.pages().has_unleased_pages(leased));
    assert_eq!(read(&new, mapped).await, b"new");
    for (inode, handle) in [(written, handle), (changed, mapped)] {
        let writeback = slow_write(&new, mapped_write(inode, handle), Bytes::from_static(b"map")).await;
        assert_eq!(writeback, Ok(3), "changes in a mapping are not lost");
    }
}

#[tokio::test(start_paused = true)]
async fn pages_are_dropped_if_the_leases_expired_before_the_successor_started() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (lazy_mount(&cluster).await, mount(&cluster).await.filesystem);
    let (inode, handle) = stored(&old.filesystem, "file", b"old").await;
    let record = suspend(&old).await;
    stored(&other, "file", b"new").await;
    let (kernel, begun) = (Arc::new(RecordingKernel::default()), Instant::now());
    let new = old.resume(&record, kernel.clone(), &SnapshotTree::default()).await.expect("a session");
    assert!(begun.elapsed() < SECOND / 4, "applications do not wait for the next lease epoch");
    assert!(kernel.pages.lock().contains(&inode) && new.filesystem.cache.pages().has_unleased_pages(inode));
    assert_eq!(read(&new.filesystem, handle).await, b"new");
    until("the successor has leases", || new.leases.read().shared_valid()).await;
}

#[tokio::test(start_paused = true)]
async fn a_successor_drops_the_acls_that_the_kernel_has_from_its_predecessor() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (mount(&cluster).await, mount(&cluster).await.filesystem);
    let directory = make_directory(&old.filesystem, ROOT, "directory").await;
    old.filesystem.reader.attributes(REQUEST, directory).await.expect("stat");
    assert!(old.filesystem.cache.let_kernel_cache_acl(directory, AclKind::Access.xattr_name().as_bytes(), None));
    let kernel = Arc::new(RecordingKernel::default());
    let _new = old.resume(&suspend(&old).await, kernel.clone(), &SnapshotTree::default()).await.expect("a session");
    change_mode(&other, directory, 0o700).await;
    assert!(kernel.acls.lock().contains(&directory));
}

#[tokio::test(start_paused = true)]
async fn a_suspension_does_not_wait_for_a_recall_that_waits_for_the_kernel() {
    let cluster = MemoryCluster::start().await;
    let (old, other) = (lazy_mount(&cluster).await, mount(&cluster).await.filesystem);
    let kernel = Arc::new(RecordingKernel::default());
    old.filesystem.set_kernel(kernel.clone());
    let (inode, handle) = stored(&old.filesystem, "file", b"old").await;
    write(&old.filesystem, handle, 0, b"new").await;
    let _locked = kernel.locked_page.lock().await;
    let reading = cairn_runtime::task::spawn(async move { read(&other, open(&other, inode).await).await });
    until("the recall waits for the kernel", || kernel.pages.lock().contains(&inode)).await;
    let record = old.filesystem.suspend(&SnapshotTree::default(), SECOND / 10).await.expect("a suspension");
    let _new = resume(&old, &record).await;
    assert_eq!(reading.await.expect("no panic"), b"new");
}

/// The reader has only a lease, which expires while no process answers the recall.
#[tokio::test(start_paused = true)]
async fn a_file_that_is_removed_before_the_successor_starts_stays_open() {
    for changes_leader in [false, true] {
        let cluster = MemoryCluster::start().await;
        let (old, other) = (mount(&cluster).await, mount(&cluster).await.filesystem);
        let (inode, theirs) = stored(&other, "file", b"bytes").await;
        other.handles.release(theirs);
        until("the writer has closed it", || cluster.all_open_files() == 0).await;
        let reader = open(&old.filesystem, inode).await;
        assert_eq!(cluster.all_open_files(), 0);
        let record = suspend(&old).await;
        if changes_leader {
            cluster.change_leader().await;
        }
        other.names.unlink(caller(), ROOT, name("file")).await.expect("unlink");
        let new = resume(&old, &record).await;
        sleep(SECOND).await;
        assert_eq!(read(&new.filesystem, reader).await, b"bytes");
        new.filesystem.handles.release(reader);
        until("the last close deletes the file", || cluster.find(inode).is_none()).await;
    }
}

/// The leader limits the leases of a session, so a client that forgot its leases would eventually get no more.
#[tokio::test(start_paused = true)]
async fn a_successor_returns_the_leases_of_its_predecessor() {
    Tunables { leases_per_session: 6, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let (mut current, other) = (mount(&cluster).await, mount(&cluster).await.filesystem);
    for round in 0..4 {
        for number in 0..4 {
            let (inode, theirs) = stored(&other, &format!("{round} {number}"), b"bytes").await;
            other.handles.release(theirs);
            current.filesystem.reader.attributes(REQUEST, inode).await.expect("stat");
            assert!(current.filesystem.cache.try_attributes(inode).is_some(), "no lease in round {round}");
        }
        current = hand_over(&current).await;
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn snapshots_keep_their_numbers_and_their_references() {
    Tunables { snapshot_tags: 1, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let (old, before, tree) = (mount(&cluster).await, SnapshotTree::default(), SnapshotTree::default());
    let used = SnapshotUse::begin(&cluster, &old.filesystem, &before).await;
    let record = old.filesystem.suspend(&before, SECOND).await.expect("a suspension");
    let new = old.resume(&record, Arc::new(NoKernel), &tree).await.expect("a session").filesystem;
    used.check(&new, &tree).await;
    used.handles.into_iter().for_each(|handle| tree.release(handle));
    tree.forget(used.top, 1);
    assert!(matches!(in_snapshots(&new, &tree, "second").await, Err(ClientError::NoSpace { .. })), "the tag is in use");
    tree.forget(used.file, 1);
    assert_eq!(in_snapshots(&new, &tree, "second").await, Ok(used.top), "the last reference frees the tag");
}
