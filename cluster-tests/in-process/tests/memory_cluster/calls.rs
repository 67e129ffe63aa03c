//! Calls on a mount as an application makes them. Those without a result panic if they fail.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::calls::detached_call::{keep, run_detached};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::directories::ListedEntry;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::open_files::OpenOptions;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode};
use cairn_runtime::boxed;

use super::mount::until;

/// Root calls.
pub fn caller() -> Caller {
    Caller { request: RequestId::random(), uid: 0, gid: 0, umask: 0, keeps_suid_sgid: true }
}

/// For reading.
pub fn read_only() -> OpenOptions {
    OpenOptions::default()
}

/// For reading and writing.
pub fn read_write() -> OpenOptions {
    OpenOptions { write: true, ..OpenOptions::default() }
}

/// For appending.
pub fn append() -> OpenOptions {
    OpenOptions { write: true, write_only: true, append: true, ..OpenOptions::default() }
}

/// A name.
pub fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).expect("a name")
}

/// Creates or opens a file in the root directory. Returns its inode and its handle.
pub async fn create(filesystem: &Arc<Filesystem>, text: &str) -> (InodeId, u64) {
    create_in(filesystem, InodeId::ROOT, text, 0o644).await
}

/// Creates or opens a file. Returns its inode and its handle.
#[boxed]
pub async fn create_in(filesystem: &Arc<Filesystem>, parent: InodeId, text: &str, mode: u32) -> (InodeId, u64) {
    let (made, handle) =
        filesystem.handles.create(caller(), parent, name(text), mode, read_write()).await.expect("create");
    (made.inode, handle)
}

/// Like [`create`], and writes `data` to the file.
#[boxed]
pub async fn create_written(filesystem: &Arc<Filesystem>, text: &str, data: &[u8]) -> (InodeId, u64) {
    let (inode, handle) = create(filesystem, text).await;
    write(filesystem, handle, 0, data).await;
    (inode, handle)
}

/// Like [`create_written`], and syncs the file.
#[boxed]
pub async fn create_synced(filesystem: &Arc<Filesystem>, text: &str, data: &[u8]) -> (InodeId, u64) {
    let (inode, handle) = create_written(filesystem, text, data).await;
    sync(filesystem, handle).await.expect("fsync");
    (inode, handle)
}

/// Creates, writes, syncs and closes a file.
#[boxed]
pub async fn store_file(filesystem: &Arc<Filesystem>, parent: InodeId, text: &str, mode: u32, data: &[u8]) -> InodeId {
    let (inode, handle) = create_in(filesystem, parent, text, mode).await;
    write(filesystem, handle, 0, data).await;
    sync(filesystem, handle).await.expect("fsync");
    filesystem.handles.release(handle);
    inode
}

/// Creates a directory.
#[boxed]
pub async fn make_directory(filesystem: &Filesystem, parent: InodeId, text: &str, mode: u32) -> InodeId {
    filesystem.names.make_node(caller(), parent, name(text), NewNode::Directory, mode).await.expect("mkdir").inode
}

/// Creates a directory in the root, and waits until the mount performs mutations locally.
#[boxed]
pub async fn own_directory(filesystem: &Filesystem, text: &str, mode: u32) -> InodeId {
    let directory = make_directory(filesystem, InodeId::ROOT, text, mode).await;
    until("inode numbers are reserved", || filesystem.delegations.performs_mutations_locally()).await;
    directory
}

/// Looks a name up. Returns `None` if it does not exist.
#[boxed]
pub async fn look_up(filesystem: &Filesystem, parent: InodeId, text: &str) -> Option<InodeId> {
    match filesystem.lookups.lookup(caller(), parent, name(text)).await {
        Ok(found) => Some(found.inode),
        Err(ClientError::Fs(FsError::NotFound)) => None,
        Err(error) => panic!("{error}"),
    }
}

/// Lists a directory without `.` and `..`. `plus` asks for the attributes too, as READDIRPLUS does.
#[boxed]
pub async fn list_all(filesystem: &Filesystem, directory: InodeId, plus: bool) -> Vec<(InodeId, String)> {
    let (handle, mut entries) = (filesystem.directories.open_directory(directory), Vec::new());
    let (mut offset, mut before) = (0, u64::MAX);
    while offset != before {
        before = offset;
        let take = |entry: &ListedEntry<'_>| {
            entries.push((entry.inode, String::from_utf8_lossy(entry.name).into_owned()));
            offset = entry.cookie;
            true
        };
        filesystem.directories.list(caller(), handle, before, plus, take).await.expect("list");
    }
    filesystem.directories.release_directory(handle);
    entries.split_off(2)
}

/// Changes the mode of an inode.
#[boxed]
pub async fn chmod(filesystem: &Filesystem, inode: InodeId, mode: u32) {
    let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
    filesystem.updates.set_attributes(caller(), inode, changes).await.expect("chmod");
}

/// Changes the size of a file.
#[boxed]
pub async fn truncate(filesystem: &Filesystem, inode: InodeId, size: u64) {
    let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
    filesystem.updates.set_attributes(caller(), inode, changes).await.expect("truncate");
}

/// Writes through a handle, and returns the number of bytes written.
#[boxed]
pub async fn try_write(filesystem: &Filesystem, handle: u64, offset: u64, data: &[u8]) -> Result<u32, ClientError> {
    let handle = filesystem.handles.handle(handle).expect("the file is open");
    filesystem.writer.write(caller(), &handle, offset, Bytes::copy_from_slice(data)).await
}

/// Writes through a handle.
pub async fn write(filesystem: &Filesystem, handle: u64, offset: u64, data: &[u8]) {
    try_write(filesystem, handle, offset, data).await.expect("write");
}

/// All bytes of a small file.
#[boxed]
pub async fn read(filesystem: &Arc<Filesystem>, handle: u64) -> Vec<u8> {
    filesystem.reader.read(RequestId::random(), &filesystem.handles.handle(handle).unwrap(), 0, 1 << 20).await.unwrap()
}

/// All bytes of a file of any size.
pub async fn read_whole(filesystem: &Arc<Filesystem>, handle: u64) -> Vec<u8> {
    let (handle, mut bytes) = (filesystem.handles.handle(handle).unwrap(), Vec::new());
    loop {
        let part = filesystem.reader.read(RequestId::random(), &handle, bytes.len() as u64, 1 << 20).await.unwrap();
        bytes.extend(&part);
        if part.len() < 1 << 20 {
            return bytes;
        }
    }
}

/// fsync of a program that waits no longer than this. It is not done by then.
#[boxed]
pub async fn sync_too_slow(filesystem: &Arc<Filesystem>, handle: u64, bound: Duration) {
    let syncing = filesystem.clone();
    let result = run_detached(bound, "fsync", async move { sync(&syncing, handle).await }, keep).await;
    assert!(matches!(result, Err(ClientError::TimedOut { .. })), "{result:?}");
}

/// fsync.
#[boxed]
pub async fn sync(filesystem: &Arc<Filesystem>, handle: u64) -> Result<(), ClientError> {
    filesystem.writeback.sync(RequestId::random(), &filesystem.handles.handle(handle).unwrap()).await
}
