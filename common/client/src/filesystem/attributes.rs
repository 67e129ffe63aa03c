//! Reads and changes attributes, and truncates files.

use std::sync::Arc;

use crate::cluster::ClientError;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::limits::FILE_MAX_BYTES;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AttributeChanges, Attributes, Mutation, MutationResult, Query, QueryResult, Statfs,
};
use tokio::time::Instant;

use super::{Caller, Filesystem};
use crate::backend::unexpected;
use crate::open_files::{FileState, PendingChanges};

impl Filesystem {
    /// Returns the attributes of an inode.
    pub async fn attributes(&self, request: RequestId, inode: InodeId) -> Result<Attributes, ClientError> {
        if let Some(attributes) = self.try_attributes(inode) {
            return Ok(attributes);
        }
        // The counter is read before the query, so that a commit that overtakes the response is detected.
        let file = self.files.get(inode).map(|file| {
            let stale_marks = file.lock().stale_marks();
            (file, stale_marks)
        });
        let fresh = match self.query(request, Query::Attributes { inode }).await {
            Ok(QueryResult::Attributes(fresh)) => fresh,
            Ok(_) => return Err(unexpected("a query for attributes")),
            Err(error) => return self.unlinked_or(inode, error),
        };
        Ok(match file {
            Some((file, stale_marks)) => file.observe_answer(fresh, stale_marks),
            None => self.observe(fresh),
        })
    }

    /// Returns the attributes of a removed inode that is still in use, if the error is `Stale`. Otherwise returns the
    /// error.
    fn unlinked_or(&self, inode: InodeId, error: ClientError) -> Result<Attributes, ClientError> {
        match error {
            ClientError::Fs(FsError::Stale) => self.unlinked.gone(inode).ok_or(error),
            _ => Err(error),
        }
    }

    /// Changes attributes. The file's dirty bytes are committed first, because a later commit would change the mtime,
    /// mode and size again. This includes bytes beyond a new size, because another client may read them until the
    /// cluster has truncated the file.
    pub async fn set_attributes(
        self: &Arc<Self>,
        caller: Caller,
        inode: InodeId,
        changes: AttributeChanges,
    ) -> Result<Attributes, ClientError> {
        if changes.size.is_some_and(|size| size > FILE_MAX_BYTES) {
            return Err(FsError::FileTooBig.into());
        }
        let request = caller.request;
        if let Some(shown) = self.set_in_memory(inode, &changes) {
            return Ok(shown);
        }
        if changes.atime.is_some() {
            self.access_time_is_set(inode).await;
        }
        match self.change_attributes(request, inode, Mutation::SetAttributes { inode, changes }).await {
            Err(ClientError::Fs(FsError::Stale)) => self
                .unlinked
                .gone(inode)
                .and_then(|_| self.unlinked.change(inode, &changes))
                .ok_or(FsError::Stale.into()),
            result => result,
        }
    }

    /// Flushes an inode's buffered changes, and then submits a mutation that returns its new attributes.
    pub(super) async fn change_attributes(
        self: &Arc<Self>,
        request: RequestId,
        inode: InodeId,
        mutation: Mutation,
    ) -> Result<Attributes, ClientError> {
        let resizes = matches!(&mutation, Mutation::SetAttributes { changes, .. } if changes.size.is_some());
        let file = self.files.get(inode).filter(|file| resizes || file.is_dirty());
        let Some(file) = file else {
            let result = self.submit(request, mutation).await?;
            return attributes_of(result).map(|fresh| self.observe(fresh));
        };
        let fresh = attributes_of(self.change_behind_writes(request, &file, mutation).await?)?;
        Ok(file.observe(fresh))
    }

    /// Submits a change to a file's data or length, after all earlier writes.
    pub(super) async fn change_behind_writes(
        self: &Arc<Self>,
        request: RequestId,
        file: &Arc<FileState>,
        mutation: Mutation,
    ) -> Result<MutationResult, ClientError> {
        let _ordering = self.log.hurry(&file.ordering).await;
        {
            let _changing = file.changing.lock().await;
            // fsync or close reports data that is permanently lost. This call continues, because it may free the
            // missing space.
            let flushed = self.flush_locked(request, file).await;
            if let Err(error @ (ClientError::TimedOut { .. } | ClientError::SessionFenced { .. })) = flushed {
                return Err(error);
            }
        }
        let sets_mtime = sets_mtime(&mutation);
        let result = self.submit(request, mutation).await?;
        // The attributes must be merged before a later change of the file can begin.
        if let MutationResult::Attributes(fresh) | MutationResult::Ranged { attributes: fresh, .. } = &result {
            let mut inner = file.lock();
            inner.merge(*fresh);
            // Data that could not be stored for lack of space is committed later, and must not overwrite the new mtime.
            inner.local_mtime = inner.local_mtime.filter(|_| !sets_mtime);
        }
        Ok(result)
    }

    /// Buffers attribute changes under the exclusive lease until the next flush. Returns `None` if they cannot be
    /// buffered, which is always the case for a change of the length.
    pub(super) fn set_in_memory(&self, inode: InodeId, changes: &AttributeChanges) -> Option<Attributes> {
        let file = self.files.get(inode)?;
        let shown = {
            let mut inner = file.lock();
            let time = self.leases.time();
            let known = inner
                .certain()
                .filter(|_| inner.exclusive_lease.may_buffer(&time) && self.may_answer_exclusively(inode, &inner))
                .filter(|known| !inner.is_writing_directly && PendingChanges::may_wait(changes, known))
                .filter(|known| self.may_keep_changes(&inner.shown(*known), changes))?;
            if changes.atime.is_some() {
                inner.access_time_is_set();
            }
            let before = inner.shown(known).ctime;
            inner.pending.get_or_insert_default().add(changes, self.leases.clock().time_of_day(), before);
            inner.dirty_since.get_or_insert_with(Instant::now);
            inner.shown(known)
        };
        self.files.mark_dirty(&file);
        Some(shown)
    }

    /// Returns the usage of space and inodes.
    pub async fn statfs(&self, caller: Caller) -> Result<Statfs, ClientError> {
        match self.query(caller.request, Query::Statfs).await? {
            QueryResult::Statfs(statfs) => Ok(statfs),
            _ => Err(unexpected("statfs")),
        }
    }
}

fn attributes_of(result: MutationResult) -> Result<Attributes, ClientError> {
    match result {
        MutationResult::Attributes(attributes) => Ok(attributes),
        _ => Err(unexpected("a change of attributes")),
    }
}

/// Returns whether a mutation sets the file's modification time.
fn sets_mtime(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::SetAttributes { changes, .. } => changes.size.is_some() || changes.mtime.is_some(),
        Mutation::Allocate { .. } | Mutation::CopyRange { .. } => true,
        _ => false,
    }
}
