//! Suspends (temporarily stops using) the cache entries of the inodes that a mutation affects. The suspension begins
//! before the mutation is sent, and ends when the response arrives. This is necessary because other clients see the
//! mutation as soon as the leader has applied it.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Covered, Mutation, OpenMode, Query, QueryResult, Stamp, TakenFor};
use parking_lot::Mutex;

use crate::backend::Backend;
use crate::calls::context::{Deadline, user};
use crate::calls::renamed_inodes;
use crate::cluster::{Changed, ClientError, SenderMemory};
use crate::filesystem::shared::Shared;
use crate::handover::{Outcome, SentMutation, WatchedWrite};
use crate::kernel::kernel_caches::KernelCaches;
use crate::lease::{LocalMutation, MutationScope, NameEffect, NamesBefore};
use crate::lease_manager::LeaseManager;
use crate::open_files::{OpenFiles, OpenReference};

/// The suspended cache entries of one mutation.
pub(super) struct SuspendedEntries {
    leases: Arc<LeaseManager>,
    files: Arc<OpenFiles>,
    kernel: Arc<dyn KernelCaches>,
    /// Whether other clients can see the mutation's effects as soon as the leader has applied it.
    is_visible_at_once: bool,
    /// See [`SenderMemory::is_write_back`].
    is_write_back: bool,
    /// Whether the mutation may remove the last name of a file.
    removes: bool,
    expected_dentries: Vec<TakenFor>,
    /// The user on whose behalf the mutation is made.
    user: Option<u32>,
    /// The write of an application that the mutation commits.
    write: Option<WatchedWrite>,
    /// See [`SenderMemory::record`].
    record: Option<SentMutation>,
    /// The mutation is not sent again after this.
    deadline: Option<Deadline>,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The in-flight mutation, or `None` once the response has arrived.
    change: Option<(LocalMutation, NamesBefore)>,
    covered: Vec<Covered>,
    /// The files that applications have open for reading, possibly without the cluster's knowledge.
    readers: Vec<OpenReference>,
}

impl SuspendedEntries {
    /// Suspends the entries that the mutation is known to affect, so that they are no longer served from memory.
    pub(super) fn begin(
        shared: &Shared,
        mutation: &Mutation,
        is_visible_at_once: bool,
        is_write_back: bool,
        expected_dentries: Vec<TakenFor>,
        (write, record): (Option<WatchedWrite>, Option<SentMutation>),
        deadline: Option<Deadline>,
    ) -> Self {
        let (Shared { leases, files, .. }, kernel) = (shared, shared.kernel());
        let (change, inodes) = {
            let mut cache = leases.lock();
            let before = cache.names_before(mutation, &leases.time());
            let scope = MutationScope::of(mutation, &cache);
            let inodes = scope.inodes.clone();
            ((cache.begin_mutation(scope), before), inodes)
        };
        let suspended = Self {
            leases: leases.clone(),
            files: files.clone(),
            kernel,
            is_visible_at_once,
            is_write_back,
            write,
            record,
            deadline,
            removes: matches!(
                mutation,
                Mutation::Unlink { .. }
                    | Mutation::Rename { .. }
                    | Mutation::Publish(_)
                    | Mutation::PublishFile { .. }
                    | Mutation::RemoveIf { .. }
            ),
            expected_dentries,
            user: user(),
            inner: Mutex::new(Inner { change: Some(change), covered: Vec::new(), readers: Vec::new() }),
        };
        suspended.add(&inodes);
        suspended
    }

    /// Records suspended inodes and their current readers. Any later open of these inodes goes to the cluster, because
    /// their cache entries are already suspended.
    fn add(&self, inodes: &[InodeId]) {
        let mut inner = self.inner.lock();
        for inode in inodes {
            let reader = if self.removes { self.files.reference_reader(*inode) } else { None };
            inner.covered.push(Covered { inode: *inode, open: reader.is_some() });
            inner.readers.extend(reader);
        }
    }

    /// Invalidates the attributes that the kernel may have cached of these inodes.
    pub(super) async fn invalidate_kernel(&self, inodes: &[InodeId]) {
        if !self.is_visible_at_once {
            return;
        }
        let cached = self.leases.lock().kernel_cached_among(inodes, self.leases.time().now);
        for inode in cached {
            self.kernel.invalidate_attributes(inode).await;
        }
    }

    /// Returns the inodes whose entries are suspended.
    pub(super) fn inodes(&self) -> Vec<InodeId> {
        self.inner.lock().covered.iter().map(|covered| covered.inode).collect()
    }

    /// Ends the suspension, and applies the outcome of the mutation to the cache.
    pub(super) fn settle(&self, mutation: &Mutation, outcome: &Result<Changed, ClientError>) {
        let Some((change, before)) = self.inner.lock().change.take() else { return };
        let mut cache = self.leases.lock();
        match outcome {
            Ok(Changed { result: Ok(result), effects }) => {
                renamed_inodes::record(mutation, &effects.changed);
                // A rename onto another name of the same inode changes nothing. Both names remain, regardless of what
                // was cached for those names.
                let before = if effects.changed.is_empty() { (None, None) } else { before };
                cache.mutation_made(change, effects, NameEffect::of(mutation, result, before));
            }
            Ok(Changed { result: Err(_), .. }) => cache.mutation_refused(change),
            // The call has timed out, the session has ended or there is a bug.
            Err(_) => cache.mutation_unknown(change),
        }
    }

    /// Handles files that lost their last name through the mutation while an application had them open. Records that
    /// the leader may have registered this client as a reader of each such file. The leader keeps such a file for this
    /// client instead of deleting it.
    pub(super) async fn register_readers(&self, backend: &dyn Backend, outcome: &Result<Changed, ClientError>) {
        let readers = std::mem::take(&mut self.inner.lock().readers);
        let Ok(Changed { result: Ok(_), effects }) = outcome else { return };
        for reader in readers {
            let inode = reader.file().inode;
            if !effects.changed.contains(&inode) {
                continue;
            }
            let has_name = match effects.held.iter().find(|attributes| attributes.inode == inode) {
                Some(attributes) => attributes.links > 0,
                None => has_name(backend, inode).await,
            };
            if !has_name {
                reader.file().lock().registration(OpenMode::Read).suspect();
            }
        }
    }
}

#[async_trait]
impl SenderMemory for SuspendedEntries {
    fn suspended(&self) -> Vec<Covered> {
        self.inner.lock().covered.clone()
    }

    fn expected_dentries(&self) -> Vec<TakenFor> {
        self.expected_dentries.clone()
    }

    fn user(&self) -> Option<u32> {
        self.user
    }

    fn is_write_back(&self) -> bool {
        self.is_write_back
    }

    fn check_wanted(&self) -> Result<(), ClientError> {
        self.deadline.as_ref().map_or(Ok(()), |deadline| deadline.check("change"))
    }

    fn record(&self) -> Option<&SentMutation> {
        self.record.as_ref()
    }

    fn is_stamped(&self, stamp: Stamp) {
        self.write.iter().for_each(|write| write.set(Outcome::Sent(stamp)));
    }

    fn is_settled(&self, has_succeeded: Option<bool>) {
        let outcome = has_succeeded.map_or(Outcome::Unknown, |yes| if yes { Outcome::Done } else { Outcome::NotDone });
        self.write.iter().for_each(|write| write.set(outcome));
    }

    async fn suspend(&self, mut inodes: Vec<InodeId>) {
        let known = self.inodes();
        inodes.retain(|inode| !known.contains(inode));
        if let Some((change, _)) = &mut self.inner.lock().change {
            self.leases.lock().extend_mutation(change, inodes.clone());
        }
        self.add(&inodes);
        self.invalidate_kernel(&inodes).await;
    }
}

/// Returns true if a file still has a name or has been deleted entirely. In both cases, the leader is not keeping an
/// unlinked file for this client. Returns false if the query fails. The client then later releases a registration that
/// may not exist. The server ignores such a release.
async fn has_name(backend: &dyn Backend, inode: InodeId) -> bool {
    match backend.query(RequestId::random(), Query::Attributes { inode }, false).await.map(|answer| answer.result) {
        Ok(Ok(QueryResult::Attributes(attributes))) => attributes.links > 0,
        Ok(Err(FsError::Stale)) => true,
        _ => false,
    }
}
