//! The client's view of the trash, on the cluster in memory: buffered changes, pages, file handles and old clusters.

use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, chmod, impatient, make_directory, mount_skewed, name, own_directory, store_file,
};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::{Access, SnapshotEntry, SnapshotTree};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::trash::TrashAdminRequest;
use cairn_proto::tunables::Tunables;

const ROOT: InodeId = InodeId::ROOT;
const REQUEST: RequestId = RequestId(1);
/// In a live directory, a file of this age is not taken for a working file.
const LONG_LIFE: Duration = Duration::from_secs(2);
const STALE: ClientError = ClientError::Fs(FsError::Stale);

/// A client that stores its log only when it has to, and its view of the trash.
struct Viewer {
    core: Arc<Filesystem>,
    tree: SnapshotTree,
}

impl Viewer {
    async fn new(cluster: &Arc<MemoryCluster>) -> Self {
        Self::skewed(cluster, 0).await
    }

    async fn skewed(cluster: &Arc<MemoryCluster>, ahead_ms: i128) -> Self {
        let settings = MountSettings { flush_interval: Duration::from_secs(3600), ..impatient(true) };
        Self { core: mount_skewed(cluster, settings, ahead_ms).await.filesystem, tree: SnapshotTree::default() }
    }

    async fn trash(&self, directory: InodeId) -> Option<InodeId> {
        let node = self.tree.trash_directory(self.core.snapshots(), REQUEST, directory).await.expect("lookup")?;
        assert_eq!(node.ttl(), Duration::ZERO);
        Some(node.attributes.inode)
    }

    async fn find(&self, parent: InodeId, text: &str) -> Result<InodeId, ClientError> {
        Ok(self.tree.lookup(self.core.snapshots(), REQUEST, parent, name(text)).await?.attributes.inode)
    }

    /// Returns the entry after a cookie, and its own cookie.
    async fn next(&self, handle: u64, after: u64) -> Result<Option<(String, u64)>, ClientError> {
        let mut first = None;
        let take = |entry: &SnapshotEntry<'_>| {
            first = Some((String::from_utf8_lossy(entry.name).into_owned(), entry.cookie));
            false
        };
        self.tree.list(self.core.snapshots(), REQUEST, handle, after, take).await?;
        Ok(first)
    }

    /// Lists a directory without `.` and `..`.
    async fn list(&self, directory: InodeId) -> (Vec<String>, Vec<u64>) {
        let (handle, mut entries, mut after) = (self.tree.open_directory(directory).expect("open"), Vec::new(), 0);
        while let Some(entry) = self.next(handle, after).await.expect("list") {
            after = entry.1;
            entries.push(entry);
        }
        entries.into_iter().skip(2).unzip()
    }

    /// Creates files, waits, and removes them.
    async fn remove_new(&self, directory: InodeId, names: &[&str], life: Duration) {
        for text in names {
            store_file(&self.core, directory, text, 0o644, text.as_bytes()).await;
        }
        tokio::time::sleep(life).await;
        for text in names {
            self.core.names.unlink(caller(), directory, name(text)).await.expect("unlink");
        }
    }
}

async fn browsable_cluster() -> Arc<MemoryCluster> {
    let cluster = MemoryCluster::start().await;
    for request in [TrashAdminRequest::Set { keep_s: 86_400 }, TrashAdminRequest::Browse { on: true }] {
        cluster.administer(&AdminRequest::Trash(request)).await.expect("set");
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_buffered_chmod_of_an_ancestor_withholds_a_file() {
    let cluster = browsable_cluster().await;
    let viewer = Viewer::new(&cluster).await;
    for (top, lists) in [("first", false), ("second", true)] {
        let top = own_directory(&viewer.core, top, 0o755).await;
        let private = make_directory(&viewer.core, top, "private", 0o700).await;
        let inner = make_directory(&viewer.core, private, "inner", 0o755).await;
        viewer.remove_new(inner, &["secret"], Duration::from_millis(200)).await;
        let trash = viewer.trash(inner).await.expect("the trash");
        let file = viewer.find(trash, "secret").await.expect("lookup");
        assert_eq!(viewer.tree.check_handle(viewer.core.snapshots(), REQUEST, file).await, Err(STALE));

        chmod(&viewer.core, private, 0o755).await;
        assert_eq!(cluster.attributes(private).mode, 0o700, "the change is only in the log");
        if lists {
            assert_eq!(viewer.list(trash).await.0, ["WITHHELD"]);
        }
        assert_eq!(viewer.find(trash, "secret").await, Err(FsError::NotFound.into()));
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_clocks_do_not_reorder_a_buffered_removal_and_a_chmod() {
    const STEP: Duration = Duration::from_millis(100);
    for (remover_ms, opener_ms) in [(0, 0), (700, 0), (0, -700), (-700, 700)] {
        let cluster = browsable_cluster().await;
        let (remover, opener) = (Viewer::skewed(&cluster, remover_ms).await, Viewer::skewed(&cluster, opener_ms).await);
        let top = own_directory(&opener.core, "top", 0o700).await;
        let middle = make_directory(&opener.core, top, "middle", 0o755).await;
        opener.trash(top).await.expect("the trash");
        own_directory(&remover.core, "other", 0o755).await;
        let inner = make_directory(&remover.core, middle, "inner", 0o755).await;
        for text in ["secret", "public"] {
            store_file(&remover.core, inner, text, 0o644, b"x").await;
        }
        tokio::time::sleep(LONG_LIFE).await;
        let size = cluster.attributes(inner).size;
        remover.core.names.unlink(caller(), inner, name("secret")).await.expect("unlink");
        tokio::time::sleep(STEP).await;
        chmod(&opener.core, top, 0o755).await;
        assert_eq!(cluster.attributes(top).mode, 0o700, "the change is only in the log");
        opener.trash(top).await.expect("the trash");
        tokio::time::sleep(STEP).await;
        remover.core.names.unlink(caller(), inner, name("public")).await.expect("unlink");
        assert_eq!(cluster.attributes(inner).size, size, "the removals are only in the log");
        let trash = remover.trash(inner).await.expect("the trash");
        assert_eq!(remover.list(trash).await.0, ["public", "WITHHELD"], "{remover_ms} {opener_ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_continues_across_pages_and_handles_or_fails() {
    for limits in [Tunables { server_page_entries: 2, ..Tunables::PRODUCTION }, Tunables::PRODUCTION] {
        limits.install();
        let viewer = Viewer::new(&browsable_cluster().await).await;
        viewer.remove_new(ROOT, &["b", "c", "d", "e", "f"], LONG_LIFE).await;
        let trash = viewer.trash(ROOT).await.expect("the trash");
        let (names, cookies) = viewer.list(trash).await;
        assert_eq!(names, ["b", "c", "d", "e", "f"]);
        assert_eq!(viewer.find(trash, "WITHHELD").await, Err(FsError::NotFound.into()));

        // A successor has the kernel's cookie, but not the page.
        let resume = async |cookie| viewer.next(viewer.tree.open_directory(trash).expect("open"), cookie).await;
        for (index, cookie) in cookies.iter().enumerate() {
            assert_eq!(resume(*cookie).await.expect("list").map(|entry| entry.0).as_ref(), names.get(index + 1));
        }
        viewer.remove_new(ROOT, &["a", "WITHHELD"], LONG_LIFE).await;
        assert_eq!(resume(cookies[2]).await, Err(STALE), "the names have shifted");

        assert_eq!(viewer.list(trash).await.0, ["a", "b", "c", "d", "e", "f", "WITHHELD"]);
        let marker = viewer.find(trash, "WITHHELD").await.expect("lookup");
        let opened = viewer.tree.open(viewer.core.snapshots(), REQUEST, marker, Access::Read).await;
        assert_eq!(opened, Err(FsError::AccessDenied.into()));

        // Locks leave whole pages empty, and what the first page withholds must still be reported.
        viewer.remove_new(ROOT, &["b1.lock", "b2.lock", "b3.lock", "b4.lock"], LONG_LIFE).await;
        assert_eq!(viewer.list(trash).await.0, ["a", "b", "c", "d", "e", "f", "WITHHELD"]);
    }
}

#[tokio::test(start_paused = true)]
async fn there_is_no_such_name_without_the_switch() {
    assert_eq!(Viewer::new(&MemoryCluster::start().await).await.trash(ROOT).await, None);
}
