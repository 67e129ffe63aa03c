//! The requests that a client receives for the files of one directory.

use std::sync::Arc;

use bytes::Bytes;
use cairn_client::filesystem::Filesystem;
use cairn_client::open_files::OpenOptions;
use cairn_cluster_tests::harness::{Seed, random_bytes};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::Attributes;
use cairn_runtime::boxed;

use super::meter::Meter;
use crate::memory_cluster::{caller, look_up, make_directory, name, read, read_only, write};

/// Returns bytes that can be neither compressed nor deduplicated, and that are the same in every run.
pub(super) fn data(number: u64, length: usize) -> Vec<u8> {
    random_bytes(&mut Seed(number).rng(0), length)
}

/// A directory on one client. Most files have a number as their name.
pub(super) struct Directory {
    pub(super) client: Arc<Filesystem>,
    pub(super) inode: InodeId,
}

impl Directory {
    pub(super) async fn on_new_client(&self, meter: &Meter) -> Self {
        Self { client: meter.client().await, inode: self.inode }
    }

    #[boxed]
    pub(super) async fn subdirectory(&self, text: &str) -> Self {
        let inode = match look_up(&self.client, self.inode, text).await {
            Some(inode) => inode,
            None => make_directory(&self.client, self.inode, text, 0o755).await,
        };
        Self { client: self.client.clone(), inode }
    }

    /// Creates and writes a file. Returns its inode and its handle.
    #[boxed]
    pub(super) async fn create(&self, text: &str, length: usize) -> (InodeId, u64) {
        self.attributes(self.inode).await;
        assert_eq!(look_up(&self.client, self.inode, text).await, None);
        let options = OpenOptions { write: true, truncate: true, ..OpenOptions::default() };
        let (file, handle) =
            self.client.handles.create(caller(), self.inode, name(text), 0o600, options).await.expect("create");
        let capability = Bytes::from_static(b"security.capability");
        self.client.lookups.xattr(caller(), file.inode, capability).await.expect_err("a new file has no capabilities");
        write(&self.client, handle, 0, &data(file.inode.0, length)).await;
        (file.inode, handle)
    }

    #[boxed]
    pub(super) async fn close(&self, handle: u64) {
        let file = self.client.handles.handle(handle).expect("the file is open");
        file.note_close();
        if file.writable {
            self.client.writeback.flush(RequestId::random(), &file).await.expect("close");
        }
        drop(file);
        self.client.handles.release(handle);
    }

    pub(super) async fn store(&self, number: usize, length: usize) {
        let (_, handle) = self.create(&number.to_string(), length).await;
        self.close(handle).await;
    }

    #[boxed]
    pub(super) async fn fill(&self, files: usize, length: usize) {
        for number in 0..files {
            self.store(number, length).await;
        }
        self.client.writeback.sync_directory(caller()).await.expect("fsync");
    }

    pub(super) async fn find(&self, number: usize) -> InodeId {
        look_up(&self.client, self.inode, &number.to_string()).await.expect("the name exists")
    }

    #[boxed]
    pub(super) async fn stat(&self, number: usize) {
        self.attributes(self.find(number).await).await;
    }

    #[boxed]
    pub(super) async fn read(&self, number: usize) {
        let inode = self.find(number).await;
        let handle = self.client.handles.open(caller(), inode, read_only()).await.expect("open");
        assert!(!read(&self.client, handle).await.is_empty());
        self.close(handle).await;
    }

    #[boxed]
    pub(super) async fn attributes(&self, inode: InodeId) -> Attributes {
        self.client.reader.attributes(RequestId::random(), inode).await.expect("getattr")
    }
}
