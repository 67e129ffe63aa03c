//! The requests into which Linux turns system calls with a path, which starts in a process's working directory.
//!
//! Linux checks the permissions of each directory on a path with a GETATTR, and again before it changes one. The
//! replay also makes the requests that the kernel would serve from its cache. The kernel caches only what a lease
//! covers, so the client serves these from memory.

use cairn_client::open_files::OpenOptions;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::RenameMode;
use cairn_runtime::boxed;

use super::directory::Directory;
use crate::memory_cluster::{caller, look_up, make_directory, name, read, read_only};

impl Directory {
    /// Returns the parent directory of a path, and the last name.
    async fn walk<'a>(&self, mut path: &'a str) -> (Self, &'a str) {
        let mut inode = self.inode;
        self.attributes(inode).await;
        while let Some((first, rest)) = path.split_once('/') {
            (inode, path) = (look_up(&self.client, inode, first).await.expect("the directory exists"), rest);
            self.attributes(inode).await;
        }
        (Self { client: self.client.clone(), inode }, path)
    }

    /// Looks a name up and checks the directory's permissions, as Linux does before it changes that name.
    async fn prepare_change(&self, text: &str) {
        look_up(&self.client, self.inode, text).await;
        self.attributes(self.inode).await;
    }

    /// Returns the inode and the size of a file, if it exists.
    #[boxed]
    pub(super) async fn stat_path(&self, path: &str) -> Option<(InodeId, u64)> {
        let (parent, last) = self.walk(path).await;
        let inode = look_up(&self.client, parent.inode, last).await?;
        Some((inode, self.attributes(inode).await.size))
    }

    #[boxed]
    pub(super) async fn open_path(&self, path: &str, options: OpenOptions) -> (InodeId, u64) {
        let (inode, _) = self.stat_path(path).await.expect("the file exists");
        (inode, self.client.handles.open(caller(), inode, options).await.expect("open"))
    }

    /// Opens, reads and closes a file, which must have this length.
    #[boxed]
    pub(super) async fn read_path(&self, path: &str, length: usize) {
        let (inode, handle) = self.open_path(path, read_only()).await;
        self.attributes(inode).await;
        assert_eq!(read(&self.client, handle).await.len(), length);
        self.close(handle).await;
    }

    /// Reads through the page cache, which checks the attributes first.
    #[boxed]
    pub(super) async fn read_at(&self, (inode, handle): (InodeId, u64), offset: u64, length: usize) -> Vec<u8> {
        self.attributes(inode).await;
        let file = self.client.handles.handle(handle).expect("the file is open");
        self.client.reader.read(RequestId::random(), &file, offset, length as u32).await.expect("read")
    }

    /// Creates, writes and closes a file.
    #[boxed]
    pub(super) async fn store_path(&self, path: &str, length: usize) {
        let (parent, last) = self.walk(path).await;
        let (_, handle) = parent.create(last, length).await;
        self.close(handle).await;
    }

    #[boxed]
    pub(super) async fn make_path(&self, path: &str) {
        let (parent, last) = self.walk(path).await;
        parent.prepare_change(last).await;
        make_directory(&self.client, parent.inode, last, 0o755).await;
    }

    #[boxed]
    pub(super) async fn unlink_path(&self, path: &str) {
        let (parent, last) = self.walk(path).await;
        parent.prepare_change(last).await;
        self.client.names.unlink(caller(), parent.inode, name(last)).await.expect("unlink");
    }

    #[boxed]
    pub(super) async fn remove_directory_path(&self, path: &str) {
        let (parent, last) = self.walk(path).await;
        parent.prepare_change(last).await;
        self.client.names.remove_directory(caller(), parent.inode, name(last)).await.expect("rmdir");
    }

    #[boxed]
    pub(super) async fn rename_path(&self, from: &str, to: &str) {
        let places = [self.walk(from).await, self.walk(to).await];
        for (parent, last) in &places {
            parent.prepare_change(last).await;
        }
        let [from, to] = places.map(|(parent, last)| (parent.inode, name(last)));
        self.client.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
    }
}
