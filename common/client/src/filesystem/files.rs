//! Implements open, create, flush, fsync and release for files.

use std::sync::Arc;

use crate::cluster::ClientError;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AttributeChanges, Attributes, Mutation, MutationResult, NewNode, NodeKind, OpenMode, Query,
};

use super::synced_writes::SyncScope;
use super::{Caller, Filesystem};
use crate::backend::unexpected;
use crate::extent_page::AllExtents;
use crate::lease::{Grant, InFlightRequest};
use crate::open_files::{FileHandle, FileState, KernelPages, OpenOptions, OpenReference};

impl Filesystem {
    /// Opens a file and returns the handle's number.
    pub async fn open(
        self: &Arc<Self>,
        caller: Caller,
        inode: InodeId,
        options: OpenOptions,
    ) -> Result<u64, ClientError> {
        let reference = self.files.reference(inode, options.mode());
        let known = self.keep_open(caller.request, &reference).await?;
        Ok(self.add_handle(reference, options, known)?.0)
    }

    /// Ensures, through a lease or a registration, that a file is not deleted while the reference exists. Returns the
    /// file's attributes if they were read for that purpose.
    pub(super) async fn keep_open(
        self: &Arc<Self>,
        request: RequestId,
        reference: &OpenReference,
    ) -> Result<Option<Attributes>, ClientError> {
        if let Some(known) = self.opens_from_memory(reference) {
            return Ok(known.attributes);
        }
        if reference.mode() == OpenMode::Read {
            // The attributes usually come with a lease, which the reference then pins.
            self.attributes(request, reference.file().inode).await?;
            if let Some(known) = self.opens_from_memory(reference) {
                return Ok(known.attributes);
            }
        }
        self.register(request, reference).await?;
        Ok(None)
    }

    /// Opens a file from memory, and returns the handle with its number. Returns `None` if the open needs the cluster.
    pub fn try_open(&self, inode: InodeId, options: OpenOptions) -> Option<(u64, Arc<FileHandle>)> {
        let reference = self.files.reference(inode, options.mode());
        let known = self.opens_from_memory(&reference)?;
        self.add_handle(reference, options, known.attributes).ok()
    }

    /// Creates a file and opens it. Fails with `Stale` if another client created the name concurrently and the caller
    /// cannot open that file without a permission check. The kernel then looks the name up again.
    pub async fn create(
        self: &Arc<Self>,
        caller: Caller,
        parent: InodeId,
        name: Name,
        mode: u32,
        options: OpenOptions,
    ) -> Result<(Attributes, u64), ClientError> {
        let Caller { request, uid, gid, umask, .. } = caller;
        let mutation = Mutation::Create {
            parent,
            name,
            node: NewNode::File,
            mode: mode & 0o7777,
            umask,
            uid,
            gid,
            exclusive: options.exclusive,
            open: Some(options.mode()),
            exclusive_lease: options.write,
        };
        loop {
            let (attributes, is_new, reference) =
                self.make_and_open(request, parent, mutation.clone(), options.mode()).await?;
            let shown = reference.file().observe(attributes);
            if is_new {
                self.has_made_name(request, parent).await;
                return Ok((shown, self.add_handle(reference, options, None)?.0));
            }
            if attributes.kind != NodeKind::File || uid != 0 {
                return Err(FsError::Stale.into());
            }
            match self.open_found(caller, reference, shown, options).await {
                // The existing file has been removed since, so the create can be retried.
                Err(ClientError::Fs(FsError::Stale)) => {}
                result => return result,
            }
        }
    }

    /// Opens the existing file that a create has found.
    async fn open_found(
        self: &Arc<Self>,
        caller: Caller,
        reference: OpenReference,
        mut shown: Attributes,
        options: OpenOptions,
    ) -> Result<(Attributes, u64), ClientError> {
        self.register(caller.request, &reference).await?;
        if options.truncate {
            // Linux assumes that the file is new, and does not truncate it.
            let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
            shown = self.set_attributes(caller, shown.inode, changes).await?;
        }
        Ok((shown, self.add_handle(reference, options, None)?.0))
    }

    /// Creates and opens an unnamed file (O_TMPFILE). link(2) can give it a name later, unless O_EXCL was set.
    pub async fn create_unnamed(
        self: &Arc<Self>,
        caller: Caller,
        parent: InodeId,
        mode: u32,
        options: OpenOptions,
    ) -> Result<(Attributes, u64), ClientError> {
        let Caller { request, uid, gid, umask, .. } = caller;
        let mutation = Mutation::CreateUnnamed {
            parent,
            mode: mode & 0o7777,
            umask,
            uid,
            gid,
            open: options.mode(),
            exclusive_lease: options.write,
            may_be_named: !options.exclusive,
        };
        let (attributes, _, reference) = self.make_and_open(request, parent, mutation, options.mode()).await?;
        let shown = reference.file().observe(attributes);
        Ok((shown, self.add_handle(reference, options, None)?.0))
    }

    /// Submits a mutation that creates and opens a file. Also returns whether the file is new.
    async fn make_and_open(
        self: &Arc<Self>,
        request: RequestId,
        parent: InodeId,
        mutation: Mutation,
        mode: OpenMode,
    ) -> Result<(Attributes, bool, OpenReference), ClientError> {
        let in_flight = self.leases.lock().begin_exclusive_request();
        let (attributes, created, exclusive) = match self.submit(request, mutation).await {
            Ok(MutationResult::Node { attributes, created, exclusive }) => (attributes, created, exclusive),
            other => {
                self.leases.lock().exclusive_answered(in_flight, None);
                return Err(other.err().unwrap_or_else(|| unexpected("a create request")));
            }
        };
        let reference = self.files.reference(attributes.inode, mode);
        if created {
            let extents = Some(Vec::new());
            self.registered(reference.file(), mode, in_flight, Opened { attributes, exclusive, extents });
            let mut inner = reference.file().lock();
            inner.no_capability = true;
            inner.made_in = Some(parent);
            inner.exclusive_lease.made();
        } else {
            self.leases.lock().exclusive_answered(in_flight, None);
        }
        Ok((attributes, created, reference))
    }

    /// Registers the file as open with the cluster, unless it is already registered.
    async fn register(self: &Arc<Self>, request: RequestId, reference: &OpenReference) -> Result<(), ClientError> {
        let _registering = reference.file().registering.lock().await;
        let mode = reference.mode();
        if reference.file().lock().registration(mode).registered {
            // The leases may have expired, so the leader must confirm that the session is still alive.
            self.query(request, Query::Attributes { inode: reference.file().inode }).await?;
            return Ok(());
        }
        self.leave_lease_to_file(reference.file().inode);
        let mutation = Mutation::Open { inode: reference.file().inode, mode, exclusive_lease: mode == OpenMode::Write };
        self.open_in_cluster(request, reference.file(), mode, mutation).await
    }

    /// Requests the exclusive lease on a file that is registered for writing, unless the lease is already held or was
    /// recently refused. Returns whether writes may be buffered.
    pub(super) async fn acquire_exclusive(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
    ) -> Result<bool, ClientError> {
        let _registering = file.registering.lock().await;
        {
            let mut inner = file.lock();
            let time = self.leases.time();
            let registered = inner.registration(OpenMode::Write).registered;
            if inner.exclusive_lease.may_buffer(&time) {
                return Ok(true);
            }
            if !registered || !inner.exclusive_lease.may_ask(time.now) {
                return Ok(false);
            }
        }
        let mutation = Mutation::AcquireExclusive { inode: file.inode };
        self.open_in_cluster(request, file, OpenMode::Write, mutation).await?;
        Ok(file.lock().exclusive_lease.may_buffer(&self.leases.time()))
    }

    /// Submits a mutation that registers a file or requests its exclusive lease. The caller holds the file's
    /// `registering` lock.
    async fn open_in_cluster(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
        mode: OpenMode,
        mutation: Mutation,
    ) -> Result<(), ClientError> {
        let in_flight = self.leases.lock().begin_exclusive_request();
        match self.submit(request, mutation).await {
            Ok(MutationResult::Opened { attributes, exclusive, extents }) => {
                self.registered(file, mode, in_flight, Opened { attributes, exclusive, extents });
                Ok(())
            }
            other => {
                self.leases.lock().exclusive_answered(in_flight, None);
                Err(other.err().unwrap_or_else(|| unexpected("an open request")))
            }
        }
    }

    /// Records that the cluster has registered a file, and applies the exclusive lease if the response includes it.
    fn registered(self: &Arc<Self>, file: &Arc<FileState>, mode: OpenMode, in_flight: InFlightRequest, opened: Opened) {
        let mut inner = file.lock();
        inner.merge(opened.attributes);
        inner.registration(mode).registered = true;
        if let Some(extents) = opened.extents {
            inner.extents.insert_all(opened.attributes.data_version, &AllExtents::complete(extents));
        }
        let recalled = self.leases.lock().exclusive_answered(in_flight, Some(file.inode));
        if mode == OpenMode::Write {
            let now = self.leases.time().now;
            if !inner.exclusive_lease.is_held() {
                // While the lease was not held, another client may have set a capability without causing a recall.
                inner.mark_capability_stale();
            }
            if inner.exclusive_lease.answered(opened.exclusive, recalled, now) == Grant::GiveUp {
                inner.exclusive_lease.leave();
                let (filesystem, file) = (self.clone(), file.clone());
                tokio::spawn(async move {
                    filesystem.report_given_up(RequestId::random(), &file).await;
                });
            }
        }
    }

    /// Creates the handle for an open file. `known` holds the attributes if they were just read from memory. Fails with
    /// `Stale` if the name by which the caller found the file has been removed since. The kernel then looks the name up
    /// again.
    fn add_handle(
        &self,
        reference: OpenReference,
        options: OpenOptions,
        known: Option<Attributes>,
    ) -> Result<(u64, Arc<FileHandle>), FsError> {
        if reference.came_too_late() {
            return Err(FsError::Stale);
        }
        let pages = self.kernel_pages(reference.file(), options, known);
        let (number, handle) = self.handles.insert(FileHandle::new(reference, options, pages));
        if pages == KernelPages::Keep && !options.write {
            self.opened_to_read(&handle);
        }
        Ok((number, handle))
    }

    /// Decides how a new handle uses the kernel's page cache.
    fn kernel_pages(&self, file: &FileState, options: OpenOptions, known: Option<Attributes>) -> KernelPages {
        let time = self.leases.time();
        let is_alone = !self.recent_recalls.contains(file.inode, time.now);
        let may_cache = match options.mode() {
            // Only the cluster knows where the file ends.
            OpenMode::Write if options.append => false,
            OpenMode::Write => is_alone && file.lock().exclusive_lease.may_buffer(&time),
            OpenMode::Read => is_alone,
        };
        if !may_cache {
            return KernelPages::Bypass;
        }
        let Some(attributes) = known.or_else(|| self.try_attributes_of(file)) else {
            return KernelPages::Bypass;
        };
        let version = attributes.data_version;
        // The pages are kept if they belong to this version and no other client has changed the file since they were
        // read.
        let keeps = self.leases.read_cached(|cache, time| Some(cache.opened(file.inode, version, time)));
        if keeps == Some(true) { KernelPages::Keep } else { KernelPages::Renew }
    }

    /// Implements close(2) of one descriptor. Reports earlier failures, and commits the dirty data unless the client
    /// holds the exclusive lease. In that case no commit is needed, because any other client that reads the file
    /// recalls the lease.
    pub async fn flush(self: &Arc<Self>, request: RequestId, handle: &FileHandle) -> Result<(), ClientError> {
        if !handle.writable {
            return Ok(());
        }
        if handle.file().lock().exclusive_lease.may_buffer(&self.leases.time()) {
            return handle.unreported_failure().map_or(Ok(()), Err);
        }
        self.sync(request, handle).await
    }

    /// Implements fsync(2). When it returns, all earlier writes are on stable storage (P2).
    pub async fn sync(self: &Arc<Self>, request: RequestId, handle: &FileHandle) -> Result<(), ClientError> {
        self.sync_as_wanted(request, handle, SyncScope::Everything).await
    }

    /// Implements fsync(2) or fdatasync(2), depending on `wanted`.
    pub async fn sync_as_wanted(
        self: &Arc<Self>,
        request: RequestId,
        handle: &FileHandle,
        wanted: SyncScope,
    ) -> Result<(), ClientError> {
        let result = self.sync_file(request, handle.file(), wanted).await;
        let failure = handle.unreported_failure();
        result?;
        failure.map_or(Ok(()), Err)?;
        // If the file had no dirty bytes, its creation, names and mode may still be in the operation log.
        self.store_log_of(handle.file().inode).await
    }

    /// Releases a handle after its last descriptor has been closed.
    pub fn release(self: &Arc<Self>, handle: u64) {
        if let Some(closed) = self.handles.remove(handle) {
            self.release_locks(closed.file().inode, handle);
        }
    }

    /// Returns the number of open file handles.
    pub fn open_handles(&self) -> usize {
        self.handles.count()
    }
}

/// The cluster's response to the registration of a file.
struct Opened {
    attributes: Attributes,
    exclusive: bool,
    extents: Option<Vec<Extent>>,
}
