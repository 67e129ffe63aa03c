//! Registers open files with the cluster, so that the cluster does not delete them. Also acquires and releases the
//! exclusive leases on open files.

mod lease_releases;
pub(super) mod release_idle;
mod repeated_lookups;

use std::sync::Arc;

use cairn_proto::extent::Extent;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::metadata::{Attributes, Mutation, OpenMode, Query};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use self::lease_releases::LeaseReleases;
use super::cache::MetadataCache;
use super::delegations::Delegations;
use super::lookups::Lookups;
use super::router::Router;
use super::shared::Shared;
use crate::calls::release_task::forbid_in_release;
use crate::cluster::ClientError;
use crate::cluster::extent_page::AllExtents;
use crate::lease::{InFlightRequest, LeaseEvent, ReleasePhase};
use crate::lease_manager::LeaseRelease;
use crate::open_files::lease_guards::{Registering, Releasing};
use crate::open_files::{FileState, OpenReference};

component! {
    /// Maintains the cluster's record of the files that this client has open.
    pub(crate) struct Registrations {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        lookups: Arc<Lookups>,
    } with {
        releases: LeaseReleases = LeaseReleases::default(),
    }
}

/// The cluster's response to the registration of a file: the attributes, whether the session holds the exclusive
/// lease, and the extents if they are few.
type Opened = (Attributes, bool, Option<Vec<Extent>>);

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
        let (in_flight, (attributes, created, exclusive)) = self.ask_for_lease(request, mutation).await?;
        let reference = self.shared.files.reference(attributes.inode, mode);
        if created {
            self.registered(reference.file(), mode, in_flight, (attributes, exclusive, Some(Vec::new())));
            let mut inner = reference.file().lock();
            inner.created_in(parent);
            inner.exclusive_lease.apply(LeaseEvent::Created);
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
        let registering = reference.file().lock_registrations().await;
        let mode = reference.mode();
        if reference.file().lock().registration(mode).is_registered() {
            // The file is already registered, but the leases may have expired, and the session may have ended too. The
            // query makes the leader confirm that the session, and therefore the registration, still exists.
            self.router.query(request, Query::Attributes { inode: reference.file().inode }).await?;
            return Ok(());
        }
        self.register_locked(request, &registering, mode).await
    }

    async fn register_locked(
        self: &Arc<Self>,
        request: RequestId,
        registering @ Registering { file, .. }: &Registering,
        mode: OpenMode,
    ) -> Result<(), ClientError> {
        self.delegations.leave_lease_to_file(file.inode);
        let mutation = typed!(Mutation::Open { inode: file.inode, mode, exclusive_lease: mode == OpenMode::Write });
        self.open_in_cluster(request, registering, mode, mutation).await?;
        if mode == OpenMode::Write {
            file.lock().exclusive_lease.end_hold_off();
        }
        if mode == OpenMode::Write && !file.lock().exclusive_lease.is_held() {
            file.lock().exclusive_lease.turn().large_writes().begin_trial();
        }
        Ok(())
    }

    /// Locks the registrations of a file that is open for writing, and registers it if it was opened for a lone write.
    async fn register_writer(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
    ) -> Result<Registering, ClientError> {
        forbid_in_release("the registration of a file");
        let registering = file.lock_registrations().await;
        if file.lock().registration(OpenMode::Write).is_missing() {
            // The writer may close the file meanwhile, and only the end of a reference leads to a release.
            let _reference = self.shared.files.reference(file.inode, OpenMode::Write);
            self.register_locked(request, &registering, OpenMode::Write).await?;
        }
        Ok(registering)
    }

    /// Works like [`Self::acquire_exclusive`] for a rewrite, which needs the lease whether or not it pays.
    pub(super) async fn acquire_to_rewrite(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
    ) -> Result<bool, ClientError> {
        let registering = self.register_writer(request, file).await?;
        let may_buffer = || file.lock().exclusive_lease.may_buffer(&self.shared.leases.time());
        let is_registered = file.lock().registration(OpenMode::Write).is_registered();
        if is_registered && !may_buffer() {
            let mutation = typed!(Mutation::AcquireToRewrite { inode: file.inode });
            self.open_in_cluster(request, &registering, OpenMode::Write, mutation).await?;
        }
        drop(registering);
        file.wait_for_renewal(|| self.shared.leases.time()).await;
        Ok(may_buffer())
    }

    /// Requests the exclusive lease on a file that is open for writing. Does nothing if the lease is already held or
    /// is unlikely to pay. Returns whether writes may be buffered.
    pub(super) async fn acquire_exclusive(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
    ) -> Result<bool, ClientError> {
        let registering = self.register_writer(request, file).await?;
        let is_locked = self.shared.locks.concerns(file.inode);
        {
            let mut inner = file.lock();
            let time = self.shared.leases.time();
            let registered = inner.registration(OpenMode::Write).is_registered();
            if inner.exclusive_lease.may_buffer(&time) {
                return Ok(true);
            }
            if !registered || !inner.exclusive_lease.may_ask(time.now) {
                return Ok(false);
            }
            if !is_locked && !inner.exclusive_lease.turn().wants_next() {
                inner.exclusive_lease.looks().asks();
            }
        }
        let mutation = typed!(Mutation::AcquireExclusive { inode: file.inode });
        let answer = self.open_in_cluster(request, &registering, OpenMode::Write, mutation).await;
        let mut inner = file.lock();
        let time = self.shared.leases.time();
        inner.exclusive_lease.looks().answered(time.now);
        answer.map(|()| inner.exclusive_lease.may_buffer(&time))
    }

    /// Submits a mutation that registers a file or requests its exclusive lease.
    async fn open_in_cluster(
        self: &Arc<Self>,
        request: RequestId,
        Registering { file, .. }: &Registering,
        mode: OpenMode,
        mutation: Typed<Mutation, Opened>,
    ) -> Result<(), ClientError> {
        let stale_marks = file.lock().known.marks();
        let (in_flight, (attributes, exclusive, extents)) = self.ask_for_lease(request, mutation).await?;
        if exclusive {
            file.lock().merge_answer(attributes, stale_marks);
        }
        self.registered(file, mode, in_flight, (attributes, exclusive, extents));
        Ok(())
    }

    /// Submits a mutation whose response may include an exclusive lease.
    async fn ask_for_lease<T>(
        &self,
        request: RequestId,
        mutation: Typed<Mutation, T>,
    ) -> Result<(InFlightRequest, T), ClientError> {
        let in_flight = self.shared.leases.lock().begin_exclusive_request();
        match self.router.apply(request, mutation).await {
            Ok(result) => Ok((in_flight, result)),
            Err(error) => {
                self.shared.leases.lock().exclusive_answered(in_flight, None);
                Err(error)
            }
        }
    }

    /// Records that the cluster has registered a file, and applies the exclusive lease if the response includes it.
    fn registered(self: &Arc<Self>, file: &Arc<FileState>, mode: OpenMode, in_flight: InFlightRequest, opened: Opened) {
        let (attributes, exclusive, extents) = opened;
        let mut inner = file.lock();
        inner.merge(attributes);
        inner.registration(mode).confirm();
        if let Some(extents) = extents {
            inner.extents.insert_all(attributes.data_version, &AllExtents::complete(extents));
        }
        let recalled = self.shared.leases.lock().exclusive_answered(in_flight, Some(file.inode));
        if mode == OpenMode::Write {
            let now = self.shared.leases.time().now;
            if !inner.exclusive_lease.is_held() {
                // While this client did not hold the lease, another client may have set a file capability without
                // causing a recall.
                inner.known.mark_capability_stale();
            }
            if inner.exclusive_lease.answered(exclusive, recalled, now) {
                let sending = Releasing::begin(file, &mut inner, ReleasePhase::Sending);
                // A runtime that is shutting down drops the task at once, which locks the file.
                drop(inner);
                let (registrations, inode) = (self.clone(), file.inode);
                cairn_runtime::task::spawn(async move {
                    let lease = registrations.shared.leases.begin_lease_release(|| vec![inode]);
                    registrations.send_release(RequestId::random(), lease, vec![sending]).await;
                });
            }
        }
    }

    /// Sends the release of files' exclusive leases, which the client has stopped using, and then ends the phase.
    /// The future must be polled to completion, because the phase must not end while the release is in flight.
    pub(super) async fn send_release(&self, request: RequestId, leases: LeaseRelease<'_>, sending: Vec<Releasing>) {
        debug_assert!(leases.inodes().iter().eq(sending.iter().map(|sending| &sending.file.inode)));
        // The wait for a stuck file must not delay the releases of other files.
        if leases.inodes().iter().any(|inode| self.delegations.closes().follows_close(*inode)) {
            drop(self.delegations.store_log_before(leases.inodes(), None).await);
        }
        self.releases.send(leases.inodes(), |inodes| self.give_up(request, inodes)).await;
        drop(leases);
        for sending in sending {
            sending.file.lock().exclusive_lease.released(self.shared.leases.time().now);
            self.shared.files.note_changes(&sending.file);
        }
    }

    async fn give_up(&self, request: RequestId, mut inodes: Vec<InodeId>) {
        // Two releases of one lease may overlap.
        inodes.sort_unstable();
        inodes.dedup();
        for inodes in inodes.chunks(tunables().leases_per_message) {
            if let Err(error) = self.router.submit(request, Mutation::GiveUpExclusive { inodes: inodes.to_vec() }).await
            {
                tracing::warn!(%request, %error, "cannot release exclusive leases");
            }
        }
    }
}
