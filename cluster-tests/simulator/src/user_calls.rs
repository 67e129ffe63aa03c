//! The system calls of a program that has a user of its own. Each call passes the production gate with the need that the
//! FUSE adapter gives it, and none is served from a kernel's cache.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::calls::context::on_behalf_of;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::filesystem::locks::Locked;
use cairn_client::filesystem::writeback::SyncScope;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::lifecycle::serving::Serving;
use cairn_client::open_files::OpenOptions;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode, RenameMode};
use tokio::time::sleep;

use crate::inode_locks::InodeLocks;
use crate::planted::Planted;

/// How long a program waits for a lock. A silent holder's session expires earlier.
const LOCK_TIMEOUT: Duration = Duration::from_secs(8);
/// More than any file of these programs holds.
const READ_BYTES: u32 = 1 << 16;
/// With `Planted::CloseOutOfOrder`, the delay before the client learns of a close.
const CLOSE_DELAY: Duration = Duration::from_secs(2);

pub(crate) type Answer<T> = Result<T, ClientError>;

/// A user of a mount.
pub(crate) struct User {
    pub(crate) uid: u32,
    pub(crate) serving: Arc<Serving>,
    pub(crate) locks: Arc<InodeLocks>,
    pub(crate) planted: Option<Planted>,
}

/// An open file, which is closed when this value is dropped.
pub(crate) struct Descriptor {
    serving: Arc<Serving>,
    inode: InodeId,
    handle: u64,
}

impl Descriptor {
    pub(crate) fn inode(&self) -> InodeId {
        self.inode
    }

    fn owner(&self) -> LockOwner {
        LockOwner { kind: LockKind::Flock, id: self.handle }
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        // A process that is killed closes nothing.
        if tokio::runtime::Handle::try_current().is_ok() {
            self.serving.release(self.handle);
        }
    }
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).expect("a valid name")
}

impl User {
    fn caller(&self) -> Caller {
        Caller { request: RequestId::random(), uid: self.uid, gid: 0, umask: 0, keeps_suid_sgid: true }
    }

    async fn enter(&self, need: Need) -> Answer<Arc<Filesystem>> {
        let need = if self.planted == Some(Planted::GateSkipped) { Need::Nothing } else { need };
        let access = Access { user: Some(self.uid), need };
        let fs = self.serving.ready().await?;
        fs.gate.admit(&access).await.map(|()| fs)
    }

    pub(crate) async fn lookup(&self, parent: InodeId, entry: &str) -> Answer<Option<InodeId>> {
        let _lock = self.locks.shared(parent).await;
        match self.enter(Need::Nothing).await?.lookups.lookup(self.caller(), parent, name(entry)).await {
            Ok(found) => Ok(Some(found.inode)),
            Err(ClientError::Fs(FsError::NotFound)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn open(&self, parent: InodeId, entry: &str, write: bool) -> Answer<Descriptor> {
        let inode = self.lookup(parent, entry).await?.ok_or(FsError::NotFound)?;
        self.open_inode(inode, OpenOptions { write, ..OpenOptions::default() }).await
    }

    pub(crate) async fn open_inode(&self, inode: InodeId, options: OpenOptions) -> Answer<Descriptor> {
        let handle = self.enter(Need::Nothing).await?.handles.open(self.caller(), inode, options).await?;
        Ok(Descriptor { serving: self.serving.clone(), inode, handle })
    }

    pub(crate) async fn create(&self, parent: InodeId, entry: &str) -> Answer<Descriptor> {
        let _lock = self.locks.exclusive([parent]).await;
        let options = OpenOptions { write: true, exclusive: true, ..OpenOptions::default() };
        let fs = self.enter(Need::Names(parent)).await?;
        let create = fs.handles.create(self.caller(), parent, name(entry), 0o666, options);
        let (made, handle) = on_behalf_of(self.uid, create).await?;
        Ok(Descriptor { serving: self.serving.clone(), inode: made.inode, handle })
    }

    pub(crate) async fn make_directory(&self, parent: InodeId, entry: &str) -> Answer<InodeId> {
        let _lock = self.locks.exclusive([parent]).await;
        let fs = self.enter(Need::Names(parent)).await?;
        let make = fs.names.make_node(self.caller(), parent, name(entry), NewNode::Directory, 0o777);
        Ok(on_behalf_of(self.uid, make).await?.inode)
    }

    pub(crate) async fn remove_directory(&self, parent: InodeId, entry: &str) -> Answer<()> {
        let _lock = self.locks.exclusive([parent]).await;
        let fs = self.enter(Need::Names(parent)).await?;
        on_behalf_of(self.uid, fs.names.remove_directory(self.caller(), parent, name(entry))).await
    }

    pub(crate) async fn rename(&self, parent: InodeId, from: &str, to: &str) -> Answer<()> {
        let _lock = self.locks.exclusive([parent]).await;
        let (from, to) = ((parent, name(from)), (parent, name(to)));
        let fs = self.enter(Need::Names(parent)).await?;
        on_behalf_of(self.uid, fs.names.rename(self.caller(), from, to, RenameMode::Replace)).await
    }

    pub(crate) async fn read(&self, file: &Descriptor) -> Answer<Vec<u8>> {
        let fs = self.enter(Need::Handle(file.handle)).await?;
        fs.reader.read(RequestId::random(), &*fs.handles.handle(file.handle)?, 0, READ_BYTES).await
    }

    /// Writes at the start of a file, or at its end if it was opened to append.
    pub(crate) async fn write(&self, file: &Descriptor, bytes: Vec<u8>) -> Answer<()> {
        self.write_at(file, 0, bytes).await
    }

    pub(crate) async fn write_at(&self, file: &Descriptor, offset: u64, bytes: Vec<u8>) -> Answer<()> {
        let _lock = self.locks.exclusive([file.inode]).await;
        let fs = self.enter(Need::Data(file.inode, Some(file.handle))).await?;
        fs.writer.write(self.caller(), &*fs.handles.handle(file.handle)?, offset, Bytes::from(bytes)).await.map(drop)
    }

    /// ftruncate(2) to zero.
    pub(crate) async fn empty(&self, file: &Descriptor) -> Answer<()> {
        let _lock = self.locks.exclusive([file.inode]).await;
        let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
        let fs = self.enter(Need::Emptying(file.inode, Some(file.handle))).await?;
        on_behalf_of(self.uid, fs.updates.set_attributes(self.caller(), file.inode, changes)).await.map(drop)
    }

    /// The request with which Linux truncates a file that it has opened with O_TRUNC.
    pub(crate) async fn truncate_at_open(&self, file: &Descriptor) -> Answer<()> {
        if self.planted == Some(Planted::TruncationAtOnce) {
            return self.empty(file).await;
        }
        let _lock = self.locks.exclusive([file.inode]).await;
        let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
        let fs = self.enter(Need::Emptying(file.inode, None)).await?;
        on_behalf_of(self.uid, fs.updates.set_by_name(self.caller(), file.inode, changes)).await.map(drop)
    }

    /// close(2) of the last descriptor.
    pub(crate) async fn close(&self, file: Descriptor) -> Answer<()> {
        if self.planted == Some(Planted::CloseOutOfOrder) {
            cairn_runtime::task::spawn(async move {
                sleep(CLOSE_DELAY).await;
                drop(file);
            });
            return Ok(());
        }
        let fs = self.enter(Need::Nothing).await?;
        let handle = fs.handles.handle(file.handle)?;
        fs.writeback.flush(RequestId::random(), &handle).await
    }

    pub(crate) async fn sync(&self, file: &Descriptor) -> Answer<()> {
        loop {
            let fs = self.enter(Need::Nothing).await?;
            let handle = fs.handles.handle(file.handle)?;
            if let Some(synced) = fs.unstored.sync_file(RequestId::random(), &handle, SyncScope::Everything).await {
                return synced;
            }
        }
    }

    /// Opens a directory, syncs it and closes it.
    pub(crate) async fn sync_directory(&self, directory: InodeId) -> Answer<()> {
        let handle = self.enter(Need::Nothing).await?.directories.open_directory(directory);
        let synced = loop {
            let attempt = match self.enter(Need::Nothing).await {
                Ok(fs) => fs.unstored.sync_all(self.caller(), (directory, handle)).await,
                Err(error) => Some(Err(error)),
            };
            if let Some(synced) = attempt {
                break synced;
            }
        };
        self.serving.release_directory(handle);
        synced
    }

    /// flock(2) with LOCK_EX. Returns false if the program has given up.
    pub(crate) async fn lock(&self, file: &Descriptor) -> Answer<bool> {
        let lock = LockRequest { inode: file.inode, owner: file.owner(), range: LockRange::WHOLE, write: true, pid: 1 };
        let fs = self.enter(Need::Lock { handle: file.handle, owner: file.handle }).await?;
        Ok(fs.lock_waiting(RequestId::random(), file.handle, lock, sleep(LOCK_TIMEOUT)).await? == Locked::Granted)
    }

    pub(crate) async fn unlock(&self, file: &Descriptor) -> Answer<()> {
        self.enter(Need::Nothing)
            .await?
            .locks
            .unlock(RequestId::random(), file.inode, file.owner(), LockRange::WHOLE)
            .await
    }
}
