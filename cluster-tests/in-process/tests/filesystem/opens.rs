//! Tests what an open registers with the cluster, and that the registration is released. An unlinked file exists for as
//! long as the cluster believes that a client has it open.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create, create_in, create_synced, create_written, impatient, list_all, look_up, mount,
    mount_as, mount_with, name, own_directory, read, read_only, read_write, store_file, sync, truncate, two_mounts,
    until, write,
};
use bytes::Bytes;
use cairn_client::calls::detached_call::run_detached;
use cairn_client::cluster::ClientError;
use cairn_client::open_files::OpenOptions;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NewNode, RenameMode, XattrMode};
use futures::FutureExt;

const ROOT: InodeId = InodeId::ROOT;
/// After this time, a client no longer avoids an inode that another client has used.
const QUIET: Duration = Duration::from_secs(5);

#[tokio::test(start_paused = true)]
async fn what_another_mount_removes_goes_with_the_close_of_its_writer() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, handle) = create_written(&a, "log", b"line").await;
    b.names.unlink(caller(), ROOT, name("log")).await.unwrap();
    write(&a, handle, 4, b"line").await;
    assert_eq!(read(&a, handle).await, b"lineline");
    a.handles.release(handle);
    until("the file goes", || cluster.find(inode).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn what_was_removed_while_a_mount_was_silent_goes_when_it_answers_again() {
    let cluster = MemoryCluster::start().await;
    let (a, b) = (mount(&cluster).await, mount(&cluster).await);
    let mut files = Vec::new();
    for text in ["unused", "open"] {
        let (inode, handle) = create_written(&b.filesystem, text, b"bytes").await;
        b.filesystem.handles.release(handle);
        a.filesystem.lookups.lookup(caller(), ROOT, name(text)).await.unwrap();
        files.push(inode);
    }
    let handle = a.filesystem.handles.open(caller(), files[1], read_only()).await.unwrap();
    cluster.cut_off(a.session, true);
    for text in ["unused", "open"] {
        b.filesystem.names.unlink(caller(), ROOT, name(text)).await.unwrap();
    }
    let exists = |inode| cluster.find(inode).is_some();
    assert!(exists(files[0]) && exists(files[1]), "the silent mount may have them open");
    cluster.cut_off(a.session, false);
    until("what nobody has open goes", || !exists(files[0])).await;
    assert_eq!(read(&a.filesystem, handle).await, b"bytes");
    a.filesystem.handles.release(handle);
    until("the other goes with its close", || !exists(files[1])).await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_opened_under_the_exclusive_lease_stays_when_that_ends() {
    let cluster = MemoryCluster::start().await;
    let settings = MountSettings { write_release_delay: Duration::from_secs(2), ..impatient(false) };
    let (a, b) = (mount_as(&cluster, settings).await, mount(&cluster).await.filesystem);
    let (inode, writer) = create(&a.filesystem, "file").await;
    let (marker, marker_writer) = create(&a.filesystem, "marker").await;
    write(&a.filesystem, writer, 0, b"bytes").await;
    sync(&a.filesystem, writer).await.unwrap();
    a.filesystem.handles.release(writer);
    a.filesystem.handles.release(marker_writer);
    // The exclusive lease outlasts the leader, and the shared one does not.
    let before = a.leases.checked_in();
    cluster.change_leader().await;
    until("it checks in", || a.leases.checked_in() != before && a.leases.read().shared_valid()).await;
    let reader = a.filesystem.handles.open(caller(), inode, read_only()).await.unwrap();
    until("idle writers are released", || cluster.exclusive_holder(marker).is_none()).await;
    b.names.unlink(caller(), ROOT, name("file")).await.unwrap();
    assert_eq!(read(&a.filesystem, reader).await, b"bytes");
    a.filesystem.handles.release(reader);
    until("the file goes with its close", || cluster.find(inode).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn an_open_file_survives_its_unlink_after_another_mount_failed_to_replace_it() {
    let cluster = MemoryCluster::start().await;
    let (a, b) = (mount_with(&cluster, false).await.filesystem, mount_with(&cluster, false).await.filesystem);
    let (inode, writer) = create_written(&b, "file", b"bytes").await;
    b.handles.release(writer);
    b.handles.release(create(&b, "other").await.1);
    until("the writers are released", || cluster.all_open_files() == 0).await;
    let reader = a.handles.open(caller(), inode, read_only()).await.unwrap();
    b.names.rename(caller(), (ROOT, name("other")), (ROOT, name("file")), RenameMode::NoReplace).await.unwrap_err();
    a.lookups.lookup(caller(), ROOT, name("file")).await.unwrap();
    a.names.unlink(caller(), ROOT, name("file")).await.unwrap();
    assert_eq!(read(&a, reader).await, b"bytes");
    a.handles.release(reader);
    until("the file goes with its close", || cluster.find(inode).is_none()).await;
}

/// The leader does not ask the reader about the removal, because the client has returned its shared lease. Only the
/// registration for writing keeps the file, and a lease that the client obtains after the removal cannot replace it.
#[tokio::test(start_paused = true)]
async fn a_removed_file_that_was_opened_under_the_exclusive_lease_stays_after_a_new_shared_lease() {
    let cluster = MemoryCluster::start().await;
    let delay = Duration::from_secs(2);
    let mut settings = MountSettings { write_release_delay: delay, ..impatient(false) };
    settings.cache.inodes = 2;
    let (a, b) = (mount_as(&cluster, settings).await.filesystem, mount_with(&cluster, false).await.filesystem);
    let others = ["0", "1", "2", "3", "4", "5"];
    for text in others {
        b.names.make_node(caller(), ROOT, name(text), NewNode::Fifo, 0o644).await.unwrap();
    }
    let (inode, writer) = create_synced(&a, "file", b"bytes").await;
    a.handles.release(writer);
    // The other inodes evict the file from the cache. The kernel's TTL delays the return of the lease until the recall.
    assert!(!a.cache.attribute_ttl(inode).is_zero());
    for text in others {
        a.lookups.lookup(caller(), ROOT, name(text)).await.unwrap();
    }
    assert!(a.cache.attribute_ttl(inode).is_zero(), "the file is evicted");
    let reader = a.handles.open(caller(), inode, read_only()).await.unwrap();
    b.lookups.lookup(caller(), ROOT, name("file")).await.unwrap();
    tokio::time::sleep(delay / 4).await;
    b.names.unlink(caller(), ROOT, name("file")).await.unwrap();
    assert_eq!(a.reader.attributes(RequestId::random(), inode).await.unwrap().links, 0);
    tokio::time::sleep(2 * delay).await;
    assert!(cluster.find(inode).is_some(), "the open file was deleted");
    assert_eq!(read(&a, reader).await, b"bytes");
    a.handles.release(reader);
    until("the file goes with its close", || cluster.find(inode).is_none()).await;
}

/// A removal that fails after its recall registers nobody. The next leader knows only the files that were open when the
/// client reclaimed its leases.
#[tokio::test(start_paused = true)]
async fn a_file_that_is_opened_again_after_a_failed_removal_and_a_failover_survives_its_unlink() {
    let cluster = MemoryCluster::start().await;
    let settings = MountSettings { read_release_delay: Duration::from_secs(8), ..impatient(false) };
    let (a, b) = (mount_as(&cluster, settings).await, mount_with(&cluster, false).await.filesystem);
    let (inode, writer) = create_written(&b, "file", b"bytes").await;
    b.handles.release(writer);
    b.handles.release(create(&b, "other").await.1);
    until("the writers are released", || cluster.all_open_files() == 0).await;
    let reader = a.filesystem.handles.open(caller(), inode, read_only()).await.unwrap();
    b.names.rename(caller(), (ROOT, name("other")), (ROOT, name("file")), RenameMode::NoReplace).await.unwrap_err();
    a.filesystem.handles.release(reader);
    let before = a.leases.checked_in();
    cluster.change_leader().await;
    until("it checks in", || a.leases.checked_in() != before && a.leases.read().shared_valid()).await;
    let reader = a.filesystem.handles.open(caller(), inode, read_only()).await.unwrap();
    b.names.unlink(caller(), ROOT, name("file")).await.unwrap();
    assert_eq!(read(&a.filesystem, reader).await, b"bytes");
    a.filesystem.handles.release(reader);
    until("the file goes with its close", || cluster.find(inode).is_none()).await;
}

/// The removal registers the reader, and the second open registers the reader once more.
#[tokio::test(start_paused = true)]
async fn a_removed_file_that_is_opened_again_goes_with_its_last_close() {
    let (cluster, a, b) = two_mounts().await;
    for remover in [&a, &b] {
        let (inode, writer) = create_written(&b, "file", b"bytes").await;
        b.handles.release(writer);
        until("the writer is released", || cluster.all_open_files() == 0 && cluster.attributes(inode).size > 0).await;
        let first = a.handles.open(caller(), inode, read_only()).await.unwrap();
        remover.names.unlink(caller(), ROOT, name("file")).await.unwrap();
        let second = a.handles.open(caller(), inode, read_only()).await.unwrap();
        a.handles.release(first);
        assert_eq!(read(&a, second).await, b"bytes");
        a.handles.release(second);
        until("the file goes with its close", || cluster.find(inode).is_none()).await;
    }
}

/// The creator commits its log during the recall of the directory, and therefore gets no lease on the directory.
#[tokio::test(start_paused = true)]
async fn a_directory_that_was_listed_at_once_is_emptied_in_batches_and_its_open_file_stays() {
    const FILES: u64 = 200;
    let cluster = MemoryCluster::start().await;
    let (a, b) = (mount_with(&cluster, true).await.filesystem, mount_with(&cluster, true).await.filesystem);
    let directory = own_directory(&a, "own", 0o755).await;
    let mut files = Vec::new();
    for number in 0..FILES {
        let (inode, writer) = create_in(&a, directory, &number.to_string(), 0o644).await;
        write(&a, writer, 0, b"bytes").await;
        a.handles.release(writer);
        files.push(inode);
    }
    let open = files.remove(100);
    let reader = a.handles.open(caller(), open, read_only()).await.unwrap();
    assert!(a.delegations.unsent_operations() > 0);
    assert_eq!(look_up(&b, ROOT, "own").await, Some(directory));
    assert_eq!(list_all(&b, directory, false).await.len() as u64, FILES);
    tokio::time::sleep(QUIET).await;

    let (entries, before) = (list_all(&b, directory, true).await, cluster.requests());
    for (inode, text) in entries {
        assert_eq!(look_up(&b, directory, &text).await, Some(inode));
        b.names.unlink(caller(), directory, name(&text)).await.unwrap();
    }
    let requests = cluster.requests() - before;
    // The count includes the creator's responses to the recalls. Without batches, each removal would add a request.
    assert!(requests < FILES * 3 / 4, "{requests} requests");
    until("the closed files go", || files.iter().all(|inode| cluster.find(*inode).is_none())).await;
    assert_eq!((cluster.attributes(open).links, read(&a, reader).await), (0, b"bytes".to_vec()));
    a.handles.release(reader);
    until("the file goes with its close", || cluster.find(open).is_none()).await;
}

/// The recall for the truncation leaves the record that the file is open, and no lease.
#[tokio::test(start_paused = true)]
async fn a_file_that_was_reported_open_is_leased_in_advance_only_if_it_has_been_closed_since() {
    for is_open in [false, true] {
        let cluster = MemoryCluster::start().await;
        let a = mount_with(&cluster, false).await.filesystem;
        let b = mount_as(&cluster, MountSettings { leases_eagerly: true, ..impatient(true) }).await.filesystem;
        let directory = own_directory(&b, "own", 0o755).await;
        let first = store_file(&b, directory, "first", 0o644, b"bytes").await;
        let inode = store_file(&b, directory, "file", 0o644, b"bytes and more").await;
        assert_eq!(look_up(&a, ROOT, "own").await, Some(directory));
        tokio::time::sleep(QUIET).await;
        assert_eq!(look_up(&a, directory, "file").await, Some(inode));
        let reader = a.handles.open(caller(), inode, read_only()).await.unwrap();
        truncate(&b, inode, 5).await;
        if !is_open {
            a.handles.release(reader);
        }
        tokio::time::sleep(QUIET).await;

        assert_eq!(look_up(&b, directory, "first").await, Some(first));
        b.names.unlink(caller(), directory, name("first")).await.unwrap();
        assert_eq!(cluster.exclusive_holder(inode).is_none(), is_open, "only the leader may remove an open file");
        b.names.unlink(caller(), directory, name("file")).await.unwrap();
        if is_open {
            tokio::time::sleep(QUIET).await;
            assert_eq!(read(&a, reader).await, b"bytes");
            a.handles.release(reader);
        }
        until("the file goes", || cluster.find(inode).is_none()).await;
    }
}

// On one thread: no answer can be there before the open waits for it.
#[tokio::test(start_paused = true)]
async fn an_open_whose_program_has_given_up_is_given_back() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&a, "file").await;
    sync(&a, handle).await.unwrap();
    a.handles.release(handle);
    let opens = cluster.opens();
    let (opening, closing) = (b.clone(), b.clone());
    let open = async move { opening.handles.open(caller(), inode, read_write()).await };
    let opened =
        run_detached(Duration::from_secs(60), "open", open, |number| async move { closing.handles.release(number) });
    assert!(opened.now_or_never().is_none(), "it has to ask");
    until("the cluster has opened it", || cluster.opens() > opens).await;
    a.names.unlink(caller(), ROOT, name("file")).await.unwrap();
    until("the file goes", || cluster.find(inode).is_none()).await;
}

/// Linux drops O_TRUNC when it is told that it has made the file.
#[tokio::test(start_paused = true)]
async fn a_create_that_finds_a_file_truncates_it() {
    let (_cluster, a, b) = two_mounts().await;
    let (inode, handle) = create_written(&a, "file", b"of the other mount").await;
    let options = OpenOptions { truncate: true, ..read_write() };
    let (found, number) = b.handles.create(caller(), ROOT, name("file"), 0o644, options).await.unwrap();
    assert_eq!((found.inode, found.size), (inode, 0));
    write(&b, number, 0, b"x").await;
    assert_eq!(read(&a, handle).await, b"x");
    // Without it the file stays as it is.
    let (found, _) = b.handles.create(caller(), ROOT, name("file"), 0o644, read_write()).await.unwrap();
    assert_eq!((found.inode, found.size), (inode, 1));
}

#[tokio::test(start_paused = true)]
async fn a_capability_that_was_set_before_the_lease_is_told_under_it() {
    let (cluster, a, b) = two_mounts().await;
    let capability = Bytes::from_static(b"security.capability");
    let (inode, handle) = create(&b, "program").await;
    sync(&b, handle).await.unwrap();
    b.handles.release(handle);
    until("its writer has given it back", || cluster.all_open_files() == 0).await;
    cluster.no_leases.store(true, Ordering::SeqCst);
    let reader = a.handles.open(caller(), inode, read_only()).await.unwrap();
    let before = a.lookups.xattr(caller(), inode, capability.clone()).await;
    assert!(matches!(before, Err(ClientError::Fs(FsError::NoAttribute))), "{before:?}");
    b.updates.set_xattr(caller(), inode, capability.clone(), Bytes::from_static(b"v"), XattrMode::Any).await.unwrap();
    cluster.no_leases.store(false, Ordering::SeqCst);
    let writer = a.handles.open(caller(), inode, read_write()).await.unwrap();
    assert_eq!(a.lookups.xattr(caller(), inode, capability).await.unwrap(), "v");
    a.handles.release(reader);
    a.handles.release(writer);
}

#[tokio::test(start_paused = true)]
async fn an_idle_exclusive_lease_outlasts_a_delayed_read_unless_it_is_recalled() {
    let (cluster, a, b) = two_mounts().await;
    for (text, is_recalled) in [("kept", false), ("recalled", true)] {
        let (inode, writer) = create_synced(&a, text, b"bytes").await;
        let delayed = a.cache.pages().read_is_delayed(inode);
        a.handles.release(writer);
        tokio::time::sleep(QUIET).await;
        assert!(cluster.exclusive_holder(inode).is_some(), "{text}");
        match is_recalled {
            true => assert_eq!(b.reader.attributes(RequestId::random(), inode).await.unwrap().size, 5),
            false => drop(delayed),
        }
        until("the writer is released", || cluster.all_open_files() == 0).await;
    }
}
