//! A call on another client that cannot change a file's data leaves the kernel's pages, and so does the end of an idle
//! exclusive lease. The next change drops them.

use std::sync::Arc;

use crate::memory_cluster::{
    MemoryCluster, caller, chmod, mount, mount_with, name, read, read_only, read_write, store_file, truncate, write,
};
use bytes::Bytes;
use cairn_client::filesystem::Filesystem;
use cairn_client::open_files::KernelPages;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{RenameMode, XattrMode};
use tokio::time::sleep;

use super::handover_support::{REQUEST, RecordingKernel, SECOND};

const ROOT: InodeId = InodeId::ROOT;
const HARMLESS: [&str; 7] = ["chmod", "xattr", "link", "rename", "open to write", "remove siblings", "unlink"];

/// A server that has a model open, and another client.
struct Served {
    cluster: Arc<MemoryCluster>,
    server: Arc<Filesystem>,
    other: Arc<Filesystem>,
    kernel: Arc<RecordingKernel>,
    model: InodeId,
    handle: u64,
}

impl Served {
    async fn new() -> Self {
        let cluster = MemoryCluster::start().await;
        let (server, other) = (mount(&cluster).await.filesystem, mount_with(&cluster, true).await.filesystem);
        let (kernel, maker) = (Arc::new(RecordingKernel::default()), mount(&cluster).await.filesystem);
        server.set_kernel(kernel.clone());
        for number in 0..8 {
            store_file(&maker, ROOT, &number.to_string(), 0o644, b"sibling").await;
        }
        let model = store_file(&maker, ROOT, "model", 0o644, b"weights").await;
        sleep(5 * SECOND).await;
        let handle = server.handles.open(caller(), model, read_only()).await.expect("open");
        Self { cluster, server, other, kernel, model, handle }
    }

    async fn call(&self, what: &str) {
        let Self { other, model, .. } = self;
        match what {
            "chmod" => chmod(other, *model, 0o600).await,
            "xattr" => {
                let (key, value) = (Bytes::from("user.a"), Bytes::from("b"));
                other.updates.set_xattr(caller(), *model, key, value, XattrMode::Any).await.expect("setxattr");
            }
            "link" => drop(other.names.link(caller(), *model, ROOT, name("link")).await.expect("link")),
            "rename" => {
                let (from, to) = ((ROOT, name("model")), (ROOT, name("moved")));
                other.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
            }
            "open to write" => drop(other.handles.open(caller(), *model, read_write()).await.expect("open")),
            "remove siblings" => {
                for number in 0..8 {
                    other.names.unlink(caller(), ROOT, name(&number.to_string())).await.expect("unlink");
                    sleep(SECOND / 10).await;
                }
            }
            _ => other.names.unlink(caller(), ROOT, name("model")).await.expect("unlink"),
        }
    }

    async fn pages_of_new_handle(&self) -> KernelPages {
        let number = self.server.handles.open(caller(), self.model, read_only()).await.expect("open");
        self.server.handles.handle(number).expect("a handle").pages
    }

    fn dropped(&self) -> bool {
        std::mem::take(&mut *self.kernel.pages.lock()).contains(&self.model)
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_file_keeps_its_pages_until_its_data_changes() {
    for what in HARMLESS {
        let served = Served::new().await;
        served.call(what).await;
        // A page fault follows the recall.
        served.server.cache.pages().reads_into_pages(served.model);
        assert!(!served.dropped() && !served.server.cache.pages().has_unleased_pages(served.model), "{what}");
        if what == "unlink" {
            assert_eq!(read(&served.server, served.handle).await, b"weights");
            continue;
        }
        // The server has sent no query since the recall, so only its page lease can cause the next one.
        let handle = served.other.handles.open(caller(), served.model, read_write()).await.expect("open");
        assert!(!served.dropped(), "an open after {what}");
        write(&served.other, handle, 0, b"W").await;
        assert!(served.dropped(), "a write after {what}");
        assert!(served.other.dirty_bytes() > 0, "the first write after {what} has acquired the lease");
        assert_eq!(read(&served.server, served.handle).await, b"Weights");
    }
}

#[tokio::test(start_paused = true)]
async fn the_attributes_are_recalled_and_a_truncation_drops_the_pages() {
    let served = Served::new().await;
    for mode in [0o600, 0o640] {
        chmod(&served.other, served.model, mode).await;
        assert_eq!(served.server.cache.try_attributes(served.model), None);
        assert_eq!(served.server.reader.attributes(REQUEST, served.model).await.expect("stat").mode & 0o777, mode);
    }
    chmod(&served.other, served.model, 0o644).await;
    assert!(!served.dropped());
    truncate(&served.other, served.model, 1).await;
    assert!(served.dropped());
}

#[tokio::test(start_paused = true)]
async fn the_next_open_keeps_the_pages_of_unchanged_data() {
    for (what, is_closed) in
        ["chmod", "link", "open to write", "failover"].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let served = Served::new().await;
        if is_closed {
            served.server.handles.release(served.handle);
        }
        if what == "failover" {
            served.cluster.change_leader().await;
            sleep(2 * SECOND).await;
        } else {
            served.call(what).await;
        }
        assert_eq!(served.pages_of_new_handle().await, KernelPages::Keep, "{what}, closed: {is_closed}");
    }
    let served = Served::new().await;
    served.server.handles.release(served.handle);
    served.call("chmod").await;
    truncate(&served.other, served.model, 1).await;
    sleep(5 * SECOND).await;
    assert_eq!(served.pages_of_new_handle().await, KernelPages::Renew, "the data has changed without a recall");
}

#[tokio::test(start_paused = true)]
async fn a_client_keeps_its_own_pages_when_it_opens_a_shared_file_to_write() {
    let served = Served::new().await;
    served.other.handles.open(caller(), served.model, read_only()).await.expect("open");
    let number = served.other.handles.open(caller(), served.model, read_write()).await.expect("open");
    assert_eq!(served.other.handles.handle(number).expect("a handle").pages, KernelPages::Keep);
    assert_eq!(served.cluster.exclusive_holder(served.model), None);
}

#[tokio::test(start_paused = true)]
async fn the_pages_outlast_an_idle_exclusive_lease_until_another_client_writes() {
    for data in [&b""[..], b"!"] {
        let served = Served::new().await;
        let Served { cluster, server, other, model, .. } = &served;
        let handle = server.handles.open(caller(), *model, read_write()).await.expect("open");
        if !data.is_empty() {
            write(server, handle, 7, data).await;
        }
        assert!(cluster.exclusive_holder(*model).is_some());
        server.handles.release(handle);
        let queries = cluster.queries();
        sleep(5 * SECOND).await;
        assert_eq!((cluster.exclusive_holder(*model), cluster.queries()), (None, queries));
        assert!(!served.dropped() && !server.cache.pages().has_unleased_pages(*model));
        assert_eq!(served.pages_of_new_handle().await, KernelPages::Keep);

        let theirs = other.handles.open(caller(), *model, read_write()).await.expect("open");
        write(other, theirs, 0, b"W").await;
        assert!(served.dropped());
        assert_eq!(read(server, served.handle).await, [b"Weights", data].concat());
    }
}
