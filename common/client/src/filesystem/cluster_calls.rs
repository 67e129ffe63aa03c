//! Sends queries and mutations for the rest of the core. These functions request leases and cache the responses.

use std::sync::Arc;

use crate::cluster::{Changed, ClientError};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::{ChangeEffects, Mutation, MutationResult, Query, QueryResult, TakenFor};

use super::Filesystem;
use super::suspended_entries::{Before, SuspendedEntries};
use crate::detached_call::check_deadline;
use crate::lease::{LocalMutation, NameEffect};
use crate::lease_manager::LeaseManager;
use crate::open_files::OpenFiles;

impl Filesystem {
    /// Performs a linearizable read, and caches the parts of the response that come with leases.
    pub(crate) async fn query(&self, request: RequestId, query: Query) -> Result<QueryResult, ClientError> {
        let lease = !matches!(query, Query::Statfs | Query::LockInTheWay { .. } | Query::KeptForReaders { .. });
        loop {
            self.store_log_for(&query).await?;
            let in_flight = self.leases.begin_query();
            let mut answer = self.backend.query(request, query.clone(), lease).await?;
            // The response may include inodes other than the queried one, and those may have unsent changes.
            match self.take_out_unsent(&mut answer.result) {
                Some(newest) => self.store_log(newest).await?,
                None => {
                    in_flight.answered(&query, &answer);
                    return Ok(answer.result?);
                }
            }
        }
    }

    /// Submits a mutation and waits for a definite outcome, however long that takes. The future must be polled to
    /// completion ([`crate::detached_call`]). Until then, the cache entries that the mutation affects are suspended.
    /// `TimedOut` means that the mutation was not sent.
    pub(crate) async fn submit(&self, request: RequestId, mutation: Mutation) -> Result<MutationResult, ClientError> {
        self.submit_expecting(request, mutation, Vec::new()).await
    }

    /// Like [`Self::submit`], with the directories that the kernel expects the names to refer to. Fails with `Stale`,
    /// and changes nothing, if a name now refers to something else. The kernel then looks the names up again.
    pub(super) async fn submit_expecting(
        &self,
        request: RequestId,
        mutation: Mutation,
        expected_dentries: Vec<TakenFor>,
    ) -> Result<MutationResult, ClientError> {
        if !is_owed(&mutation) {
            check_deadline("change")?;
        }
        self.changed_names.count(&mutation);
        if let Some(result) = self.make_here(&mutation, &expected_dentries).await? {
            return Ok(result);
        }
        if self.take_existing(request, &mutation).await
            && let Some(result) = self.make_here(&mutation, &expected_dentries).await?
        {
            return Ok(result);
        }
        let removed = self.stop_changes_in_removed(request, &mutation, &expected_dentries).await;
        let (shows_others, is_write_back) = (self.shows_others(&mutation), self.is_write_back(&mutation));
        let (leases, files) = (&self.leases, &self.files);
        let suspended = Arc::new(SuspendedEntries::begin(
            leases,
            files,
            self.kernel(),
            &mutation,
            shows_others,
            is_write_back,
            expected_dentries,
        ));
        self.names_leave(&mutation, &suspended.inodes());
        suspended.invalidate_kernel(&suspended.inodes()).await;
        let mut settling = None;
        let outcome = match suspended.inodes()[..] {
            [inode] if self.goes_with_log(&mutation) => {
                settling = Some(self.log.settling(inode));
                self.send_with_log(inode, mutation.clone()).await
            }
            _ => match self.store_log_before(&mutation).await {
                Ok(()) => self.backend.submit(request, mutation.clone(), suspended.clone()).await,
                Err(error) => Err(error),
            },
        };
        if let Ok(changed) = &outcome {
            // This happens while the entries are still suspended, so no caller can get the old attributes.
            update_open_files(files, &changed.effects);
            self.names_leave(&mutation, &changed.effects.changed);
        }
        if let Some((change, before)) = suspended.take_change() {
            settle(leases, change, &mutation, before, &outcome);
        }
        drop(settling);
        if let Ok(changed) = &outcome {
            // The names may have referred to other inodes in the cluster than in this client's cache.
            let mut others = changed.effects.changed.clone();
            let known = suspended.inodes();
            others.retain(|inode| !known.contains(inode));
            suspended.invalidate_kernel(&others).await;
        }
        suspended.register_readers(&*self.backend, &outcome).await;
        let result = outcome.and_then(|changed| Ok(changed.result?));
        if let Some(directory) = removed.filter(|_| result.is_err()) {
            Box::pin(self.give_exclusive_up(request, directory)).await;
        }
        result
    }

    /// Returns whether a mutation stores data, attributes or locks that were buffered under a file's exclusive lease.
    /// Unbuffered writes do not count, because the file is clean while they are in flight, so the lease may be released
    /// before they arrive.
    fn is_write_back(&self, mutation: &Mutation) -> bool {
        let is_dirty = |inode| {
            self.files.get(inode).is_some_and(|file| {
                let inner = file.lock();
                inner.exclusive_lease.owns_memory() && !inner.is_clean()
            })
        };
        match mutation {
            Mutation::CommitStored { inode, .. } => is_dirty(*inode),
            Mutation::SetAttributes { inode, changes } => changes.was_kept_in_memory() && is_dirty(*inode),
            Mutation::SetLock { lock, .. } => self.locks.keeps_any(lock.inode),
            _ => false,
        }
    }

    /// Returns whether other clients can see the mutation's effects as soon as the leader has applied it. They cannot
    /// see a flush under the exclusive lease until that lease has ended, and they never see registrations.
    fn shows_others(&self, mutation: &Mutation) -> bool {
        match mutation {
            Mutation::Create { .. }
            | Mutation::Link { .. }
            | Mutation::Unlink { .. }
            | Mutation::RemoveDirectory { .. }
            | Mutation::Rename { .. }
            | Mutation::SetXattr { .. }
            | Mutation::RemoveXattr { .. }
            | Mutation::SetAcl { .. }
            | Mutation::Allocate { .. }
            | Mutation::CopyRange { .. } => true,
            Mutation::SetAttributes { changes, .. } if !changes.was_kept_in_memory() => true,
            Mutation::SetAttributes { inode, .. }
            | Mutation::Commit { inode, .. }
            | Mutation::CommitStored { inode, .. } => {
                !self.files.get(*inode).is_some_and(|file| file.lock().exclusive_lease.owns_memory())
            }
            Mutation::CreateUnnamed { .. }
            | Mutation::Open { .. }
            | Mutation::AcquireExclusive { .. }
            | Mutation::GiveUpExclusive { .. }
            | Mutation::Release { .. }
            | Mutation::SetLock { .. }
            | Mutation::Unlock { .. }
            | Mutation::Accessed { .. }
            | Mutation::Batch { .. }
            | Mutation::ReserveInodes { .. }
            | Mutation::Hold { .. } => false,
        }
    }
}

/// Returns whether a mutation must be sent even if the application's call has timed out. This applies to data that the
/// application wrote earlier, and to resources that it releases.
fn is_owed(mutation: &Mutation) -> bool {
    matches!(
        mutation,
        Mutation::Commit { .. }
            | Mutation::CommitStored { .. }
            | Mutation::GiveUpExclusive { .. }
            | Mutation::Release { .. }
            | Mutation::Unlock { .. }
            | Mutation::Accessed { .. }
    )
}

fn settle(
    leases: &LeaseManager,
    change: LocalMutation,
    mutation: &Mutation,
    before: Before,
    outcome: &Result<Changed, ClientError>,
) {
    let mut cache = leases.lock();
    match outcome {
        Ok(Changed { result: Ok(result), effects }) => {
            // A rename onto another name of the same inode changes nothing. Both names remain, regardless of what the
            // cache had for them.
            let before = if effects.changed.is_empty() { (None, None) } else { before };
            cache.mutation_made(change, effects, NameEffect::of(mutation, result, before));
        }
        Ok(Changed { result: Err(_), .. }) => cache.mutation_refused(change),
        // The session has ended or there is a bug, so the outcome is unknown.
        Err(_) => cache.mutation_unknown(change),
    }
}

/// Updates the files in use whose attributes a mutation by this client has changed. Under the exclusive lease, requests
/// are served from that state.
pub(super) fn update_open_files(files: &OpenFiles, effects: &ChangeEffects) {
    for inode in &effects.changed {
        let Some(file) = files.get(*inode) else { continue };
        let held = effects.held.iter().find(|attributes| attributes.inode == *inode);
        let mut inner = file.lock();
        match held {
            Some(attributes) => inner.merge(*attributes),
            None => inner.mark_stale(),
        }
    }
}
