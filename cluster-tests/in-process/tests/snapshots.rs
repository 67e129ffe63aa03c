//! The client's reads of snapshots, on the cluster in memory: what a manual snapshot holds, tags, moved blocks, and
//! both sides of each limit.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create, create_synced, create_written, impatient, mount_as, name, own_directory, read_write,
    sync, write,
};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::{Access, Node, SnapshotEntry, SnapshotTree};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::snapshots::{Schedule, SnapshotRequest};
use cairn_proto::tunables::Tunables;

const ROOT: InodeId = InodeId::ROOT;
const REQUEST: RequestId = RequestId(1);

/// A client, and its view of the snapshots of the root directory.
struct Viewer {
    core: Arc<Filesystem>,
    tree: SnapshotTree,
}

impl Viewer {
    async fn new(cluster: &Arc<MemoryCluster>) -> Self {
        Self { core: mount_as(cluster, impatient(false)).await.filesystem, tree: SnapshotTree::default() }
    }

    /// Resolves a path that starts in `/.snapshots`.
    async fn find(&self, path: &str) -> Result<Node, ClientError> {
        let reader = self.core.snapshots();
        let mut node = SnapshotTree::snapshots_directory(reader, REQUEST, ROOT).await?.ok_or(FsError::NotFound)?;
        for part in path.split_terminator('/') {
            node = self.tree.lookup(reader, REQUEST, node.attributes.inode, name(part)).await?;
        }
        Ok(node)
    }

    async fn open(&self, path: &str) -> u64 {
        let node = self.find(path).await.expect("lookup");
        self.tree.open(self.core.snapshots(), REQUEST, node.attributes.inode, Access::Read).await.expect("open")
    }

    async fn read(&self, handle: u64) -> Result<Vec<u8>, ClientError> {
        self.tree.file(handle)?.read(self.core.snapshots(), REQUEST, 0, 1 << 20).await
    }

    async fn contents(&self, path: &str) -> Vec<u8> {
        self.read(self.open(path).await).await.expect("read")
    }

    /// Lists a directory, and takes at most `at_once` entries in each call.
    async fn list(&self, path: &str, at_once: usize) -> Vec<(String, InodeId)> {
        let handle = self.tree.open_directory(self.find(path).await.expect("lookup").attributes.inode).expect("open");
        let (mut entries, mut cookie) = (Vec::new(), 0);
        loop {
            let (after, full) = (cookie, entries.len() + at_once);
            let take = |entry: &SnapshotEntry<'_>| {
                let fits = entries.len() < full;
                if fits {
                    entries.push((String::from_utf8_lossy(entry.name).into_owned(), entry.inode));
                    cookie = entry.cookie;
                }
                fits
            };
            self.tree.list(self.core.snapshots(), REQUEST, handle, after, take).await.expect("readdir");
            if cookie == after {
                self.tree.release(handle);
                return entries;
            }
        }
    }

    async fn store(&self, text: &str, data: &[u8]) {
        let (_, handle) = create_synced(&self.core, text, data).await;
        self.core.handles.release(handle);
    }
}

#[tokio::test(start_paused = true)]
async fn a_manual_snapshot_holds_what_a_client_had_only_buffered() {
    let cluster = MemoryCluster::start().await;
    let settings = MountSettings { flush_interval: Duration::from_secs(3600), ..impatient(true) };
    let writer = mount_as(&cluster, settings).await.filesystem;
    let viewer = Viewer::new(&cluster).await;
    let top = own_directory(&writer, "top", 0o755).await;
    let held =
        writer.names.make_node(caller(), top, name("held"), NewNode::Directory, 0o755).await.expect("mkdir").inode;
    let files = [("closed", 10), ("open", 10), ("large and open", 100_000)];
    for (text, length) in files {
        let (_, handle) = writer.handles.create(caller(), held, name(text), 0o644, read_write()).await.expect("create");
        write(&writer, handle, 0, &vec![7; length]).await;
        if text == "closed" {
            writer.handles.release(handle);
        }
    }
    assert!(writer.delegations.unsent_operations() > 0 && writer.dirty_bytes() > 0);
    cluster.create_snapshot("/", "s").await;
    for (text, length) in files {
        assert!(viewer.contents(&format!("s/top/held/{text}")).await == vec![7; length], "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_manual_snapshot_does_not_wait_for_the_end_of_a_busy_writer() {
    let cluster = MemoryCluster::start().await;
    let writer = mount_as(&cluster, impatient(true)).await.filesystem;
    let viewer = Viewer::new(&cluster).await;
    let (_, handle) = create_written(&writer, "log", b"x").await;
    let busy = cairn_runtime::task::spawn(async move {
        for offset in 1..u64::MAX {
            write(&writer, handle, offset, b"x").await;
            writer.handles.release(create(&writer, &offset.to_string()).await.1);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    tokio::time::sleep(Duration::from_millis(20)).await;
    tokio::time::timeout(Duration::from_secs(5), cluster.create_snapshot("/", "s")).await.expect("it is created");
    assert!(!busy.is_finished());
    busy.abort();
    let log = viewer.contents("s/log").await;
    assert!(!log.is_empty() && log.iter().all(|byte| *byte == b'x'), "{log:?}");
}

#[tokio::test(start_paused = true)]
async fn a_scheduled_snapshot_neither_waits_for_an_unreachable_writer_nor_evicts_it() {
    let cluster = MemoryCluster::start().await;
    let settings = MountSettings { flush_interval: Duration::from_secs(3600), ..impatient(false) };
    let (writer, viewer) = (mount_as(&cluster, settings).await, Viewer::new(&cluster).await);
    let (inode, handle) = create_written(&writer.filesystem, "file", b"buffered").await;
    cluster.cut_off(writer.session, true);
    let schedule = Some(Schedule { every_s: 1, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
    let message = AdminRequest::Snapshot(SnapshotRequest::SetSchedule { path: b"/".to_vec(), schedule });
    cluster.administer(&message).await.expect("the schedule is set");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(viewer.core.snapshots().snapshots(REQUEST, ROOT, None).await.expect("list").len(), 1);
    // A recall would have ended the session by now.
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(cluster.exclusive_holder(inode), Some(writer.session));
    cluster.cut_off(writer.session, false);
    sync(&writer.filesystem, handle).await.expect("the session has lasted");
    assert_eq!(cluster.contents(inode), b"buffered");
}

#[tokio::test(start_paused = true)]
async fn there_is_no_snapshots_directory_without_snapshots() {
    let cluster = MemoryCluster::start().await;
    let viewer = Viewer::new(&cluster).await;
    assert_eq!(viewer.find("").await.err(), Some(FsError::NotFound.into()));
    cluster.create_snapshot("/", "s").await;
    assert_eq!(viewer.find("").await.expect("lookup").attributes.size, 1);
}

#[tokio::test(start_paused = true)]
async fn a_tag_is_reused_only_when_the_kernel_has_forgotten_its_inodes() {
    Tunables { snapshot_tags: 2, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let viewer = Viewer::new(&cluster).await;
    for text in ["a", "b", "c"] {
        viewer.store("file", text.as_bytes()).await;
        cluster.create_snapshot("/", text).await;
    }
    let cache = async |path| {
        let node = viewer.find(path).await.expect("lookup");
        node.count_lookup();
        (node.attributes.inode, node.generation())
    };
    let (first, second) = (cache("a/file").await, cache("b/file").await);
    assert_eq!(cache("a/file").await, first);
    assert_ne!(first.0, second.0);
    for _ in 0..2 {
        assert!(matches!(viewer.find("c").await, Err(ClientError::NoSpace { .. })));
        viewer.tree.forget(first.0, 1);
    }
    let third = cache("c/file").await;
    assert!(third.0 == first.0 && third.1 != first.1, "only the generation distinguishes {first:?} from {third:?}");
    assert_eq!((viewer.contents("b/file").await, viewer.contents("c/file").await), (b"b".to_vec(), b"c".to_vec()));
}

/// Plays a kernel that caches the root of every snapshot that it has looked up, until it is told to drop it.
#[tokio::test(start_paused = true)]
async fn the_idlest_snapshots_leave_the_kernel_when_the_tags_run_low() {
    Tunables { snapshot_tags: 16, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let viewer = Viewer::new(&cluster).await;
    let mut directories = Vec::new();
    for number in 0..40 {
        let made =
            viewer.core.names.make_node(caller(), ROOT, name(&number.to_string()), NewNode::Directory, 0o755).await;
        directories.push(made.expect("mkdir").inode);
        cluster.create_snapshot(&format!("/{number}"), "s").await;
    }
    let (cached, dropped) = (RefCell::new(BTreeMap::new()), RefCell::new(Vec::new()));
    let look_up = async |directory: InodeId| {
        let reader = viewer.core.snapshots();
        let parent = SnapshotTree::snapshots_directory(reader, REQUEST, directory).await.expect("lookup");
        let node = viewer.tree.lookup(reader, REQUEST, parent.expect("it exists").attributes.inode, name("s")).await;
        let (node, mut cached) = (node.expect("a free tag"), cached.borrow_mut());
        if cached.insert(directory, node.attributes.inode).is_none() {
            node.count_lookup();
        }
        assert_eq!(BTreeSet::from_iter(cached.values().map(|number| number.0 >> 36)).len(), cached.len());
    };
    // Applications keep the files of the first directories open.
    let (busy, favorite) = (&directories[..4], directories[4]);
    let kernel = async {
        loop {
            let idle = viewer.tree.until_tags_run_low().await;
            dropped.borrow_mut().extend(&idle);
            for directory in idle.iter().filter(|directory| !busy.contains(directory)) {
                viewer.tree.forget(cached.borrow_mut().remove(directory).expect("it is cached"), 1);
            }
        }
    };
    let application = async {
        for (index, directory) in directories.iter().enumerate() {
            look_up(*directory).await;
            if index > 4 {
                look_up(favorite).await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(dropped.borrow().is_empty(), index < 13, "the tags run low when two are left");
        }
    };
    tokio::select! {
        () = kernel => {}
        () = application => {}
    }
    let dropped: Vec<InodeId> = dropped.take();
    assert!(dropped[..4] == *busy && !dropped.contains(&favorite), "{dropped:?}");
}

#[tokio::test(start_paused = true)]
async fn a_read_follows_moved_blocks_until_the_snapshot_is_deleted() {
    let cluster = MemoryCluster::start().await;
    let (writer, viewer) = (Viewer::new(&cluster).await, Viewer::new(&cluster).await);
    let data = Vec::from_iter((0..200_000u32).map(|number| (number % 251) as u8));
    writer.store("file", &data).await;
    let snapshot = cluster.create_snapshot("/", "s").await;
    cluster.snapshots_name_deleted_blocks.store(true, Ordering::SeqCst);
    let (failing, hanging) = (viewer.open("s/file").await, viewer.open("s/file").await);
    let outliving = viewer.open("s/file").await;
    assert!(matches!(viewer.read(failing).await, Err(ClientError::NoReplica { .. })), "the block has not moved");

    cluster.snapshots_name_deleted_blocks.store(false, Ordering::SeqCst);
    assert!(viewer.read(failing).await.expect("read") == data);
    let former_owner_is_down = cluster.deleted_block_reads.lock().await;
    assert!(viewer.read(hanging).await.expect("read") == data);
    drop(former_owner_is_down);

    cluster.delete_snapshot(snapshot).await;
    cluster.create_snapshot("/", "s").await;
    assert_eq!(viewer.read(outliving).await, Err(FsError::Stale.into()));
}

#[tokio::test(start_paused = true)]
async fn listings_reads_and_seeks_are_complete_with_small_and_large_pages() {
    let small = Tunables {
        first_page_entries: 2,
        extent_window_bytes: 64,
        spare_extents: 0,
        open_file_extents: 2,
        ..Tunables::PRODUCTION
    };
    for limits in [small, Tunables::PRODUCTION] {
        limits.install();
        let cluster = MemoryCluster::start().await;
        let viewer = Viewer::new(&cluster).await;
        let (_, handle) = create(&viewer.core, "sparse").await;
        let mut expected = vec![0; 900_010];
        for piece in 0..10 {
            expected[piece * 100_000..][..10].fill(1 + piece as u8);
            write(&viewer.core, handle, piece as u64 * 100_000, &[1 + piece as u8; 10]).await;
        }
        for text in ["a", "b", "c", "d"] {
            viewer.store(text, b"x").await;
        }
        cluster.create_snapshot("/", "s").await;
        viewer.core.names.unlink(caller(), ROOT, name("b")).await.expect("unlink");
        viewer.store("sparse", &[9; 500_000]).await;

        let snapshots = viewer.list("", 1).await;
        assert_eq!(Vec::from_iter(snapshots.iter().map(|(text, _)| text)), [".", "..", "s"]);
        for at_once in [1, 3, 100] {
            let (names, numbers): (Vec<_>, Vec<_>) = viewer.list("s", at_once).await.into_iter().unzip();
            assert_eq!(names, [".", "..", "sparse", "a", "b", "c", "d"]);
            assert_eq!((numbers[0], numbers[1], snapshots[1].1), (snapshots[2].1, snapshots[0].1, ROOT));
        }
        let handle = viewer.open("s/sparse").await;
        let file = viewer.tree.file(handle).expect("it is open");
        let seek = async |offset, data| file.seek(viewer.core.snapshots(), REQUEST, offset, data).await;
        assert_eq!((seek(750_000, true).await, seek(800_000, false).await), (Ok(800_000), Ok(800_010)));
        assert_eq!(seek(900_010, true).await, Err(FsError::NoSuchOffset.into()));
        assert!(viewer.read(handle).await.expect("read") == expected);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_newest_inodes_are_known_to_have_no_extended_attributes() {
    Tunables { snapshot_inodes: 2, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let viewer = Viewer::new(&cluster).await;
    for text in ["a", "b", "c"] {
        viewer.store(text, b"x").await;
    }
    let snapshot = cluster.create_snapshot("/", "s").await;
    let mut nodes = Vec::new();
    for path in ["s/a", "s/b", "s/c"] {
        nodes.push(viewer.find(path).await.expect("lookup"));
    }
    // After the deletion, the error shows whether the client has asked the leader.
    cluster.delete_snapshot(snapshot).await;
    for (node, error) in nodes.iter().zip([FsError::Stale, FsError::NoAttribute, FsError::NoAttribute]) {
        let value = viewer.tree.xattr(viewer.core.snapshots(), REQUEST, node.attributes.inode, Bytes::from("user.a"));
        assert_eq!(value.await, Err(error.into()));
    }
}
