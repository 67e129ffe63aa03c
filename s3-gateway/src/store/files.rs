//! Calls the client library on behalf of one access key. These calls check no permissions. Each call has a timeout, and
//! runs to completion even if its future is dropped.

use std::sync::Arc;

use bytes::Bytes;
use cairn_client::calls::Calls;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::open_files::OpenOptions;
use cairn_client::serving::Serving;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, XattrMode};
use cairn_proto::protocol::publication::{Condition, Content, Publication, ScannedEntry};

use crate::accounts::AccessKey;
use crate::failure::if_present;

type Result<T> = std::result::Result<T, ClientError>;

/// The permission bits that new files and directories lack, unless a default ACL applies.
const UMASK: u32 = 0o022;
const FILE_MODE: u32 = 0o666;
const DIRECTORY_MODE: u32 = 0o777;

/// The file system, as one user sees it.
#[derive(Clone)]
pub(crate) struct Files {
    calls: Calls,
    pub(crate) user: Arc<AccessKey>,
}

impl Files {
    pub(crate) fn new(serving: Arc<Serving>, user: Arc<AccessKey>) -> Self {
        Self { calls: Calls::new(serving, (user.uid, user.gid)), user }
    }

    /// Returns the file system as root sees it, for work that belongs to no access key.
    pub(crate) fn of_gateway(serving: Arc<Serving>) -> Self {
        let (secret, groups) = (String::new(), Vec::new());
        let root = AccessKey { secret, uid: 0, gid: 0, groups, folder: InodeId::ROOT, read_only: false };
        Self::new(serving, Arc::new(root))
    }

    fn core(&self) -> Arc<Filesystem> {
        self.calls.serving.core()
    }

    /// Returns the attributes of an inode that has not been deleted.
    pub(crate) async fn attributes(&self, inode: InodeId) -> Result<Option<Attributes>> {
        if let Some(known) = self.core().try_attributes(inode) {
            return Ok(Some(known));
        }
        let call =
            move |core: Arc<Filesystem>, caller: Caller| async move { core.attributes(caller.request, inode).await };
        if_present(self.calls.run("stat", call).await)
    }

    pub(crate) async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Option<Attributes>> {
        if let Some(known) = self.core().try_lookup(parent, name) {
            return if_present(known);
        }
        let name = name.clone();
        if_present(
            self.calls.run("lookup", move |core, caller| async move { core.lookup(caller, parent, name).await }).await,
        )
    }

    pub(crate) async fn parent(&self, directory: InodeId) -> Result<InodeId> {
        self.calls.run("lookup", move |core, caller| async move { core.parent(caller.request, directory).await }).await
    }

    /// Returns the attributes of an inode that has not been deleted, and the label that belongs to them.
    pub(crate) async fn label(&self, inode: InodeId) -> Result<Option<(Attributes, Bytes)>> {
        if_present(self.calls.run("getxattr", move |core, caller| async move { core.label(caller, inode).await }).await)
    }

    /// Fetches the label of a file, these attributes and its first extent together, unless the label is cached.
    pub(crate) async fn prefetch(&self, file: &Attributes, xattrs: &[&'static str]) -> Result<()> {
        if !self.core().lacks_label(file) {
            return Ok(());
        }
        let (inode, xattrs) = (file.inode, xattrs.iter().map(|name| Bytes::from(*name)).collect());
        let call = move |core: Arc<Filesystem>, caller| async move {
            core.prefetch_object(caller, inode, xattrs).await;
            Ok(())
        };
        self.calls.run("getxattr", call).await
    }

    pub(crate) async fn xattr(&self, of: &Attributes, name: &str) -> Result<Option<Bytes>> {
        if !of.xattrs.may_have(name.as_bytes()) {
            return Ok(None);
        }
        let inode = of.inode;
        let value = match self.core().try_xattr(inode, name.as_bytes()) {
            Some(known) => known,
            None => {
                let name = Bytes::copy_from_slice(name.as_bytes());
                self.calls
                    .run("getxattr", move |core, caller| async move { core.xattr(caller, inode, name).await })
                    .await
            }
        };
        match value {
            Err(ClientError::Fs(FsError::NoAttribute)) => Ok(None),
            value => value.map(Some),
        }
    }

    /// Sets an extended attribute, or removes it if the value is empty.
    pub(crate) async fn set_xattr(&self, inode: InodeId, name: &str, value: Bytes) -> Result<()> {
        let name = Bytes::copy_from_slice(name.as_bytes());
        let call = move |core: Arc<Filesystem>, caller| async move {
            if value.is_empty() {
                core.remove_xattr(caller, inode, name).await
            } else {
                core.set_xattr(caller, inode, name, value, XattrMode::Any).await
            }
        };
        match self.calls.run("setxattr", call).await {
            Err(ClientError::Fs(FsError::NoAttribute)) => Ok(()),
            result => result,
        }
    }

    /// Returns up to `limit` entries from the name `from` on, and whether they are the last ones.
    pub(crate) async fn scan(
        &self,
        directory: InodeId,
        from: Bytes,
        limit: usize,
    ) -> Result<(Vec<ScannedEntry>, bool)> {
        let call =
            move |core: Arc<Filesystem>, caller| async move { core.scan(caller, directory, from, limit as u32).await };
        self.calls.run("list", call).await
    }

    /// Returns whether a directory exists and has no entries.
    pub(crate) async fn is_empty(&self, directory: InodeId) -> Result<bool> {
        Ok(if_present(self.scan(directory, Bytes::new(), 1).await)?.is_some_and(|(entries, _)| entries.is_empty()))
    }

    /// Describes a new entry of this user, without attributes or a label.
    pub(crate) fn publication(
        &self,
        parent: InodeId,
        name: &Name,
        content: Content,
        condition: Condition,
    ) -> Publication {
        let mode = if content == Content::Directory { DIRECTORY_MODE } else { FILE_MODE };
        let (name, uid, gid) = (name.clone(), self.user.uid, self.user.gid);
        Publication {
            parent,
            name,
            content,
            condition,
            mode,
            umask: UMASK,
            uid,
            gid,
            xattrs: Vec::new(),
            label: Bytes::new(),
        }
    }

    pub(crate) async fn publish(&self, publication: Publication) -> Result<Attributes> {
        self.calls.run("publish", |core, caller| async move { core.publish(caller, publication).await }).await
    }

    /// Removes a file or an empty directory.
    pub(crate) async fn remove_if(&self, parent: InodeId, name: &Name, condition: Condition) -> Result<()> {
        let name = name.clone();
        let call =
            move |core: Arc<Filesystem>, caller| async move { core.remove_if(caller, parent, name, condition).await };
        self.calls.run("remove", call).await
    }

    /// Removes an entry that is not a directory.
    pub(crate) async fn unlink(&self, parent: InodeId, name: &Name) -> Result<()> {
        let name = name.clone();
        self.calls.run("unlink", move |core, caller| async move { core.unlink(caller, parent, name).await }).await
    }

    pub(crate) async fn remove_directory(&self, parent: InodeId, name: &Name) -> Result<()> {
        let name = name.clone();
        self.calls
            .run("rmdir", move |core, caller| async move { core.remove_directory(caller, parent, name).await })
            .await
    }

    /// Removes the entry if it still refers to this inode, with this data.
    pub(crate) async fn remove(&self, parent: InodeId, name: &Name, found: &Attributes) -> Result<()> {
        self.remove_if(parent, name, unchanged(found)).await
    }

    pub(crate) async fn open(&self, inode: InodeId) -> Result<OpenFile> {
        let calls = self.calls.clone();
        let call = move |core: Arc<Filesystem>, caller| async move {
            Ok(OpenFile { handle: core.open(caller, inode, OpenOptions::default()).await?, calls, inode })
        };
        self.calls.run("open", call).await
    }

    /// Creates a file without a name, which inherits its group, its ACL and its replica count from the directory.
    pub(crate) async fn create_unnamed(&self, directory: InodeId) -> Result<OpenFile> {
        let calls = self.calls.clone();
        let call = move |core: Arc<Filesystem>, caller| async move {
            let (caller, options) =
                (Caller { umask: UMASK, ..caller }, OpenOptions { write: true, ..OpenOptions::default() });
            let (attributes, handle) = core.create_unnamed(caller, directory, FILE_MODE, options).await?;
            Ok(OpenFile { calls, handle, inode: attributes.inode })
        };
        self.calls.run("create", call).await
    }
}

/// Returns the condition that an entry still refers to this inode, with this data.
pub(crate) fn unchanged(found: &Attributes) -> Condition {
    Condition::Unchanged { inode: found.inode, data_version: found.data_version }
}

/// An open file, which stays readable after it has been replaced or removed. Dropping this value closes the file.
pub(crate) struct OpenFile {
    calls: Calls,
    handle: u64,
    pub(crate) inode: InodeId,
}

impl OpenFile {
    /// Reads `length` bytes, or fewer at the end of the file.
    pub(crate) async fn read(&self, offset: u64, length: u32) -> Result<Vec<u8>> {
        let handle = self.handle;
        let call = move |core: Arc<Filesystem>, caller: Caller| async move {
            core.read(caller.request, &*core.handle(handle)?, offset, length).await
        };
        self.calls.run("read", call).await
    }

    /// Writes consecutive pieces of data.
    pub(crate) async fn write(&self, mut offset: u64, mut pieces: &[Bytes]) -> Result<()> {
        let (core, handle) = (self.calls.serving.core(), self.handle);
        let caller = Caller { request: RequestId::random(), uid: 0, gid: 0, umask: 0, keeps_suid_sgid: true };
        while let [first, rest @ ..] = pieces
            && let Some(written) = core.try_write(caller, handle, offset, first)
        {
            (offset, pieces) = (offset + u64::from(written?), rest);
        }
        // A write that cannot be buffered becomes a block of its own, so the remaining pieces are written together.
        let data = match pieces {
            [] => return Ok(()),
            [only] => only.clone(),
            _ => pieces.concat().into(),
        };
        let call = move |core: Arc<Filesystem>, caller| async move {
            core.write(caller, &*core.handle(handle)?, offset, data).await
        };
        self.calls.run("write", call).await.map(drop)
    }

    /// Makes this file share a range of the source's blocks. Returns `false` if the source ends before the range does.
    pub(crate) async fn share(&self, mut offset: u64, source: &Self, mut range: std::ops::Range<u64>) -> Result<bool> {
        let (to, from) = (self.handle, source.handle);
        while !range.is_empty() {
            let (start, length) = (range.start, range.end - range.start);
            let call = move |core: Arc<Filesystem>, caller| async move {
                core.copy_range(caller, (&*core.handle(from)?, start), (&*core.handle(to)?, offset), length).await
            };
            let done = self.calls.run("copy", call).await?;
            if done == 0 {
                return Ok(false);
            }
            offset += done;
            range.start += done;
        }
        Ok(true)
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.calls.serving.release(self.handle);
    }
}
