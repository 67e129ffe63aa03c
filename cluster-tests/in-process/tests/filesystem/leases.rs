//! Two mounts of one cluster under leases, without a kernel: nothing that one has changed is ever
//! missed by the other, and what only one uses costs no query.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, CallerGroups, Filesystem};
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::open_files::{KernelPages, OpenOptions};
use cairn_client::settings::MountSettings;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode, RenameMode, TimeChange, XattrMode};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::memory_cluster::{
    MemoryCluster, append, caller, chmod, create, create_synced, create_written, mount, name, one_mount, read,
    read_only, read_write, sync, truncate, two_mounts, until, write,
};

async fn size(filesystem: &Arc<Filesystem>, inode: InodeId) -> u64 {
    filesystem.reader.attributes(RequestId::random(), inode).await.unwrap().size
}

fn not_found<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Fs(FsError::NotFound)))
}

#[tokio::test(start_paused = true)]
async fn what_one_mount_uses_alone_costs_no_query() {
    let (cluster, a) = one_mount().await;
    let directory =
        a.names.make_node(caller(), InodeId::ROOT, name("d"), NewNode::Directory, 0o755).await.unwrap().inode;
    let target = NewNode::Symlink(Bytes::from_static(b"where"));
    let link = a.names.make_node(caller(), directory, name("link"), target, 0o777).await.unwrap().inode;
    let before = cluster.queries();
    assert!(not_found(a.lookups.lookup(caller(), directory, name("file")).await), "a directory of one's own is known");
    let (made, handle) = a.handles.create(caller(), directory, name("file"), 0o644, read_write()).await.unwrap();
    write(&a, handle, 0, b"bytes").await;
    a.writeback.flush(RequestId::random(), &a.handles.handle(handle).unwrap()).await.unwrap();
    a.handles.release(handle);
    assert!(cluster.contents(made.inode).is_empty(), "close does not flush");
    assert_eq!(a.lookups.lookup(caller(), directory, name("file")).await.unwrap().size, 5);
    let (handle, _) = a.handles.try_open(caller(), made.inode, read_only()).expect("from memory");
    assert_eq!(a.reader.try_read(&a.handles.handle(handle).unwrap(), 0, 100).expect("from memory"), "bytes");
    assert_eq!(a.cache.try_read_link(link).unwrap(), "where");
    assert!(matches!(a.cache.try_xattr(made.inode, b"user.x"), Some(Err(ClientError::Fs(FsError::NoAttribute)))));
    sync(&a, handle).await.unwrap();
    assert_eq!(
        a.reader.try_read(&a.handles.handle(handle).unwrap(), 0, 100).expect("what was committed is known"),
        "bytes"
    );
    assert_eq!(cluster.queries(), before);
    let listing = a.directories.open_directory(directory);
    for _ in 0..2 {
        let mut names = Vec::new();
        let take = |entry: &cairn_client::filesystem::directories::ListedEntry| {
            names.push(entry.name.to_vec());
            true
        };
        a.directories.list(caller(), listing, 0, true, take).await.unwrap();
        assert_eq!(names.len(), 4, "{names:?}");
    }
    assert_eq!(cluster.queries(), before, "all that is in it was made here");
    assert_eq!(cluster.opens(), 0, "no open was registered");
}

/// Names that one call of a listing gives behind `after`, at most so many, with their cookies.
async fn some_names(filesystem: &Arc<Filesystem>, listing: u64, after: u64, most: usize) -> Vec<(Vec<u8>, u64)> {
    let mut names = Vec::new();
    let take = |entry: &cairn_client::filesystem::directories::ListedEntry<'_>| {
        let has_room = names.len() < most;
        if has_room {
            names.push((entry.name.to_vec(), entry.cookie));
        }
        has_room
    };
    filesystem.directories.list(caller(), listing, after, true, take).await.unwrap();
    names
}

/// All names behind `after`.
async fn names_behind(filesystem: &Arc<Filesystem>, listing: u64, mut after: u64) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    loop {
        let names = some_names(filesystem, listing, after, 9).await;
        let Some((_, cookie)) = names.last() else { return all };
        after = *cookie;
        all.extend(names.into_iter().map(|(name, _)| name));
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_that_began_from_memory_does_not_show_what_was_made_since() {
    let (cluster, a, b) = two_mounts().await;
    let mut last = InodeId::ROOT;
    for file in ["x", "y", "z"] {
        let (inode, handle) = create(&b, file).await;
        b.handles.release(handle);
        last = inode;
    }
    let listing = a.directories.open_directory(InodeId::ROOT);
    assert_eq!(names_behind(&a, listing, 0).await.len(), 5, "now all are known");
    let before = cluster.queries();
    let begun = some_names(&a, listing, 0, 3).await;
    assert_eq!(begun.last().map(|(name, _)| &name[..]), Some(&b"x"[..]));
    assert_eq!(cluster.queries(), before, "from memory");
    b.names.unlink(caller(), InodeId::ROOT, name("x")).await.unwrap();
    let (_, handle) = create(&b, "x").await;
    b.handles.release(handle);
    // So that the rest has to be asked for.
    chmod(&b, last, 0o600).await;
    let rest = names_behind(&a, listing, begun[2].1).await;
    assert_eq!(rest, [b"y".to_vec(), b"z".to_vec()], "x is listed once");
}

#[tokio::test(start_paused = true)]
async fn what_is_written_on_one_mount_is_seen_on_the_other_at_once() {
    let (_cluster, a, b) = two_mounts().await;
    let (inode, writer) = create(&a, "file").await;
    let (_, reader) = create(&b, "file").await;
    for round in 0..20_u8 {
        write(&a, writer, u64::from(round), &[round]).await;
        assert_eq!(size(&b, inode).await, u64::from(round) + 1);
        assert_eq!(read(&b, reader).await, (0..=round).collect::<Vec<_>>());
    }
    chmod(&b, inode, 0o600).await;
    assert_eq!(a.reader.attributes(RequestId::random(), inode).await.unwrap().mode, 0o600);
    b.updates.set_xattr(caller(), inode, "user.x".into(), "1".into(), XattrMode::Any).await.unwrap();
    assert_eq!(a.lookups.xattr(caller(), inode, "user.x".into()).await.unwrap(), "1");
    b.names.unlink(caller(), InodeId::ROOT, name("file")).await.unwrap();
    assert!(not_found(a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await));
}

#[tokio::test(start_paused = true)]
async fn appends_of_one_mount_wait_in_memory_and_land_behind_those_of_the_other() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, first) = create(&a, "log").await;
    let (one, two) = (
        a.handles.open(caller(), inode, append()).await.unwrap(),
        b.handles.open(caller(), inode, append()).await.unwrap(),
    );
    a.handles.release(first);
    let mut expected = Vec::new();
    for round in 0..10_u8 {
        for (filesystem, handle) in [(&a, one), (&a, one), (&b, two)] {
            write(filesystem, handle, 0, &[round; 3]).await;
            expected.extend([round; 3]);
        }
    }
    sync(&a, one).await.unwrap();
    sync(&b, two).await.unwrap();
    assert_eq!(cluster.contents(inode), expected);
}

#[tokio::test(start_paused = true)]
async fn an_open_file_outlives_its_last_name_on_another_mount() {
    let (cluster, a, b) = two_mounts().await;
    for recalled_before in [false, true] {
        let (inode, handle) = create_synced(&a, "file", b"kept").await;
        a.handles.release(handle);
        let opens = cluster.opens();
        let handle = b.handles.open(caller(), inode, read_only()).await.unwrap();
        assert_eq!(cluster.opens(), opens, "a lease is enough");
        if recalled_before {
            chmod(&a, inode, 0o600).await;
        }
        a.names.unlink(caller(), InodeId::ROOT, name("file")).await.unwrap();
        assert_eq!(read(&b, handle).await, b"kept", "recalled before: {recalled_before}");
        b.handles.release(handle);
        until("the orphan goes", || cluster.find(inode).is_none()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_of_a_removed_file_stay_for_a_mount_that_has_it_open() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&a, "file").await;
    let reader = b.handles.open(caller(), inode, read_only()).await.unwrap();
    write(&a, handle, 0, b"new").await;
    a.handles.release(handle);
    a.names.unlink(caller(), InodeId::ROOT, name("file")).await.unwrap();
    assert_eq!(read(&b, reader).await, b"new");
    b.handles.release(reader);
    // What nobody else can have opened goes without a flush.
    let (_, handle) = create_written(&a, "own", &[1; 70_000]).await;
    a.handles.release(handle);
    let puts = cluster.puts.load(Ordering::SeqCst);
    a.names.unlink(caller(), InodeId::ROOT, name("own")).await.unwrap();
    assert_eq!((a.dirty_bytes(), cluster.puts.load(Ordering::SeqCst)), (0, puts));
}

#[tokio::test(start_paused = true)]
async fn a_program_reads_on_when_its_own_mount_removes_the_file() {
    let (cluster, a, b) = two_mounts().await;
    for knows_the_name in [true, false] {
        let (inode, handle) = create_synced(&b, "file", b"kept").await;
        b.handles.release(handle);
        until("nobody is registered", || cluster.all_open_files() == 0).await;
        if knows_the_name {
            a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.unwrap();
        }
        let opens = cluster.opens();
        let handle = a.handles.open(caller(), inode, read_only()).await.unwrap();
        assert_eq!(cluster.opens(), opens, "a lease is enough");
        a.names.unlink(caller(), InodeId::ROOT, name("file")).await.unwrap();
        assert_eq!(read(&a, handle).await, b"kept", "knows the name: {knows_the_name}");
        a.handles.release(handle);
        until("the orphan goes", || cluster.find(inode).is_none()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_own_change_without_an_answer_is_not_hidden_by_the_exclusive_lease() {
    let (cluster, a, b) = two_mounts().await;
    for knows_the_name in [true, false] {
        let (inode, handle) = create(&a, "one").await;
        b.names.link(caller(), inode, InodeId::ROOT, name("two")).await.unwrap();
        if knows_the_name {
            a.lookups.lookup(caller(), InodeId::ROOT, name("two")).await.unwrap();
        }
        // The lease comes back: nobody else uses the file.
        while cluster.exclusive_holder(inode).is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
            write(&a, handle, 0, b"x").await;
        }
        a.reader.attributes(RequestId::random(), inode).await.unwrap();
        assert_eq!(a.cache.try_attributes(inode).unwrap().links, 2);
        let late = cluster.removals.lock().await;
        let removing = {
            let a = a.clone();
            cairn_runtime::task::spawn(async move { a.names.unlink(caller(), InodeId::ROOT, name("two")).await })
        };
        until("the name goes", || cluster.attributes(inode).links == 1).await;
        let links = a.reader.attributes(RequestId::random(), inode).await.unwrap().links;
        assert_eq!(links, 1, "knows the name: {knows_the_name}");
        drop(late);
        removing.await.unwrap().unwrap();
        assert_eq!(a.reader.attributes(RequestId::random(), inode).await.unwrap().links, 1);
        a.names.unlink(caller(), InodeId::ROOT, name("one")).await.unwrap();
        a.handles.release(handle);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rename_onto_another_name_of_the_same_file_leaves_both() {
    let (_cluster, a, b) = two_mounts().await;
    let directory =
        a.names.make_node(caller(), InodeId::ROOT, name("d"), NewNode::Directory, 0o755).await.unwrap().inode;
    let (inode, _) = create(&a, "one").await;
    b.names.link(caller(), inode, directory, name("two")).await.unwrap();
    // This mount knows the old name, and nothing of the new one.
    assert_eq!(a.lookups.lookup(caller(), InodeId::ROOT, name("one")).await.unwrap().inode, inode);
    let (from, to) = ((InodeId::ROOT, name("one")), (directory, name("two")));
    a.names.rename(caller(), from, to, RenameMode::Replace).await.unwrap();
    for (parent, child) in [(InodeId::ROOT, "one"), (directory, "two")] {
        assert_eq!(a.lookups.lookup(caller(), parent, name(child)).await.unwrap().inode, inode, "{child}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mount_that_is_cut_off_tells_nothing_from_memory_and_holds_nobody_up_for_long() {
    let cluster = MemoryCluster::start().await;
    let (a, b) = (mount(&cluster).await, mount(&cluster).await);
    let (inode, handle) = create(&b.filesystem, "file").await;
    b.filesystem.handles.release(handle);
    a.filesystem.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.unwrap();
    assert!(a.filesystem.cache.try_attributes(inode).is_some());
    cluster.cut_off(a.session, true);
    let begun = Instant::now();
    chmod(&b.filesystem, inode, 0o600).await;
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
    assert!(a.filesystem.cache.try_attributes(inode).is_none(), "its lease was over before that");
    assert!(a.filesystem.cache.try_lookup(InodeId::ROOT, &name("file")).is_none());
    assert!(a.filesystem.handles.try_open(caller(), inode, read_only()).is_none());
    assert_eq!(a.filesystem.cache.attribute_ttl(inode), Duration::ZERO);
    cluster.cut_off(a.session, false);
    until("leases count again", || a.leases.read().shared_valid()).await;
    assert_eq!(a.filesystem.reader.attributes(RequestId::random(), inode).await.unwrap().mode, 0o600);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_finds_open_files_reclaimed_and_nothing_old_is_told() {
    let cluster = MemoryCluster::start().await;
    let (a, b) = (mount(&cluster).await, mount(&cluster).await);
    let (inode, writer) = create_synced(&b.filesystem, "file", b"kept").await;
    b.filesystem.handles.release(writer);
    let handle = a.filesystem.handles.open(caller(), inode, read_only()).await.unwrap();
    let generation = a.leases.read().generation;
    cluster.change_leader().await;
    until("the new generation", || {
        let time = a.leases.read();
        time.generation > generation && time.shared_valid() && b.leases.read().shared_valid()
    })
    .await;
    assert!(a.filesystem.cache.try_attributes(inode).is_some(), "reclaimed");
    assert!(a.filesystem.cache.try_lookup(InodeId::ROOT, &name("file")).is_none(), "not reclaimed");
    b.filesystem.names.unlink(caller(), InodeId::ROOT, name("file")).await.unwrap();
    assert_eq!(read(&a.filesystem, handle).await, b"kept", "the new leader asked for it, too");
}

#[tokio::test(start_paused = true)]
async fn a_mount_without_a_session_tells_nothing_and_reports_what_it_could_not_write() {
    let cluster = MemoryCluster::start().await;
    let a = mount(&cluster).await;
    let (inode, handle) = create_written(&a.filesystem, "file", b"lost").await;
    cluster.end(a.session).await;
    until("it knows", || !a.leases.read().exclusive_valid()).await;
    assert!(a.filesystem.cache.try_attributes(inode).is_none());
    assert!(a.filesystem.reader.attributes(RequestId::random(), inode).await.is_err());
    assert!(a.filesystem.try_write(caller(), handle, 0, b"more").is_none());
    let open = a.filesystem.handles.handle(handle).unwrap();
    assert!(a.filesystem.writer.write(caller(), &open, 0, "more".into()).await.is_err());
    for options in [read_only(), read_write()] {
        assert!(a.filesystem.handles.open(caller(), inode, options).await.is_err(), "{options:?}");
    }
    assert!(sync(&a.filesystem, handle).await.is_err(), "the bytes are not stored");
    assert_eq!(a.filesystem.dirty_bytes(), 4, "a successor stores them or saves them in the recovery directory");
}

#[tokio::test(start_paused = true)]
async fn attributes_wait_under_the_exclusive_lease_and_are_the_last_word() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, handle) = create_written(&a, "unpacked", b"bytes").await;
    let old = Timestamp { seconds: 1000, nanos: 5 };
    let at = Some(TimeChange::At(old));
    let changes = AttributeChanges { atime: at, mtime: at, ..AttributeChanges::default() };
    let shown = a.updates.set_attributes(caller(), inode, changes).await.unwrap();
    assert_eq!((shown.mtime, shown.atime, shown.size), (old, old, 5));
    // As tar and cp do it: the owner first, which takes suid away, then the mode.
    let changes = AttributeChanges { uid: Some(7), ..AttributeChanges::default() };
    a.updates.set_attributes(caller(), inode, changes).await.unwrap();
    chmod(&a, inode, 0o4755).await;
    assert!(cluster.contents(inode).is_empty(), "nothing was sent");
    assert_eq!(cluster.attributes(inode).mode, 0o644, "nothing was sent");
    for mount in [&a, &b] {
        let shown = mount.reader.attributes(RequestId::random(), inode).await.unwrap();
        assert_eq!((shown.mtime, shown.atime, shown.size), (old, old, 5));
        assert_eq!((shown.uid, shown.mode), (7, 0o4755));
    }
    write(&a, handle, 0, b"B").await;
    assert_ne!(b.reader.attributes(RequestId::random(), inode).await.unwrap().mtime, old, "a write is later than that");
}

#[tokio::test(start_paused = true)]
async fn a_write_takes_suid_from_a_mode_that_waits() {
    let (_cluster, a, b) = two_mounts().await;
    let (inode, handle) = create_written(&a, "program", b"before").await;
    for (keeps_suid_sgid, left) in [(true, 0o6755), (false, 0o755)] {
        chmod(&a, inode, 0o6755).await;
        let writer = Caller { keeps_suid_sgid, ..caller() };
        let written = a.try_write(writer, handle, 0, b"after").expect("it may wait");
        assert_eq!(written.unwrap(), 5);
        for mount in [&a, &b] {
            assert_eq!(mount.reader.attributes(RequestId::random(), inode).await.unwrap().mode, left);
        }
        // The other mount's query has ended the lease.
        write(&a, handle, 0, b"again").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_is_shown_here_at_once_and_told_to_the_cluster_later() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, _) = create_synced(&a, "read", b"bytes").await;
    let written = a.reader.attributes(RequestId::random(), inode).await.unwrap();
    let sneaking = OpenOptions { no_atime: true, ..read_only() };
    let sneaking = b.handles.open(caller(), inode, sneaking).await.unwrap();
    assert_eq!(read(&b, sneaking).await, b"bytes");
    assert_eq!(b.reader.attributes(RequestId::random(), inode).await.unwrap().atime, written.atime, "O_NOATIME");

    let reader = b.handles.open(caller(), inode, read_only()).await.unwrap();
    assert_eq!(read(&b, reader).await, b"bytes");
    let shown = b.reader.attributes(RequestId::random(), inode).await.unwrap();
    assert!(shown.atime > written.mtime, "{shown:?}");
    assert_eq!((shown.mtime, shown.ctime), (written.mtime, written.ctime));
    assert_eq!(read(&b, reader).await, b"bytes");
    assert_eq!(
        b.reader.attributes(RequestId::random(), inode).await.unwrap().atime,
        shown.atime,
        "one is news, two are not"
    );
    b.handles.release(reader);
    // An answer of the cluster's that does not know it yet.
    chmod(&b, inode, 0o600).await;
    assert_eq!(b.reader.attributes(RequestId::random(), inode).await.unwrap().atime, shown.atime);
    until("the cluster knows", || cluster.attributes(inode).atime == shown.atime).await;

    // What a program sets is not overtaken by a read of before.
    let (other, handle) = create_synced(&b, "set", b"bytes").await;
    assert_eq!(read(&b, handle).await, b"bytes");
    let old = Timestamp { seconds: 1000, nanos: 5 };
    let changes = AttributeChanges { atime: Some(TimeChange::At(old)), ..AttributeChanges::default() };
    b.updates.set_attributes(caller(), other, changes).await.unwrap();
    sync(&b, handle).await.unwrap();
    assert_eq!(b.reader.attributes(RequestId::random(), other).await.unwrap().atime, old);
    tokio::time::sleep(MountSettings::default().access_time_delay * 2).await;
    assert_eq!(cluster.attributes(other).atime, old);
}

/// Notes what it has to forget.
#[derive(Default)]
struct FakeKernel(Mutex<Vec<(&'static str, InodeId)>>);

#[async_trait]
impl KernelCaches for FakeKernel {
    async fn invalidate_attributes(&self, inode: InodeId) {
        self.0.lock().push(("attributes", inode));
    }
    fn invalidate_acls(&self, inode: InodeId) {
        self.0.lock().push(("acls", inode));
    }
    async fn invalidate_names(&self, directory: InodeId) {
        self.0.lock().push(("names", directory));
    }
    async fn invalidate_pages(&self, inode: InodeId) {
        self.0.lock().push(("pages", inode));
    }
    async fn invalidate_range(&self, inode: InodeId, _offset: u64, _length: u64) -> bool {
        self.0.lock().push(("range", inode));
        true
    }
    async fn begin_to_invalidate_pages(&self, inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        self.invalidate_pages(inode).await;
        gone();
    }
    async fn knows(&self, _inode: InodeId) -> bool {
        false
    }
    fn expected_directory(&self, _parent: InodeId, _name: &Name) -> Option<InodeId> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn the_kernel_forgets_before_another_mount_changes_what_it_was_told() {
    let (_cluster, a, b) = two_mounts().await;
    let kernel = Arc::new(FakeKernel::default());
    a.set_kernel(kernel.clone());
    let (inode, handle) = create(&b, "file").await;
    b.handles.release(handle);
    let take = || std::mem::take(&mut *kernel.0.lock());
    a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.unwrap();
    chmod(&b, inode, 0o600).await;
    assert!(take().is_empty(), "nothing was given to it with a TTL");
    a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.unwrap();
    let (attributes, entry) =
        (a.cache.attribute_ttl(inode), a.cache.name_ttl(InodeId::ROOT, &name("file"), Some(inode)));
    assert!(attributes > Duration::ZERO && attributes < Duration::from_secs(1) && entry > Duration::ZERO);
    assert_eq!(a.cache.name_ttl(InodeId::ROOT, &name("file"), None), Duration::ZERO, "it is there");
    chmod(&b, inode, 0o644).await;
    assert_eq!(take(), [("attributes", inode)]);
    b.names.unlink(caller(), InodeId::ROOT, name("file")).await.unwrap();
    assert_eq!(take(), [("names", InodeId::ROOT)]);
    let (inode, handle) = create(&b, "pages").await;
    b.handles.release(handle);
    let handle = a.handles.open(caller(), inode, read_only()).await.unwrap();
    assert_eq!(a.handles.handle(handle).unwrap().pages, KernelPages::Renew, "the first open throws old pages away");
    let second = a.handles.open(caller(), inode, read_only()).await.unwrap();
    assert_eq!(a.handles.handle(second).unwrap().pages, KernelPages::Keep);
    a.handles.release(second);
    truncate(&b, inode, 1).await;
    assert!(take().contains(&("pages", inode)), "an open file may have pages");
    // A notification would make the kernel discard the size for which a read is waiting.
    for (size, is_read) in [(2, false), (3, true), (4, false)] {
        a.reader.attributes(RequestId::random(), inode).await.unwrap();
        if is_read {
            a.cache.pages().reads_into_pages(inode);
        }
        truncate(&b, inode, size).await;
        assert_eq!(take(), Vec::from_iter(is_read.then_some(("pages", inode))), "at the size {size}");
    }
    a.handles.release(handle);
}

/// It knows the names of its requests, not what they stand for in the cluster.
#[tokio::test(start_paused = true)]
async fn the_kernel_hears_of_everything_that_an_own_change_wrote() {
    let (_cluster, a) = one_mount().await;
    let kernel = Arc::new(FakeKernel::default());
    a.set_kernel(kernel.clone());
    let take = || std::mem::take(&mut *kernel.0.lock());
    let (_, from) = create(&a, "from").await;
    let (target, to) = create(&a, "to").await;
    a.names.link(caller(), target, InodeId::ROOT, name("other")).await.unwrap();
    [from, to].into_iter().for_each(|handle| a.handles.release(handle));
    a.reader.attributes(RequestId::random(), target).await.unwrap();
    assert!(a.cache.attribute_ttl(target) > Duration::ZERO, "the kernel caches them");
    take();
    a.names
        .rename(caller(), (InodeId::ROOT, name("from")), (InodeId::ROOT, name("to")), RenameMode::Replace)
        .await
        .unwrap();
    let forgotten = take();
    assert!(forgotten.contains(&("attributes", target)), "it has one name less: {forgotten:?}");
}

#[tokio::test(start_paused = true)]
async fn the_kernel_keeps_no_pages_for_a_writer_who_is_not_alone() {
    let (_cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&a, "file").await;
    assert_ne!(a.handles.handle(handle).unwrap().pages, KernelPages::Bypass, "nobody else has it");
    // A mount that has just released the lease gets it again only after a pause.
    let other = b.handles.open(caller(), inode, read_write()).await.unwrap();
    let again = a.handles.open(caller(), inode, read_write()).await.unwrap();
    let pages = [b.handles.handle(other).unwrap().pages, a.handles.handle(again).unwrap().pages];
    assert!(pages.contains(&KernelPages::Bypass), "{pages:?}");
}

/// One mount makes a file longer, the other looks: never less than was there when it began to look.
#[tokio::test(flavor = "multi_thread")]
async fn no_look_is_older_than_what_was_done_before_it() {
    let cluster = MemoryCluster::start().await;
    cluster.jitter_ms.store(3, Ordering::SeqCst);
    let (a, b) = (mount(&cluster).await.filesystem, mount(&cluster).await.filesystem);
    let (inode, handle) = create(&a, "file").await;
    let (done, begun) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    let looks = Arc::new(AtomicU64::new(0));
    let (done_by_a, begun_by_a, looks_of_b) = (done.clone(), begun.clone(), looks.clone());
    let writer = cairn_runtime::task::spawn(async move {
        for length in (1..).take_while(|length| *length <= 300 || looks_of_b.load(Ordering::SeqCst) <= 100) {
            begun_by_a.store(length, Ordering::SeqCst);
            if length % 3 == 0 {
                truncate(&a, inode, length).await;
            } else {
                write(&a, handle, length - 1, b"x").await;
            }
            assert_eq!(size(&a, inode).await, length);
            done_by_a.store(length, Ordering::SeqCst);
            tokio::time::sleep(crate::memory_cluster::random_delay(3)).await;
        }
    });
    while !writer.is_finished() {
        let least = done.load(Ordering::SeqCst);
        let seen = size(&b, inode).await;
        let most = begun.load(Ordering::SeqCst);
        assert!(least <= seen && seen <= most, "{least} <= {seen} <= {most}");
        if looks.fetch_add(1, Ordering::SeqCst) % 50 == 49 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    writer.await.unwrap();
}

/// A write without the exclusive lease that has not returned is seen on all mounts or on none: not here,
/// while its commit is on the way, and then not there.
#[tokio::test(start_paused = true)]
async fn a_write_is_seen_nowhere_before_its_commit() {
    let cluster = MemoryCluster::start().await;
    cluster.no_leases.store(true, Ordering::SeqCst);
    let (a, b) = (mount(&cluster).await.filesystem, mount(&cluster).await.filesystem);
    let (inode, handle) = create(&a, "file").await;
    let late = cluster.commits.lock().await;
    let (writing, puts) = (a.clone(), cluster.puts.load(Ordering::SeqCst));
    let writer = cairn_runtime::task::spawn(async move { write(&writing, handle, 0, &[7; 100_000]).await });
    until("the bytes are taken in", || cluster.puts.load(Ordering::SeqCst) > puts).await;
    for mount in [&a, &b] {
        assert_eq!(size(mount, inode).await, 0);
    }
    assert!(read(&a, handle).await.is_empty());
    drop(late);
    writer.await.unwrap();
    assert_eq!((size(&a, inode).await, size(&b, inode).await), (100_000, 100_000));
    assert_eq!(read(&a, handle).await, [7; 100_000]);
}

/// A create of a name that exists opens that file. The registration of its last use may be given back at
/// the same moment, and the two messages overtake each other.
#[tokio::test(start_paused = true)]
async fn a_create_of_a_file_that_is_being_released_leaves_it_registered() {
    let cluster = MemoryCluster::start().await;
    let mount = mount(&cluster).await;
    let (_, handle) = create(&mount.filesystem, "f").await;
    mount.filesystem.handles.release(handle);
    cluster.jitter_ms.store(12, Ordering::SeqCst);
    for round in 0..60 {
        // The registration is given back 30 to 55 ms after its last use.
        tokio::time::sleep(Duration::from_millis(24 + round % 24)).await;
        let (_, handle) = create(&mount.filesystem, "f").await;
        tokio::time::sleep(Duration::from_millis(15)).await;
        let registered = cluster.open_files(mount.session) == 1;
        assert!(registered, "round {round}: the cluster does not know that the file is in use");
        write(&mount.filesystem, handle, 0, &[round as u8]).await;
        sync(&mount.filesystem, handle).await.unwrap();
        mount.filesystem.handles.release(handle);
    }
}

const ACCESS: &[u8] = AclKind::Access.xattr_name().as_bytes();

/// Owner, user 5, owning group, mask, others.
fn list(permissions: [u8; 5]) -> Bytes {
    let tags = [AclTag::UserObj, AclTag::User(5), AclTag::GroupObj, AclTag::Mask, AclTag::Other];
    let entries = tags.into_iter().zip(permissions).map(|(tag, permissions)| AclEntry { tag, permissions });
    PosixAcl::new(entries.collect()).unwrap().to_xattr()
}

async fn set_acl(filesystem: &Arc<Filesystem>, inode: InodeId, acl: Option<Bytes>) {
    filesystem.updates.set_acl(caller(), inode, AclKind::Access, acl, false).await.unwrap();
}

async fn access_list(filesystem: &Arc<Filesystem>, inode: InodeId) -> Option<Bytes> {
    match filesystem.lookups.xattr(caller(), inode, Bytes::from_static(ACCESS)).await {
        Ok(value) => Some(value),
        Err(ClientError::Fs(FsError::NoAttribute)) => None,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(start_paused = true)]
async fn who_has_no_list_is_not_asked_about() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&b, "file").await;
    b.handles.release(handle);
    a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.unwrap();
    let before = cluster.queries();
    assert_eq!(access_list(&a, inode).await, None);
    assert!(not_found_attribute(a.lookups.xattr(caller(), inode, Bytes::from_static(b"security.capability")).await));
    assert_eq!(a.lookups.xattr_names(caller(), inode, true).await.unwrap(), Bytes::new());
    assert_eq!(cluster.queries(), before, "its attributes tell that there is none");
    set_acl(&b, inode, Some(list([7, 6, 0, 5, 1]))).await;
    assert_eq!(access_list(&a, inode).await, Some(list([7, 6, 0, 5, 1])));
    let before = cluster.queries();
    assert_eq!(access_list(&a, inode).await, Some(list([7, 6, 0, 5, 1])));
    assert_eq!(cluster.queries(), before, "remembered under the lease");
    assert_eq!(access_list(&b, inode).await, Some(list([7, 6, 0, 5, 1])));
    set_acl(&b, inode, None).await;
    assert_eq!((access_list(&a, inode).await, access_list(&b, inode).await), (None, None));
}

#[tokio::test(start_paused = true)]
async fn a_list_of_plain_permissions_restores_no_setuid_bit_that_another_client_clears() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&b, "file").await;
    b.handles.release(handle);
    chmod(&b, inode, 0o4755).await;
    assert_eq!(a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.unwrap().mode, 0o4755);
    let entries = [(AclTag::UserObj, 7), (AclTag::GroupObj, 5), (AclTag::Other, 0)];
    let plain = PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).into()).unwrap();
    cluster.latency_ms.store(10, Ordering::SeqCst);
    let later = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        set_acl(&a, inode, Some(plain.to_xattr())).await;
    };
    tokio::join!(chmod(&b, inode, 0o755), later);
    assert!([0o750, 0o755].contains(&cluster.attributes(inode).mode));
}

#[tokio::test(start_paused = true)]
async fn clearing_the_setgid_bit_does_not_undo_the_chmod_of_another_client() {
    let (cluster, a, b) = two_mounts().await;
    let (inode, handle) = create(&b, "file").await;
    b.handles.release(handle);
    chmod(&b, inode, 0o2666).await;
    // The groups are read after the mode.
    let groups = async {
        chmod(&b, inode, 0o2600).await;
        CallerGroups::default()
    };
    let stranger = Caller { uid: 7, gid: 7, keeps_suid_sgid: false, ..caller() };
    a.updates.clear_setgid(stranger, inode, groups).await.unwrap();
    assert_eq!(cluster.attributes(inode).mode, 0o600);
}

fn not_found_attribute<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Fs(FsError::NoAttribute)))
}

#[tokio::test(start_paused = true)]
async fn a_list_that_the_kernel_keeps_is_forgotten_however_late_it_changes() {
    let (cluster, a, b) = two_mounts().await;
    let kernel = Arc::new(FakeKernel::default());
    a.set_kernel(kernel.clone());
    let take = || std::mem::take(&mut *kernel.0.lock());
    let (inode, handle) = create(&b, "file").await;
    b.handles.release(handle);
    assert!(!a.cache.let_kernel_cache_acl(inode, ACCESS, None), "no lease: nobody would make it forget");
    a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await.unwrap();
    assert!(a.cache.let_kernel_cache_acl(inode, ACCESS, None));
    assert!(!a.cache.let_kernel_cache_acl(inode, ACCESS, Some(&list([7, 6, 0, 5, 1]))), "an answer of before");
    set_acl(&b, inode, Some(list([7, 6, 0, 5, 1]))).await;
    assert_eq!(take(), [("acls", inode)], "also without a word about attributes");
    assert!(!a.cache.let_kernel_cache_acl(inode, ACCESS, None), "recalled");
    let value = access_list(&a, inode).await;
    a.reader.attributes(RequestId::random(), inode).await.unwrap();
    assert!(a.cache.let_kernel_cache_acl(inode, ACCESS, value.as_ref()));
    // What this mount does itself changes the list, too; from before it is sent until it is answered the kernel
    // must ask.
    chmod(&a, inode, 0o640).await;
    assert_eq!(take(), [("attributes", inode)]);
    assert!(a.cache.let_kernel_cache_acl(inode, ACCESS, access_list(&a, inode).await.as_ref()));
    a.cache.kernel_forgot(inode);
    until("it may have looked the file up again", || take() == [("acls", inode)]).await;
    a.cache.kernel_forgot(inode);
    set_acl(&b, inode, None).await;
    assert_eq!(take(), [], "the kernel had none");
    // So many recalls make it contended: nobody gets a lease for a moment.
    let begun = Instant::now();
    while !a.cache.let_kernel_cache_acl(inode, ACCESS, None) {
        assert!(begun.elapsed() < Duration::from_secs(5), "no lease");
        tokio::time::sleep(Duration::from_millis(10)).await;
        a.reader.attributes(RequestId::random(), inode).await.unwrap();
    }
    cluster.change_leader().await;
    until("the kernel forgets", || take() == [("acls", inode)]).await;
}

#[tokio::test(start_paused = true)]
async fn setgid_stays_for_members_of_the_group() {
    let (_cluster, a) = one_mount().await;
    let (inode, handle) = create(&a, "file").await;
    a.handles.release(handle);
    let changes = AttributeChanges { gid: Some(7), ..AttributeChanges::default() };
    a.updates.set_attributes(caller(), inode, changes).await.unwrap();
    let member = Caller { gid: 7, ..caller() };
    let groups = CallerGroups::new;
    let in_namespace = |user: u64, group: u64| CallerGroups {
        capable_of: (Vec::from_iter(Some(user..user + 1)), Vec::from_iter(Some(group..group + 1))),
        ..CallerGroups::default()
    };
    let cases = [
        (caller(), groups(&[], false), 0),
        (caller(), groups(&[6, 7], false), 0o2000),
        (caller(), groups(&[6], true), 0o2000),
        (member, groups(&[], false), 0o2000),
        (caller(), in_namespace(0, 7), 0o2000),
        (caller(), in_namespace(1, 7), 0),
        (caller(), in_namespace(0, 6), 0),
    ];
    for (caller, groups, setgid) in cases {
        chmod(&a, inode, 0o2755).await;
        let clear_sgid = a.updates.acl_clears_setgid(caller, inode, ready(groups.clone())).await.unwrap();
        a.updates.set_acl(caller, inode, AclKind::Access, Some(list([7, 6, 0, 5, 1])), clear_sgid).await.unwrap();
        let mode = a.reader.attributes(RequestId::random(), inode).await.unwrap().mode;
        assert_eq!(mode, 0o751 | setgid, "{groups:?}");
    }
}

/// Uncommitted data is discarded with the file's last name. A lookup that began before the removal must still show that
/// data, not the older state that the cluster had.
#[tokio::test(start_paused = true)]
async fn an_answer_that_a_removal_overtakes_shows_what_was_written() {
    let (cluster, a) = one_mount().await;
    let (inode, handle) = create_written(&a, "file", b"bytes").await;
    a.handles.release(handle);
    let (to_come, late) = (cluster.removals_to_come.lock().await, cluster.answers.lock().await);
    let removing = cairn_runtime::task::spawn({
        let a = a.clone();
        async move { a.names.unlink(caller(), InodeId::ROOT, name("file")).await }
    });
    until("the removal is in flight", || a.cache.try_lookup(InodeId::ROOT, &name("file")).is_none()).await;
    let asked = cluster.queries();
    let asking = cairn_runtime::task::spawn({
        let a = a.clone();
        async move { a.lookups.lookup(caller(), InodeId::ROOT, name("file")).await }
    });
    until("the query is there", || cluster.queries() > asked).await;
    drop(to_come);
    removing.await.unwrap().unwrap();
    assert!(cluster.contents(inode).is_empty(), "it was not committed");
    drop(late);
    assert_eq!(asking.await.unwrap().unwrap().size, 5);
}

/// A program finds a file, another removes it, and bytes that nobody can read any more go with it; only then
/// comes the open of the first.
#[tokio::test(start_paused = true)]
async fn a_file_whose_bytes_went_with_its_name_is_not_opened_without_them() {
    let (_cluster, a) = one_mount().await;
    let (inode, handle) = create_written(&a, "file", b"bytes").await;
    a.handles.release(handle);
    a.names.unlink(caller(), InodeId::ROOT, name("file")).await.unwrap();
    for options in [read_only(), append()] {
        assert!(a.handles.try_open(caller(), inode, options).is_none());
        assert_eq!(a.handles.open(caller(), inode, options).await.unwrap_err(), FsError::Stale.into());
    }
}
