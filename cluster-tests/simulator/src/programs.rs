//! The system calls of a simulated program. They pass through the mount's simulated kernel cache, if it has one, to the
//! production `Filesystem`.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::calls::detached_call::{keep, run_detached};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::directories::ListedEntry;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::open_files::OpenOptions;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, NewNode, RenameMode};
use cairn_proto::protocol::publication::{Condition, Content, Publication};
use futures::{FutureExt, TryFutureExt};

use crate::inode_locks::InodeLocks;
use crate::request_gate::{Pass, RequestGate};
use crate::sim_kernel::{Asked, SimKernel};
use crate::workload::CALL_TIMEOUT;

/// A mount, which outlasts handovers.
#[derive(Clone)]
pub(crate) struct Mount {
    pub(crate) gate: Arc<RequestGate>,
    pub(crate) kernel: Option<Arc<SimKernel>>,
    pub(crate) locks: Arc<InodeLocks>,
}

impl Mount {
    /// Waits until the mount serves calls. No handover happens until the result is dropped.
    pub(crate) async fn enter(&self) -> Mounted {
        let (filesystem, pass) = self.gate.enter().await;
        Mounted { filesystem, kernel: self.kernel.clone(), locks: self.locks.clone(), pass: Arc::new(pass) }
    }
}

/// A mount as its programs see it.
pub(crate) struct Mounted {
    pub(crate) filesystem: Arc<Filesystem>,
    kernel: Option<Arc<SimKernel>>,
    locks: Arc<InodeLocks>,
    pass: Arc<Pass>,
}

type Answer<T> = Result<T, ClientError>;

pub(crate) fn caller(request: RequestId) -> Caller {
    Caller { request, uid: 0, gid: 0, umask: 0, keeps_suid_sgid: true }
}

impl Mounted {
    /// Runs a call that continues even if its program gives up, as the FUSE adapter does.
    async fn call<T, F>(&self, what: &'static str, call: impl FnOnce(Arc<Filesystem>) -> F) -> Answer<T>
    where
        T: Send + 'static,
        F: Future<Output = Answer<T>> + Send + 'static,
    {
        run_detached(CALL_TIMEOUT, what, self.counted(call(self.filesystem.clone())), keep).await
    }

    /// Makes a handover wait for a call, even if its program has given up.
    fn counted<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        let pass = self.pass.clone();
        call.inspect(move |_| drop(pass))
    }

    fn ask(&self) -> Option<(&SimKernel, Asked)> {
        self.kernel.as_deref().map(|kernel| (kernel, kernel.ask()))
    }

    fn believed(&self, parent: InodeId, name: &Name) -> Option<Option<InodeId>> {
        self.kernel.as_ref()?.name(parent, name)
    }

    /// Fails without calling the client if the kernel has cached that the name exists.
    fn refuse_present(&self, parent: InodeId, name: &Name) -> Answer<()> {
        match self.believed(parent, name) {
            Some(Some(_)) => Err(FsError::Exists.into()),
            _ => Ok(()),
        }
    }

    /// Fails without calling the client if the kernel has cached that the name does not exist.
    fn refuse_absent(&self, parent: InodeId, name: &Name) -> Answer<()> {
        match self.believed(parent, name) {
            Some(None) => Err(FsError::NotFound.into()),
            _ => Ok(()),
        }
    }

    fn changed(&self, parent: InodeId, name: &Name) {
        if let Some(kernel) = &self.kernel {
            kernel.changed(parent, name);
        }
    }

    fn changed_file(&self, inode: InodeId) {
        if let Some(kernel) = &self.kernel {
            kernel.changed_file(inode);
        }
    }

    /// As in the FUSE adapter, attributes get a TTL only if they still match the client's cache.
    fn attribute_ttl(&self, shown: &Attributes) -> Duration {
        let ttl = self.filesystem.cache.attribute_ttl(shown.inode);
        let current = !ttl.is_zero() && self.filesystem.cache.try_attributes(shown.inode).as_ref() == Some(shown);
        if current { ttl } else { Duration::ZERO }
    }

    fn tell_name(&self, asked: Option<(&SimKernel, Asked)>, parent: InodeId, name: Name, value: Option<InodeId>) {
        if let Some((kernel, asked)) = asked {
            let ttl = self.filesystem.cache.name_ttl(parent, &name, value);
            kernel.tell_name(asked, parent, name, value, ttl);
        }
    }

    fn tell_attributes(&self, asked: Option<(&SimKernel, Asked)>, shown: &Attributes) {
        if let Some((kernel, asked)) = asked {
            kernel.tell_attributes(asked, *shown, self.attribute_ttl(shown));
        }
    }

    pub(crate) async fn lookup(&self, request: RequestId, parent: InodeId, name: Name) -> Answer<InodeId> {
        // Bypass the cache during a local change to the directory. A real kernel would show the old name until the
        // change returns, although other clients may already see the result (`docs/guarantees.md`).
        if !self.locks.is_changing(parent)
            && let Some(found) = self.believed(parent, &name)
        {
            return found.ok_or(ClientError::Fs(FsError::NotFound));
        }
        let _lock = self.locks.shared(parent).await;
        let asked = self.ask();
        match self.filesystem.lookups.lookup(caller(request), parent, name.clone()).await {
            Ok(shown) => {
                self.tell_attributes(asked, &shown);
                self.tell_name(asked, parent, name, Some(shown.inode));
                Ok(shown.inode)
            }
            Err(error) => {
                if matches!(error, ClientError::Fs(FsError::NotFound)) {
                    self.tell_name(asked, parent, name, None);
                }
                Err(error)
            }
        }
    }

    pub(crate) async fn stat(&self, request: RequestId, inode: InodeId) -> Answer<Attributes> {
        if let Some(believed) = self.kernel.as_ref().and_then(|kernel| kernel.attributes_of(inode)) {
            return Ok(believed);
        }
        let asked = self.ask();
        let shown = self.filesystem.reader.attributes(request, inode).await?;
        self.tell_attributes(asked, &shown);
        Ok(shown)
    }

    pub(crate) async fn create(
        &self,
        request: RequestId,
        parent: InodeId,
        name: Name,
        exclusive: bool,
    ) -> Answer<(InodeId, u64)> {
        let _lock = self.locks.exclusive([parent]).await;
        if exclusive {
            self.refuse_present(parent, &name)?;
        }
        let options = OpenOptions { write: true, exclusive, ..OpenOptions::default() };
        let (fs, closing, wanted) = (self.filesystem.clone(), self.filesystem.clone(), name.clone());
        let create = async move { fs.handles.create(caller(request), parent, wanted, 0o644, options).await };
        let close = |(_, handle)| async move { closing.handles.release(handle) };
        let made = run_detached(CALL_TIMEOUT, "create", self.counted(create), close).await;
        self.changed(parent, &name);
        made.map(|(attributes, handle)| (attributes.inode, handle))
    }

    pub(crate) async fn make_directory(&self, request: RequestId, parent: InodeId, name: Name) -> Answer<InodeId> {
        let _lock = self.locks.exclusive([parent]).await;
        self.refuse_present(parent, &name)?;
        let asked = self.ask();
        let wanted = name.clone();
        let make = async move |fs: Arc<Filesystem>| {
            fs.names.make_node(caller(request), parent, wanted, NewNode::Directory, 0o755).await
        };
        let made = self.call("mkdir", make).await;
        self.changed(parent, &name);
        let inode = made?.inode;
        self.tell_name(asked, parent, name, Some(inode));
        Ok(inode)
    }

    pub(crate) async fn unlink(&self, request: RequestId, parent: InodeId, name: Name) -> Answer<()> {
        let _lock = self.locks.exclusive([parent]).await;
        self.refuse_absent(parent, &name)?;
        let gone = name.clone();
        let done = self.call("unlink", async move |fs| fs.names.unlink(caller(request), parent, gone).await).await;
        self.changed(parent, &name);
        done
    }

    pub(crate) async fn remove_directory(&self, request: RequestId, parent: InodeId, name: Name) -> Answer<()> {
        let _lock = self.locks.exclusive([parent]).await;
        self.refuse_absent(parent, &name)?;
        let gone = name.clone();
        let done =
            self.call("rmdir", async move |fs| fs.names.remove_directory(caller(request), parent, gone).await).await;
        self.changed(parent, &name);
        done
    }

    pub(crate) async fn rename(&self, request: RequestId, from: (InodeId, Name), to: (InodeId, Name)) -> Answer<()> {
        let _lock = self.locks.exclusive([from.0, to.0]).await;
        self.refuse_absent(from.0, &from.1)?;
        let (old, new) = (from.clone(), to.clone());
        let rename =
            async move |fs: Arc<Filesystem>| fs.names.rename(caller(request), old, new, RenameMode::Replace).await;
        let done = self.call("rename", rename).await;
        if let Some(kernel) = self.kernel.as_ref().filter(|_| done.is_ok()) {
            let place = to.clone();
            kernel.renamed(from, to, |inode| !self.filesystem.cache.name_ttl(place.0, &place.1, inode).is_zero());
        }
        done
    }

    pub(crate) async fn link(&self, request: RequestId, inode: InodeId, parent: InodeId, name: Name) -> Answer<()> {
        let _lock = self.locks.exclusive([parent, inode]).await;
        self.refuse_present(parent, &name)?;
        let asked = self.ask();
        let new = name.clone();
        let done = self.call("link", async move |fs| fs.names.link(caller(request), inode, parent, new).await).await;
        self.changed(parent, &name);
        self.changed_file(inode);
        done?;
        self.tell_name(asked, parent, name, Some(inode));
        Ok(())
    }

    /// Creates a file without a name, and opens it for writing.
    pub(crate) async fn create_unnamed(&self, request: RequestId, parent: InodeId) -> Answer<(InodeId, u64)> {
        let (fs, closing) = (self.filesystem.clone(), self.filesystem.clone());
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        let create = async move { fs.handles.create_unnamed(caller(request), parent, 0o644, options).await };
        let close = |(_, handle)| async move { closing.handles.release(handle) };
        let made = run_detached(CALL_TIMEOUT, "create", self.counted(create), close).await;
        made.map(|(attributes, handle)| (attributes.inode, handle))
    }

    /// Publishes an unnamed file, as an S3 gateway does.
    pub(crate) async fn publish(&self, request: RequestId, inode: InodeId, parent: InodeId, name: Name) -> Answer<()> {
        let _lock = self.locks.exclusive([parent, inode]).await;
        let (content, condition, xattrs, label) = (Content::Unnamed(inode), Condition::Any, Vec::new(), "label".into());
        let new =
            Publication { parent, name, content, condition, mode: 0o644, umask: 0, uid: 0, gid: 0, xattrs, label };
        self.call("publish", async move |fs| fs.objects.publish(caller(request), new).await).await.map(drop)
    }

    /// Returns whether programs use this mount through a kernel. Only the others may publish files.
    pub(crate) fn has_kernel(&self) -> bool {
        self.kernel.is_some()
    }

    /// fsync(2) of a directory.
    pub(crate) async fn sync_directory(&self, request: RequestId) -> Answer<()> {
        self.call("fsyncdir", async move |fs| fs.writeback.sync_directory(caller(request)).await).await
    }

    pub(crate) async fn set_attributes(
        &self,
        request: RequestId,
        inode: InodeId,
        changes: AttributeChanges,
    ) -> Answer<()> {
        let _lock = self.locks.exclusive([inode]).await;
        let done = self
            .call("setattr", async move |fs| fs.updates.set_attributes(caller(request), inode, changes).await)
            .await;
        self.changed_file(inode);
        done.map(|_| ())
    }

    /// Sets or removes a directory's default ACL. The ACL permits everything, so it changes the mode of no new inode.
    pub(crate) async fn set_default_acl(&self, request: RequestId, directory: InodeId, is_set: bool) -> Answer<()> {
        let _lock = self.locks.exclusive([directory]).await;
        let tags = [AclTag::UserObj, AclTag::GroupObj, AclTag::Group(100), AclTag::Mask, AclTag::Other];
        let acl = PosixAcl::new(tags.map(|tag| AclEntry { tag, permissions: 7 }).to_vec()).expect("a valid ACL");
        let acl = is_set.then(|| acl.to_xattr());
        let set = async move |fs: Arc<Filesystem>| {
            fs.updates.set_acl(caller(request), directory, AclKind::Default, acl, false).await
        };
        let done = self.call("setxattr", set).await;
        self.changed_file(directory);
        done
    }

    /// Returns an atomic listing of names and inodes, without `.` and `..`. A listing of several pages is atomic only
    /// if the directory does not change meanwhile. If it does, the result is a timeout, which proves nothing.
    pub(crate) async fn list(&self, request: RequestId, directory: InodeId) -> Answer<Vec<(String, InodeId)>> {
        let _lock = self.locks.shared(directory).await;
        if let (entries, true) = self.list_pages(request, directory).await? {
            return Ok(entries);
        }
        let version = || self.filesystem.reader.attributes(request, directory).map_ok(|found| found.data_version);
        let before = version().await?;
        let (entries, _) = self.list_pages(request, directory).await?;
        if version().await? != before {
            return Err(ClientError::TimedOut { what: "readdir", waited: Duration::ZERO, tried: String::new() });
        }
        Ok(entries)
    }

    /// Reads a listing to its end. Also returns whether its first page was known to be all of it.
    async fn list_pages(&self, request: RequestId, directory: InodeId) -> Answer<(Vec<(String, InodeId)>, bool)> {
        let fs = &self.filesystem;
        let handle = fs.directories.open_directory(directory);
        let (mut entries, mut offset, mut calls) = (Vec::new(), 0, 0);
        let listed = loop {
            let after = offset;
            let take = |entry: &ListedEntry| {
                entries.push((String::from_utf8_lossy(entry.name).into_owned(), entry.inode));
                offset = entry.cookie;
                true
            };
            let (listed, has_waited) = {
                let mut call = std::pin::pin!(fs.directories.list(caller(request), handle, after, false, take));
                match futures::poll!(&mut call) {
                    Poll::Ready(listed) => (listed, false),
                    Poll::Pending => (call.await, true),
                }
            };
            calls += 1;
            if listed.is_err() || offset == after {
                break listed.map(|()| calls == 2 && !has_waited);
            }
        };
        fs.directories.release_directory(handle);
        entries.retain(|(name, _)| name != "." && name != "..");
        Ok((entries, listed?))
    }

    pub(crate) async fn open(&self, request: RequestId, inode: InodeId, options: OpenOptions) -> Answer<u64> {
        let (fs, closing) = (self.filesystem.clone(), self.filesystem.clone());
        let open = async move { fs.handles.open(caller(request), inode, options).await };
        run_detached(CALL_TIMEOUT, "open", self.counted(open), |handle| async move { closing.handles.release(handle) })
            .await
    }

    pub(crate) async fn write(&self, request: RequestId, number: u64, offset: u64, bytes: Vec<u8>) -> Answer<()> {
        let handle = self.filesystem.handles.handle(number)?;
        let _lock = self.locks.exclusive([handle.file().inode]).await;
        let inode = handle.file().inode;
        let write = async move |fs: Arc<Filesystem>| {
            fs.writer.write(caller(request), &handle, offset, Bytes::from(bytes)).await
        };
        let written = self.call("write", write).await;
        self.changed_file(inode);
        written.map(|_| ())
    }

    /// close(2), or with `sync` fsync(2).
    pub(crate) async fn flush(&self, request: RequestId, number: u64, sync: bool) -> Answer<()> {
        let handle = self.filesystem.handles.handle(number)?;
        let flush = async move |fs: Arc<Filesystem>| {
            if sync { fs.writeback.sync(request, &handle).await } else { fs.writeback.flush(request, &handle).await }
        };
        self.call("flush", flush).await
    }

    pub(crate) async fn read(&self, request: RequestId, inode: InodeId, offset: u64, length: u32) -> Answer<Vec<u8>> {
        let fs = &self.filesystem;
        let number = self.open(request, inode, OpenOptions::default()).await?;
        let bytes = match fs.handles.handle(number) {
            Ok(handle) => fs.reader.read(request, &handle, offset, length).await,
            Err(error) => Err(error),
        };
        self.release(number);
        bytes
    }

    pub(crate) fn release(&self, handle: u64) {
        self.pass.release(handle);
    }
}
