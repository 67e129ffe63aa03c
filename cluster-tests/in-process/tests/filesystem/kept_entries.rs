//! A change of a directory's entries takes only those entries from a client that is using the others.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::filesystem::Filesystem;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{NewNode, RenameMode};
use parking_lot::Mutex;

use crate::memory_cluster::{
    MemoryCluster, caller, chmod, impatient, list_all, look_up, make_directory, mount, mount_under, mount_with, name,
    own_directory,
};

/// A directory that one mount changes and another reads.
struct Site {
    cluster: Arc<MemoryCluster>,
    writer: Arc<Filesystem>,
    reader: Arc<Filesystem>,
    directory: InodeId,
}

/// Creates a symlink, which has no exclusive lease.
async fn make(filesystem: &Filesystem, parent: InodeId, text: &str) -> InodeId {
    let node = NewNode::Symlink(Bytes::from_static(b"target"));
    filesystem.names.make_node(caller(), parent, name(text), node, 0o777).await.unwrap().inode
}

impl Site {
    /// Returns a directory with the entries `kept`, `a` and `b`.
    async fn new() -> Self {
        let cluster = MemoryCluster::start().await;
        let (writer, reader) = (mount_with(&cluster, false).await.filesystem, mount(&cluster).await.filesystem);
        let directory = make_directory(&writer, InodeId::ROOT, "d", 0o755).await;
        for text in ["kept", "a", "b"] {
            make(&writer, directory, text).await;
        }
        Self { cluster, writer, reader, directory }
    }

    /// Lets any contention end, and makes the reader list the directory and use its entries.
    async fn warm(&self) {
        tokio::time::sleep(Duration::from_secs(2)).await;
        list_all(&self.reader, self.directory, true).await;
        for _ in 0..8 {
            look_up(&self.reader, self.directory, "kept").await.unwrap();
        }
    }

    fn has_kept(&self) -> bool {
        self.reader.cache.try_lookup(self.directory, &name("kept")).is_some()
    }

    async fn rename(&self, from: &str, (parent, to): (InodeId, &str), mode: RenameMode) {
        self.writer.names.rename(caller(), (self.directory, name(from)), (parent, name(to)), mode).await.unwrap();
    }

    /// Checks the reader's view after a change, and prepares the next change.
    async fn expect(&self, entries: [(&str, Option<InodeId>); 2]) {
        assert!(self.has_kept());
        for (text, inode) in entries {
            assert_eq!(look_up(&self.reader, self.directory, text).await, inode, "{text}");
        }
        let attributes = self.reader.lookups.attributes(RequestId::random(), self.directory).await.unwrap();
        let stored = self.cluster.attributes(self.directory);
        assert_eq!((attributes.size, attributes.ctime), (stored.size, stored.ctime));
        assert_eq!(list_all(&self.reader, self.directory, false).await.len() as u64, stored.size);
        self.warm().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_entry_is_never_served_and_the_others_stay() {
    let site = Site::new().await;
    let (writer, directory) = (&site.writer, site.directory);
    let (a, b) = (look_up(writer, directory, "a").await, look_up(writer, directory, "b").await);
    site.warm().await;
    let new = Some(make(writer, directory, "new").await);
    site.expect([("new", new), ("absent", None)]).await;
    site.rename("a", (directory, "b"), RenameMode::Exchange).await;
    site.expect([("a", b), ("b", a)]).await;
    site.rename("new", (directory, "a"), RenameMode::Replace).await;
    site.expect([("new", None), ("a", new)]).await;
    writer.names.link(caller(), a.unwrap(), directory, name("link")).await.unwrap();
    site.expect([("link", a), ("b", a)]).await;
    writer.names.unlink(caller(), directory, name("b")).await.unwrap();
    site.expect([("link", a), ("b", None)]).await;
    site.rename("link", (InodeId::ROOT, "outside"), RenameMode::NoReplace).await;
    site.expect([("link", None), ("outside", None)]).await;
    chmod(writer, directory, 0o700).await;
    assert!(!site.has_kept(), "any other change takes everything");
}

#[tokio::test(start_paused = true)]
async fn a_path_costs_one_query_for_each_change_and_an_unused_directory_is_given_up() {
    let site = Site::new().await;
    site.warm().await;
    let before = site.cluster.queries();
    for number in 0..100 {
        make(&site.writer, site.directory, &format!("log-{number}")).await;
        for _ in 0..3 {
            site.reader.lookups.attributes(RequestId::random(), site.directory).await.unwrap();
            look_up(&site.reader, site.directory, "kept").await.unwrap();
        }
    }
    assert_eq!(site.cluster.queries() - before, 100);
    make(&site.writer, site.directory, "one more").await;
    let before = site.cluster.queries();
    site.reader.lookups.xattr(caller(), site.directory, "system.posix_acl_access".into()).await.unwrap_err();
    assert_eq!(site.cluster.queries(), before, "the ACL is still known");
    for number in 0..40 {
        make(&site.writer, site.directory, &format!("unseen-{number}")).await;
    }
    assert!(!site.has_kept());
}

#[tokio::test(start_paused = true)]
async fn a_directory_is_not_delegated_while_another_client_uses_its_entries() {
    let site = Site::new().await;
    let creator = mount(&site.cluster).await.filesystem;
    own_directory(&creator, "own", 0o755).await;
    site.warm().await;
    for number in 0..300 {
        make(&creator, site.directory, &format!("log-{number}")).await;
        if number < 20 {
            assert!(site.has_kept() && site.cluster.exclusive_holder(site.directory).is_none(), "{number}");
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(site.cluster.exclusive_holder(site.directory).is_some(), "the reader has stopped");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_may_not_list_a_directory_learns_no_names() {
    for (mode, may_list) in [(0o755, true), (0o711, false)] {
        let site = Site::new().await;
        chmod(&site.writer, site.directory, mode).await;
        site.cluster.grant("guest", "/", false, (1, u32::MAX)).await;
        let site = Site { reader: mount_under(&site.cluster, "guest", impatient(true)).await.filesystem, ..site };
        for _ in 0..3 {
            look_up(&site.reader, site.directory, "kept").await.unwrap();
        }
        assert!(site.has_kept());
        make(&site.writer, site.directory, "secret").await;
        assert_eq!(site.has_kept(), may_list);
    }
}

/// Records the invalidations of attributes and entries.
#[derive(Default)]
struct FakeKernel(Mutex<Vec<String>>);

#[async_trait]
impl KernelCaches for FakeKernel {
    async fn invalidate_attributes(&self, _inode: InodeId) {
        self.0.lock().push("attributes".to_owned());
    }
    fn invalidate_acls(&self, _inode: InodeId) {}
    async fn invalidate_names(&self, _directory: InodeId) {
        self.0.lock().push("all names".to_owned());
    }
    async fn invalidate_entries(&self, _directory: InodeId, names: &[Name]) {
        self.0.lock().push(format!("{names:?}"));
    }
    async fn invalidate_pages(&self, _inode: InodeId) {}
    async fn invalidate_range(&self, _inode: InodeId, _offset: u64, _length: u64) -> bool {
        true
    }
    async fn begin_to_invalidate_pages(&self, _inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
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
async fn the_kernel_keeps_the_other_entries_until_the_lease_ends() {
    let (site, kernel) = (Site::new().await, Arc::new(FakeKernel::default()));
    site.reader.set_kernel(kernel.clone());
    site.warm().await;
    site.reader.lookups.attributes(RequestId::random(), site.directory).await.unwrap();
    assert!(!site.reader.cache.attribute_ttl(site.directory).is_zero());
    assert!(!site.reader.cache.name_ttl(site.directory, &name("new"), None).is_zero());
    let take = || std::mem::take(&mut *kernel.0.lock());
    take();
    make(&site.writer, site.directory, "new").await;
    assert_eq!(take(), [r#"["new"]"#, "attributes"]);
    chmod(&site.writer, site.directory, 0o700).await;
    assert_eq!(take(), ["all names"]);
}
