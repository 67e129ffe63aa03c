//! Changes the attributes and extended attributes of inodes, and truncates files. A change that conflicts with buffered
//! writes is applied after those writes.

mod permissions;
mod ranges;
mod rewrites;

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::{DataVersion, InodeId, RequestId};
use cairn_proto::limits::{FILE_MAX_BYTES, XATTR_VALUE_MAX_BYTES};
use cairn_proto::mode::CAPABILITY_XATTR;
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, Attributes, Mutation, MutationResult, OpenMode, TimeChange, XattrMode,
};
use cairn_proto::protocol::{FsError, Typed};
use cairn_proto::typed;
use cairn_runtime::boxed;

use super::Caller;
use super::access_times::AccessTimes;
use super::cache::MetadataCache;
use super::delegations::Delegations;
use super::lookups::Lookups;
use super::reads::extents::LiveExtents;
use super::registrations::Registrations;
use super::router::Router;
use super::shared::Shared;
use super::writeback::Writeback;
use crate::calls::outcomes;
use crate::cluster::ClientError;
use crate::open_files::extent_map::ExtentChange;
use crate::open_files::{FileState, Ordered, PendingChanges, at_end};
use crate::xattrs::xattr_names::check_name;

/// Returns how a mutation has changed a file's extents. `done` is the completed length of its range, and `old_size` is
/// the file's former size, if that is known.
fn change_of(mutation: &Mutation, done: u64, old_size: Option<u64>) -> Option<ExtentChange> {
    let zeroed = |range| ExtentChange::Zeroed([range, old_size.map_or(0..0, |old_size| old_size..u64::MAX)]);
    match *mutation {
        Mutation::SetAttributes { changes, .. } => {
            changes.size.filter(|new| old_size.is_some_and(|old| old != *new)).map(|size| zeroed(size..u64::MAX))
        }
        _ if done == 0 => None,
        Mutation::Allocate { mode: AllocateMode::Fill, .. } => Some(zeroed(0..0)),
        Mutation::Allocate { offset, .. } => Some(zeroed(offset..offset.saturating_add(done))),
        Mutation::CopyRange { offset, .. }
        | Mutation::CopyFromSnapshot { offset, .. }
        | Mutation::CopyFromTrash { offset, .. } => Some(ExtentChange::Copied(offset..offset.saturating_add(done))),
        _ => None,
    }
}

component! {
    /// Changes existing inodes in all ways other than writes and namespace operations.
    pub struct Updates {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        access_times: Arc<AccessTimes>,
        lookups: Arc<Lookups>,
        registrations: Arc<Registrations>,
        writeback: Arc<Writeback>,
    }
}

impl Updates {
    /// Changes attributes. The file's dirty bytes are committed first, because a later commit would change the mtime,
    /// mode and size again. Even the dirty bytes that a truncation will cut off are committed, because another client
    /// may read those bytes before the cluster has applied the truncation.
    #[boxed]
    pub async fn set_attributes(
        &self,
        caller: Caller,
        inode: InodeId,
        changes: AttributeChanges,
    ) -> Result<Attributes, ClientError> {
        if changes.size.is_some_and(|size| size > FILE_MAX_BYTES) {
            return Err(FsError::FileTooBig.into());
        }
        let request = caller.request;
        if matches!(changes.atime, Some(TimeChange::At(_))) {
            self.access_times.remember_chosen(inode);
        }
        if let Some(shown) = self.set_in_memory(caller, inode, &changes) {
            return Ok(shown);
        }
        if changes.atime.is_some() {
            self.access_times.access_time_is_set(inode).await;
        }
        match self.change_attributes(request, inode, typed!(Mutation::SetAttributes { inode, changes })).await {
            Err(ClientError::Fs(FsError::Stale)) => self
                .cache
                .gone(inode)
                .and_then(|_| self.cache.unlinked().change(inode, &changes))
                .ok_or(FsError::Stale.into()),
            Ok(emptied) if changes.size == Some(0) => {
                self.end_losses(caller, inode);
                Ok(emptied)
            }
            result => result,
        }
    }

    /// Works like [`Self::set_attributes`] for a change that names no descriptor, as that of `open` with O_TRUNC.
    #[boxed]
    pub async fn set_by_name(
        &self,
        caller: Caller,
        inode: InodeId,
        changes: AttributeChanges,
    ) -> Result<Attributes, ClientError> {
        let AttributeChanges { mtime, clear_suid_sgid, .. } = changes;
        let mtime = mtime.filter(|time| *time == TimeChange::Now);
        let empties = AttributeChanges { size: Some(0), mtime, clear_suid_sgid, ..AttributeChanges::default() };
        let has_writer = |file: &Arc<FileState>| file.lock().registration(OpenMode::Write).is_used();
        if changes == empties
            && !outcomes::has_applied()
            && let Some(file) = self.shared.files.get(inode).filter(has_writer)
            && self.lookups.attributes(caller.request, inode).await?.size > 0
            && let Some(shown) = rewrites::buffer_truncation(self, caller, &file, !clear_suid_sgid).await?
        {
            self.end_losses(caller, inode);
            return Ok(shown);
        }
        self.set_attributes(caller, inode, changes).await
    }

    /// Nothing can build on the lost changes of a file that an application has emptied.
    fn end_losses(&self, caller: Caller, emptied: InodeId) {
        if self.shared.files.losses.take(emptied, caller.user()) {
            self.shared.files.losses.note_reported(emptied);
        }
    }

    /// Flushes an inode's buffered changes, and then submits a mutation that returns its new attributes.
    #[boxed]
    async fn change_attributes(
        &self,
        request: RequestId,
        inode: InodeId,
        mutation: Typed<Mutation, Attributes>,
    ) -> Result<Attributes, ClientError> {
        let resizes = matches!(&mutation.message, Mutation::SetAttributes { changes, .. } if changes.size.is_some());
        let file = self.shared.files.get(inode).filter(|file| resizes || file.is_dirty());
        let Some(file) = file else {
            return Ok(self.cache.observe(self.router.apply(request, mutation).await?));
        };
        let _truncation = resizes.then(|| {
            file.lock().pages.truncates(true);
            at_end(&*file, |inner| inner.pages.truncates(false))
        });
        Ok(file.observe(self.change_after_writes(request, &file, mutation).await?))
    }

    /// Submits a change to a file's data or length, after all earlier writes.
    async fn change_after_writes<T>(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        mutation: Typed<Mutation, T>,
    ) -> Result<T, ClientError> {
        self.change_in_order(request, &self.lock_and_flush(request, file).await?, mutation).await
    }

    /// Takes the next place in the order of a file's changes, and commits the earlier writes.
    async fn lock_and_flush<'f>(
        &self,
        request: RequestId,
        file: &'f Arc<FileState>,
    ) -> Result<Ordered<'f>, ClientError> {
        let ordered = self.delegations.hurry(file.ordering()).await;
        // Most errors of the flush are ignored here. If data was permanently lost, fsync or close reports the loss. If
        // the flush lacked disk space, the requested change (such as a truncation) may free that space.
        let flushed = self.writeback.flush_locked(request, &file.changing().lock().await).await;
        if let Err(error @ (ClientError::TimedOut { .. } | ClientError::SessionEnded { .. })) = flushed {
            return Err(error);
        }
        LiveExtents { shared: &self.shared, router: &self.router, request, file }.load_for_pages().await?;
        Ok(ordered)
    }

    /// Submits a change to a file's data or length, with the guard from [`Self::lock_and_flush`].
    async fn change_in_order<T>(
        &self,
        request: RequestId,
        file: &Ordered<'_>,
        Typed { message: mutation, expected }: Typed<Mutation, T>,
    ) -> Result<T, ClientError> {
        let size = if let Mutation::SetAttributes { changes, .. } = &mutation { changes.size } else { None };
        let leased = {
            let inner = file.lock();
            inner.known.version().filter(|_| inner.exclusive_lease.is_held()).zip(Some(inner.known.size()))
        };
        let result = self.router.submit(request, mutation.clone()).await?;
        // The new attributes are merged while the `ordering` lock is still held, so that the next change of the file
        // sees them.
        if let MutationResult::Attributes(fresh) | MutationResult::Ranged { attributes: fresh, .. } = &result {
            let mut inner = file.lock();
            // A range operation always leads to the next data version, and a truncation only if it changes the size.
            let previous = DataVersion(fresh.data_version.0.saturating_sub(1));
            let done = if let MutationResult::Ranged { done, .. } = result { done } else { 0 };
            // The lease may have run out meanwhile, but the session would have ended before another client's change.
            let is_leased = inner.exclusive_lease.owns_memory();
            // If a recall is committing, the version may be the result of that commit.
            let is_alone = is_leased && file.changing().try_lock().is_some();
            let old_size = leased.filter(|(version, _)| is_alone && *version == previous).map(|(_, size)| size);
            let change = change_of(&mutation, done, old_size);
            if change.is_some() && is_leased {
                inner.changed_by_kernel(previous, fresh.size);
            }
            inner.merge(*fresh);
            // The extents must still show what the kernel's pages contain if the lease ends before these are dropped.
            change.into_iter().for_each(|change| inner.extents.changed(fresh.data_version, change));
            size.into_iter().for_each(|size| inner.pages.truncated(size));
            inner.pages.note_own_change();
            if sets_mtime(&mutation) {
                // Data that could not be stored for lack of space is committed later.
                inner.buffer.mtime_is_set();
            }
        }
        self.shared.files.note_changes(file);
        Ok(expected.of(result)?)
    }

    /// Buffers attribute changes under the exclusive lease until the next flush. Returns `None` if the changes cannot
    /// be buffered. A change of the file's length is not among them.
    fn set_in_memory(&self, caller: Caller, inode: InodeId, changes: &AttributeChanges) -> Option<Attributes> {
        let file = self.shared.files.get(inode)?;
        let shown = {
            let mut inner = file.lock();
            let time = self.shared.leases.time();
            let known = inner
                .known
                .certain()
                .filter(|_| inner.exclusive_lease.may_buffer(&time) && self.cache.may_answer_exclusively(inode, &inner))
                .filter(|known| inner.buffer.takes_changes() && PendingChanges::may_wait(changes, known))
                .filter(|known| self.cache.may_keep_changes(&inner.shown(*known), changes))?;
            if changes.atime.is_some() {
                inner.known.access_time_is_set();
            }
            let before = inner.shown(known).ctime;
            inner.buffer.add_changes(caller.user(), changes, self.shared.leases.clock().time_of_day(), before);
            inner.shown(known)
        };
        self.shared.files.mark_dirty(&file);
        Some(shown)
    }

    /// Sets an extended attribute.
    #[boxed]
    pub async fn set_xattr(
        &self,
        caller: Caller,
        inode: InodeId,
        name: Bytes,
        value: Bytes,
        mode: XattrMode,
    ) -> Result<(), ClientError> {
        check_name(&name)?;
        if value.len() > XATTR_VALUE_MAX_BYTES {
            return Err(FsError::TooBig.into());
        }
        if name == CAPABILITY_XATTR {
            // Earlier writes are flushed first, because committing them later would remove the new file capability.
            self.writeback.flush_inode(caller.request, inode).await?;
        }
        self.cache.mark_capability_stale(inode);
        let result = self.change_xattr(caller.request, inode, Mutation::SetXattr { inode, name, value, mode }).await;
        self.cache.mark_capability_stale(inode);
        result
    }

    /// Removes an extended attribute.
    #[boxed]
    pub async fn remove_xattr(&self, caller: Caller, inode: InodeId, name: Bytes) -> Result<(), ClientError> {
        check_name(&name)?;
        self.change_xattr(caller.request, inode, Mutation::RemoveXattr { inode, name }).await
    }

    /// Submits a change of an extended attribute. The change must not overlap with a flush of buffered attribute
    /// changes. If the cluster applied that flush second, the ctime would change again after this call has returned.
    async fn change_xattr(&self, request: RequestId, inode: InodeId, mutation: Mutation) -> Result<(), ClientError> {
        let file = self.shared.files.get(inode).filter(|file| file.lock().buffer.pending().is_some());
        let _ordering = match &file {
            Some(file) => Some(self.delegations.hurry(file.ordering()).await),
            None => None,
        };
        let result = self.router.submit(request, mutation).await;
        result.map(drop).map_err(|error| self.cache.unless_removed_directory(inode, error))
    }

    /// Removes a file's capabilities, which must happen before a write may be buffered. Linux itself removes
    /// capabilities for writes through the page cache, but the client cannot rely on that. Linux queries the
    /// capabilities only once, and another client may have set capabilities after that query.
    pub(super) async fn remove_capability(&self, caller: Caller, file: &FileState) -> Result<(), ClientError> {
        let asked = {
            let mut inner = file.lock();
            if inner.known.is_without_capability() {
                return Ok(());
            }
            inner.known.marks()
        };
        let name = Bytes::from_static(CAPABILITY_XATTR);
        let taken = match self.lookups.xattr(caller, file.inode, name.clone()).await {
            Ok(_) => self.remove_xattr(caller, file.inode, name).await,
            Err(error) => Err(error),
        };
        match taken {
            Ok(()) | Err(ClientError::Fs(FsError::NoAttribute)) => {}
            Err(error) => return Err(error),
        }
        file.lock().known.confirm_no_capability(asked);
        Ok(())
    }
}

/// Returns whether a mutation sets the file's modification time.
fn sets_mtime(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::SetAttributes { changes, .. } => changes.size.is_some() || changes.mtime.is_some(),
        Mutation::Allocate { .. }
        | Mutation::CopyRange { .. }
        | Mutation::CopyFromSnapshot { .. }
        | Mutation::CopyFromTrash { .. } => true,
        _ => false,
    }
}
