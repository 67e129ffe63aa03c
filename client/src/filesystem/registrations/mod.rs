//! Registers open files with the cluster, so that the cluster does not delete them. Also acquires and releases the
//! exclusive leases on open files.

pub(super) mod release_idle;

use std::sync::Arc;

use cairn_proto::extent::Extent;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::metadata::{Attributes, Mutation, OpenMode, Query};
use cairn_proto::typed;

use super::cache::MetadataCache;
use super::delegations::Delegations;
use super::lookups::Lookups;
use super::router::Router;
use super::shared::Shared;
use crate::calls::release_task::forbid_in_release;
use crate::cluster::ClientError;
use crate::cluster::extent_page::AllExtents;
use crate::lease::{InFlightRequest, LeaseOutcome};
use crate::open_files::{FileState, OpenReference};

component! {
    /// Maintains the cluster's record of the files that this client has open.
    pub(crate) struct Registrations {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        lookups: Arc<Lookups>,
    }
}

/// The cluster's response to the registration of a file.
struct Opened {
    attributes: Attributes,
    exclusive: bool,
    extents: Option<Vec<Extent>>,
}

impl Registrations {
    /// Ensures that a file is not deleted while the reference exists. Either a lease or a registration protects the
    /// file. Returns the file's attributes if this function had to read them.
    pub(super) async fn keep_open(
        self: &Arc<Self>,
        request: RequestId,
        reference: &OpenReference,
    ) -> Result<Option<Attributes>, ClientError> {
        if let Some(known) = self.cache.opens_from_memory(reference) {
            return Ok(known.attributes);
        }
        if reference.mode() == OpenMode::Read {
            // Fetching the attributes usually obtains a lease, which makes a registration unnecessary. The caller's
            // reference then protects that lease from eviction.
            self.lookups.attributes(request, reference.file().inode).await?;
            if let Some(known) = self.cache.opens_from_memory(reference) {
                return Ok(known.attributes);
            }
        }
        self.register(request, reference).await?;
        Ok(None)
    }

    /// Submits a mutation that creates and opens a file. Also returns whether the file is new.
    pub(super) async fn make_and_open(
        self: &Arc<Self>,
        request: RequestId,
        parent: InodeId,
        mutation: Typed<Mutation, (Attributes, bool, bool)>,
        mode: OpenMode,
    ) -> Result<(Attributes, bool, OpenReference), ClientError> {
        let in_flight = self.shared.leases.lock().begin_exclusive_request();
        let (attributes, created, exclusive) = match self.router.apply(request, mutation).await {
            Ok(node) => node,
            Err(error) => {
                self.shared.leases.lock().exclusive_answered(in_flight, None);
                return Err(error);
            }
        };
        let reference = self.shared.files.reference(attributes.inode, mode);
        if created {
            let extents = Some(Vec::new());
            self.registered(reference.file(), mode, in_flight, Opened { attributes, exclusive, extents });
            let mut inner = reference.file().lock();
            inner.no_capability = true;
            inner.made_in = Some(parent);
            inner.exclusive_lease.made();
        } else {
            self.shared.leases.lock().exclusive_answered(in_flight, None);
        }
        Ok((attributes, created, reference))
    }

    /// Registers the file as open with the cluster, unless it is already registered.
    pub(super) async fn register(
        self: &Arc<Self>,
        request: RequestId,
        reference: &OpenReference,
    ) -> Result<(), ClientError> {
        forbid_in_release("the registration of a file");
        let _registering = reference.file().registering.lock().await;
        let mode = reference.mode();
        if reference.file().lock().registration(mode).registered {
            // The file is already registered, but the leases may have expired, and the session may have ended too. The
            // query makes the leader confirm that the session, and therefore the registration, still exists.
            self.router.query(request, Query::Attributes { inode: reference.file().inode }).await?;
            return Ok(());
        }
        self.register_locked(request, reference.file(), mode).await
    }

    /// Registers a file. The caller holds its `registering` lock.
    async fn register_locked(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
        mode: OpenMode,
    ) -> Result<(), ClientError> {
        self.delegations.leave_lease_to_file(file.inode);
        let mutation = typed!(Mutation::Open { inode: file.inode, mode, exclusive_lease: mode == OpenMode::Write });
        self.open_in_cluster(request, file, mode, mutation).await?;
        if mode == OpenMode::Write {
            file.lock().exclusive_lease.end_delay();
        }
        Ok(())
    }

    /// Requests the exclusive lease on a file that is open for writing. Does nothing if the lease is already held or
    /// was recently refused. Returns whether writes may be buffered.
    pub(super) async fn acquire_exclusive(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
    ) -> Result<bool, ClientError> {
        forbid_in_release("the registration of a file");
        let _registering = file.registering.lock().await;
        if file.lock().registration(OpenMode::Write).is_missing() {
            // The writer may close the file meanwhile, and only the end of a reference leads to a release.
            let _reference = self.shared.files.reference(file.inode, OpenMode::Write);
            self.register_locked(request, file, OpenMode::Write).await?;
        }
        {
            let mut inner = file.lock();
            let time = self.shared.leases.time();
            let registered = inner.registration(OpenMode::Write).registered;
            if inner.exclusive_lease.may_buffer(&time) {
                return Ok(true);
            }
            if !registered || !inner.exclusive_lease.may_ask(time.now) {
                return Ok(false);
            }
        }
        let mutation = typed!(Mutation::AcquireExclusive { inode: file.inode });
        self.open_in_cluster(request, file, OpenMode::Write, mutation).await?;
        Ok(file.lock().exclusive_lease.may_buffer(&self.shared.leases.time()))
    }

    /// Submits a mutation that registers a file or requests its exclusive lease. The caller holds the file's
    /// `registering` lock.
    async fn open_in_cluster(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
        mode: OpenMode,
        mutation: Typed<Mutation, (Attributes, bool, Option<Vec<Extent>>)>,
    ) -> Result<(), ClientError> {
        let stale_marks = file.lock().stale_marks();
        let in_flight = self.shared.leases.lock().begin_exclusive_request();
        match self.router.apply(request, mutation).await {
            Ok((attributes, exclusive, extents)) => {
                if exclusive {
                    file.lock().merge_answer(attributes, stale_marks);
                }
                self.registered(file, mode, in_flight, Opened { attributes, exclusive, extents });
                Ok(())
            }
            Err(error) => {
                self.shared.leases.lock().exclusive_answered(in_flight, None);
                Err(error)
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
        let recalled = self.shared.leases.lock().exclusive_answered(in_flight, Some(file.inode));
        if mode == OpenMode::Write {
            let now = self.shared.leases.time().now;
            if !inner.exclusive_lease.is_held() {
                // While this client did not hold the lease, another client may have set a file capability without
                // causing a recall.
                inner.mark_capability_stale();
            }
            if inner.exclusive_lease.answered(opened.exclusive, recalled, now) == LeaseOutcome::GiveUp {
                inner.exclusive_lease.leave();
                let (registrations, file) = (self.clone(), file.clone());
                cairn_runtime::task::spawn(async move {
                    registrations.send_lease_release(RequestId::random(), &file).await;
                });
            }
        }
    }

    /// Sends the release of a file's exclusive lease to the cluster. The client has already stopped using the lease.
    pub(super) async fn send_lease_release(&self, request: RequestId, file: &FileState) {
        let inode = file.inode;
        let lease_release = self.shared.leases.begin_lease_release(|| vec![inode]);
        let released = self.router.submit(request, Mutation::GiveUpExclusive { inodes: vec![inode] }).await;
        if let Err(error) = released {
            tracing::warn!(%request, %inode, %error, "cannot release an exclusive lease");
        }
        drop(lease_release);
        file.lock().exclusive_lease.ended();
        self.shared.files.note_changes(file);
        file.exclusive_ended.notify_waiters();
    }
}
