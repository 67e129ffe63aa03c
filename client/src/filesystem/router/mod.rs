//! Sends the queries and mutations of the other components. The router orders these requests relative to the operation
//! log, requests leases, and caches the responses.

mod found_names;
mod mutation_properties;
mod room_requests;
mod suspended_entries;

use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{
    MetadataRequest, Mutation, MutationResult, NodeKind, Query, QueryResult, TakenFor,
};
use cairn_proto::protocol::quotas::InodeUsage;
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;

use self::found_names::FoundNames;
use self::mutation_properties::{Follows, MutationProperties, Shortcut, Visible, WritesBack};
use self::room_requests::RoomRequests;
use self::suspended_entries::SuspendedEntries;
use super::cache::MetadataCache;
use super::delegations::{Delegations, NextName, is_removal};
use super::shared::Shared;
use crate::calls::context::{Context, user};
use crate::calls::outcomes;
use crate::calls::release_task::{forbid_in_release, is_release};
use crate::cluster::slot_pool::SlotClass;
use crate::cluster::{ClientError, SenderMemory};
use crate::handover::{Fate, SentMutation, WatchedWrite};
use crate::lease::DelegatedInodes;
use crate::lease_manager::LeaseRelease;

component! {
    /// Decides how each query and mutation is carried out.
    pub(super) struct Router {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
    } with {
        room_requests: Arc<RoomRequests> = Arc::default(),
        found_names: FoundNames = FoundNames::default(),
    }
}

impl Router {
    /// Returns the calls that wait for the release of closed files.
    pub(super) fn room_requests(&self) -> Arc<RoomRequests> {
        self.room_requests.clone()
    }

    /// Performs a linearizable read, and caches the parts of the response that are covered by leases.
    #[boxed]
    pub(super) async fn query(&self, request: RequestId, query: Query) -> Result<QueryResult, ClientError> {
        forbid_in_release("a query");
        let lease = !matches!(
            query,
            Query::Statfs
                | Query::LockInTheWay { .. }
                | Query::KeptForReaders { .. }
                | Query::Scan { .. }
                | Query::LiesWithin { .. }
        );
        if let Some(inode) = query.inode() {
            self.shared.wait_for_late_changes(inode).await?;
        }
        loop {
            self.delegations.store_log_for(&query).await?;
            let in_flight = self.shared.leases.begin_query();
            let mut answer = self.shared.backend.query(request, query.clone(), lease).await?;
            // The response may include inodes other than the queried inode, and the client may have unsent changes to
            // those inodes.
            match self.delegations.strip_unsent(&mut answer.result) {
                Some(newest) => self.delegations.store_log(newest).await?,
                None => {
                    self.delegations.outdate_if_unsent(&query);
                    in_flight.answered(&query, &answer);
                    self.found_names.note(&query, &answer.result);
                    return Ok(answer.result?);
                }
            }
        }
    }

    /// Works like [`Self::query`], and returns the contents of the result.
    pub(super) async fn ask<T>(&self, request: RequestId, query: Typed<Query, T>) -> Result<T, ClientError> {
        Ok(query.expected.of(self.query(request, query.message).await?)?)
    }

    /// Works like [`Self::submit`], and returns the contents of the result.
    pub(super) async fn apply<T>(&self, request: RequestId, mutation: Typed<Mutation, T>) -> Result<T, ClientError> {
        Ok(mutation.expected.of(self.submit(request, mutation.message).await?)?)
    }

    /// Works like [`Self::apply`] for the commit of an unbuffered write, whose outcome the journal may record.
    pub(super) async fn commit_write<T>(
        &self,
        request: RequestId,
        commit: Typed<Mutation, T>,
        write: Option<&WatchedWrite>,
    ) -> Result<T, ClientError> {
        let acquire = pin!(std::future::ready(false));
        Ok(commit.expected.of(self.route_for(write, true, request, &commit.message, Vec::new(), acquire).await?)?)
    }

    /// Returns the usage of an inode and the quotas that apply to it. The usage lacks what clients have buffered, so
    /// the operation log is stored first only if the leader does not know the inode yet.
    pub(super) async fn usage(&self, request: RequestId, inode: InodeId) -> Result<InodeUsage, ClientError> {
        let ask = || async {
            let message = typed!(MetadataRequest::Usage { session: self.shared.backend.session(), inode });
            Ok(self.shared.backend.metadata().request(request, "read the usage", message).await??)
        };
        match ask().await {
            Err(ClientError::Fs(FsError::Stale)) => self.delegations.store_log_of(inode).await?,
            result => return result,
        }
        ask().await
    }

    /// Fetches the entries around a name if the directory is delegated and those entries are not cached. The client
    /// then knows which nearby names are unused, and can create them locally. Errors are ignored, because the cluster
    /// can still look up and create each name.
    pub(super) async fn fetch_neighbors(&self, request: RequestId, parent: InodeId, name: &Name) {
        let leases = &self.shared.leases;
        let are_missing = leases.read_cached(|cache, time| Some(cache.lacks_neighbors(parent, name, time)));
        if are_missing == Some(true) && self.delegations.inspect(|held| held.holds(parent)) {
            let query = Query::Neighbors { parent, name: name.clone(), limit: tunables().neighbor_names };
            drop(self.query(request, query).await);
        }
    }

    /// Fetches the default ACL of a delegated directory unless the ACL is cached. The client needs the ACL to create
    /// entries locally. Errors are ignored, because the cluster can still create each entry.
    pub(super) async fn fetch_default_acl(&self, request: RequestId, inode: InodeId) {
        let is_missing = self.shared.leases.read_cached(|cache, time| Some(cache.lacks_default_acl(inode, time)));
        if is_missing == Some(true) && self.delegations.inspect(|held| held.holds(inode)) {
            let name = Bytes::from_static(AclKind::Default.xattr_name().as_bytes());
            drop(self.query(request, Query::Xattr { inode, name }).await);
        }
    }

    /// Submits a mutation without trying to acquire new directory delegations for it. See [`Self::route`].
    pub(super) async fn submit(&self, request: RequestId, mutation: Mutation) -> Result<MutationResult, ClientError> {
        self.route(request, &mutation, Vec::new(), pin!(std::future::ready(false))).await
    }

    /// Carries out a mutation by the first of these routes that is possible:
    ///
    /// 1. The client performs the mutation locally, under the delegations that the client holds.
    /// 2. The client performs the mutation locally, after `acquire` has obtained more delegations and has returned
    ///    true.
    /// 3. The cluster performs the mutation as part of a batch from the operation log.
    /// 4. The mutation is sent in a separate request, after the logged operations that must precede it.
    ///
    /// This function waits for a definite outcome, however long that takes, and must be polled to completion
    /// ([`crate::calls::detached_call`]). While the mutation is in flight, the client does not use the cache entries
    /// that the mutation affects. In an open session, `TimedOut` means that the mutation takes no effect.
    ///
    /// `expected_dentries` are the directories that the mutation's file names refer to in the kernel's cache. If a name
    /// now refers to a different inode, the mutation changes nothing and fails with `Stale`. The kernel then looks up
    /// the names again.
    ///
    /// If a quota refuses the mutation, the client releases its closed files and tries once more.
    pub(super) async fn route(
        &self,
        request: RequestId,
        mutation: &Mutation,
        expected_dentries: Vec<TakenFor>,
        acquire: Pin<&mut (dyn Future<Output = bool> + Send)>,
    ) -> Result<MutationResult, ClientError> {
        self.route_for(None, false, request, mutation, expected_dentries, acquire).await
    }

    #[boxed]
    async fn route_for(
        &self,
        write: Option<&WatchedWrite>,
        is_write: bool,
        request: RequestId,
        mutation: &Mutation,
        expected_dentries: Vec<TakenFor>,
        acquire: Pin<&mut (dyn Future<Output = bool> + Send)>,
    ) -> Result<MutationResult, ClientError> {
        // A call that is repeated must not make its own changes twice. The recovery takes care of all other mutations.
        let mut record = None;
        if is_write || matches!(MutationProperties::of(mutation).visible, Visible::AtOnce) {
            if let Some(result) = outcomes::earlier_result(mutation) {
                return Ok(result);
            }
            record = outcomes::begin(mutation);
        }
        let record = record.as_ref();
        let mut result = self.route_once(write, record, request, mutation, expected_dentries.clone(), acquire).await;
        // The log may be waiting for a flush.
        let may_wait = !is_release() && !matches!(mutation, Mutation::Flush { .. });
        if matches!(result, Err(ClientError::Fs(FsError::QuotaExceeded))) && may_wait {
            self.room_requests.ask().await;
            self.delegations.store_whole_log().await?;
            let acquire = pin!(std::future::ready(false));
            result = self.route_once(write, record, request, mutation, expected_dentries, acquire).await;
        }
        if let (Some(record), Ok(result)) = (record, &result) {
            record.set(Fate::Applied(result.clone()));
        }
        result
    }

    #[boxed]
    async fn route_once(
        &self,
        write: Option<&WatchedWrite>,
        record: Option<&SentMutation>,
        request: RequestId,
        mutation: &Mutation,
        expected_dentries: Vec<TakenFor>,
        acquire: Pin<&mut (dyn Future<Output = bool> + Send)>,
    ) -> Result<MutationResult, ClientError> {
        let properties = MutationProperties::of(mutation);
        properties.after_timeout.check()?;
        // These are the changes that an application has asked for. The others write back, or take or release resources.
        let is_asked_for = matches!(properties.visible, Visible::AtOnce);
        let deadline = Context::current().deadline.filter(|_| is_asked_for);
        for inode in mutation.entries().map(|(parent, _)| parent).chain(mutation.inode()).filter(|_| is_asked_for) {
            self.shared.wait_for_late_changes(inode).await?;
        }
        if properties.shortcut == Shortcut::Local {
            if let Some(result) = self.perform_locally(mutation, &expected_dentries).await? {
                return Ok(result);
            }
            if acquire.await
                && let Some(result) = self.perform_locally(mutation, &expected_dentries).await?
            {
                return Ok(result);
            }
        }
        let name = self.next_name(mutation);
        if let Some(name) = name {
            let is_stopped = || self.shared.files.losses.barriers.stops_names(name.user);
            let was_stopped = is_stopped();
            self.delegations.closes().store_closed_files(name).await?;
            // The call has passed the gate before one of those files was lost.
            if is_stopped() && !was_stopped {
                return Err(FsError::Io.into());
            }
        }
        let removed = self.stop_changes_in_removed(request, mutation, &expected_dentries).await;
        let is_visible_at_once = match properties.visible {
            Visible::AtOnce => true,
            Visible::UnlessLeased(inode) => !self.has_exclusive_lease(inode),
            Visible::Never => false,
        };
        let is_write_back = match properties.writes_back {
            WritesBack::Nothing => false,
            // A release may flush data that has outlasted an earlier lease. The leader regards this client as the
            // holder, even if the client has no record of the recalled lease.
            WritesBack::Changes(inode) => is_release() || self.has_buffered_changes(inode),
            WritesBack::Locks(inode) => self.shared.locks.keeps_any(inode),
        };
        let suspended = Arc::new(SuspendedEntries::begin(
            &self.shared,
            mutation,
            is_visible_at_once,
            is_write_back,
            expected_dentries,
            (write.cloned(), record.cloned()),
            deadline.clone(),
        ));
        if SlotClass::of(mutation, &*suspended) == SlotClass::MayWait {
            forbid_in_release("an unreserved request slot");
        }
        self.delegations.mark_moved_as_seen(mutation, &suspended.inodes());
        suspended.invalidate_kernel(&suspended.inodes()).await;
        suspended.suspend(self.found_names.take(mutation)).await;
        let (mut settling, mut _sent) = (None, None);
        let mut affected = suspended.inodes();
        affected.extend(removed.iter().flat_map(LeaseRelease::inodes));
        if let Mutation::GiveUpExclusive { inodes } = mutation {
            affected.extend(inodes);
        }
        let outcome = match properties.shortcut {
            Shortcut::Log(file) if self.delegations.performs_mutations_locally() && self.has_exclusive_lease(file) => {
                settling = Some(self.delegations.settling(file));
                self.delegations.send_with_log(file, mutation.clone()).await
            }
            _ => match self.store_log_before(properties.follows, &affected, name).await {
                Ok(()) => {
                    _sent = deadline.map(|deadline| self.shared.sent.enter(suspended.inodes(), deadline));
                    self.shared.backend.submit(request, mutation.clone(), suspended.clone()).await
                }
                Err(error) => Err(error),
            },
        };
        if let Ok(changed) = &outcome {
            // The open files are updated while the cache entries are still suspended, so no caller can get the old
            // attributes.
            let committed = match &changed.result {
                Ok(MutationResult::Committed { attributes, .. }) => Some(attributes),
                _ => None,
            };
            self.cache.update_open_files(&changed.effects, committed);
            self.delegations.mark_moved_as_seen(mutation, &changed.effects.changed);
        }
        suspended.settle(mutation, &outcome);
        drop(settling);
        if let Ok(changed) = &outcome {
            // The mutation may have changed inodes that the client did not expect, if the client's cached names were
            // outdated. The kernel's cached attributes of those inodes are invalidated now.
            let mut others = changed.effects.changed.clone();
            let known = suspended.inodes();
            others.retain(|inode| !known.contains(inode));
            suspended.invalidate_kernel(&others).await;
        }
        suspended.register_readers(&*self.shared.backend, &outcome).await;
        let result = outcome.and_then(|changed| Ok(changed.result?));
        if let Some(directory) = removed.filter(|_| result.is_err()) {
            Box::pin(self.release_exclusive(request, directory)).await;
        }
        result
    }

    async fn perform_locally(
        &self,
        mutation: &Mutation,
        expected_dentries: &[TakenFor],
    ) -> Result<Option<MutationResult>, ClientError> {
        self.delegations.store_log_if_full().await?;
        MutationProperties::of(mutation).after_timeout.check()?;
        Ok(self.delegations.perform_locally(mutation, expected_dentries).await)
    }

    fn has_exclusive_lease(&self, inode: InodeId) -> bool {
        self.shared.files.get(inode).is_some_and(|file| file.lock().exclusive_lease.owns_memory())
    }

    /// Returns whether a file has data or attributes that were buffered under its exclusive lease. Unbuffered writes do
    /// not count, because they leave no buffered data in the file's state. The client may therefore release the lease
    /// before an unbuffered write reaches the leader.
    fn has_buffered_changes(&self, inode: InodeId) -> bool {
        self.shared.files.get(inode).is_some_and(|file| {
            let inner = file.lock();
            inner.exclusive_lease.owns_memory() && !inner.buffer.is_clean()
        })
    }

    /// Describes a mutation that changes directory entries, and must therefore follow the files that were closed.
    fn next_name(&self, mutation: &Mutation) -> Option<NextName> {
        let (parent, name) = mutation.entries().next()?;
        let is_removal = is_removal(mutation);
        let removed = is_removal.then(|| self.cache.try_lookup(parent, name)?.ok()).flatten();
        let user = if let Mutation::Create { uid, .. } = mutation { Some(*uid) } else { user() };
        Some(NextName { user, is_removal, removed: removed.filter(|it| it.links == 1).map(|it| it.inode) })
    }

    /// Waits until the cluster has stored the logged operations that must precede a mutation of these inodes.
    async fn store_log_before(
        &self,
        follows: Follows,
        inodes: &[InodeId],
        name: Option<NextName>,
    ) -> Result<(), ClientError> {
        match follows {
            Follows::Nothing => Ok(()),
            Follows::LocalChanges => self.delegations.store_local_changes(inodes, name).await,
            Follows::Inode(inode) => self.delegations.store_log_of(inode).await,
            Follows::Close(file) => self.delegations.store_log_before_flush(file).await,
            Follows::Everything => self.delegations.store_log_before(inodes, name).await,
        }
    }

    /// Stops local changes in a delegated directory that the cluster is about to remove. Otherwise an application could
    /// create an entry in the directory, and that entry would be lost. Returns the delegation, which the caller must
    /// still release if the removal fails.
    async fn stop_changes_in_removed(
        &self,
        request: RequestId,
        mutation: &Mutation,
        expected: &[TakenFor],
    ) -> Option<LeaseRelease<'_>> {
        let (parent, name) = match mutation {
            Mutation::RemoveDirectory { parent, name } | Mutation::RemoveIf { parent, name, .. } => (*parent, name),
            Mutation::Rename { parent, name, new_parent, new_name, mode }
                if mode.replaces() && !self.is_known_file(*parent, name) =>
            {
                (*new_parent, new_name)
            }
            _ => return None,
        };
        if self.delegations.inspect(DelegatedInodes::is_empty) {
            return None;
        }
        let taken = expected.iter().find(|taken| taken.parent == parent && taken.name == *name);
        let known = taken.map(|taken| taken.inode).or_else(|| self.shared.leases.lock().guess(parent, name));
        let removed = match known {
            Some(known) => known,
            // The name may not be cached, for example if the directory was just created in a parent that other clients
            // also use. The client then looks up the name in the cluster.
            None => match self.query(request, Query::Lookup { parent, name: name.clone() }).await {
                Ok(QueryResult::Attributes(attributes)) => attributes.inode,
                _ => return None,
            },
        };
        Some(self.delegations.begin_release(removed))
    }

    /// Returns whether a name is known to refer to an inode that is not a directory. A rename of such an inode cannot
    /// remove a directory, so the client need not look up the rename's target. Most renames move files, so this check
    /// saves many queries.
    fn is_known_file(&self, parent: InodeId, name: &Name) -> bool {
        let cache = self.shared.leases.lock();
        let known = cache.guess(parent, name).and_then(|inode| cache.remembered(inode));
        known.is_some_and(|known| known.kind != NodeKind::Directory)
    }

    /// Stores the whole operation log, and then releases these exclusive leases.
    pub(super) async fn release_exclusive(&self, request: RequestId, leases: LeaseRelease<'_>) {
        for inodes in leases.inodes().chunks(tunables().leases_per_message) {
            let released = self.submit(request, Mutation::GiveUpExclusive { inodes: inodes.to_vec() });
            if let Err(error) = released.await {
                tracing::warn!(%request, %error, "cannot release exclusive leases");
            }
        }
        self.delegations.record_release(leases.inodes());
    }
}
