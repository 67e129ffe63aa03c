//! Commits the buffered changes of a file whose blocks are durable. Each commit is one `Mutation::Flush`.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::extent::{Extent, NewExtent};
use cairn_proto::ids::{Generation, RequestId};
use cairn_proto::protocol::metadata::{Attributes, LoggedOperation, Mutation, MutationResult, Placement};
use cairn_runtime::boxed;
use futures::future::try_join_all;

use super::Writeback;
use crate::backend::unexpected;
use crate::blocks::upload::Refusal;
use crate::cluster::ClientError;
use crate::open_files::dirty_map::Committing;
use crate::open_files::{FileInner, FileState, PendingChanges};

/// What a commit stores besides its extents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum With {
    /// The truncation that precedes them.
    Truncation,
    /// The attribute changes. There are no extents then.
    Attributes,
    Both,
}

/// What a `Flush` that this client has sent takes from the buffer.
pub(super) struct Sent {
    replaces: bool,
    /// The extents, unless the cluster may place them elsewhere.
    written: Vec<Extent>,
    pending: Option<PendingChanges>,
}

/// The flush of a predecessor's changes, whose blocks are durable.
pub(crate) struct Uploaded {
    pub(crate) operation: LoggedOperation,
    parts: Vec<Committing>,
}

impl Uploaded {
    /// Records that the cluster has stored the flush. Otherwise the blocks are discarded with this value.
    pub(crate) fn committed(self) {
        self.parts.iter().for_each(|part| part.upload.committed());
    }
}

/// Returns the mutation that stores extents and other buffered changes, or `None` if there is nothing to store.
fn begin_commit(file: &FileState, extents: Vec<(NewExtent, Generation)>, with: With) -> Option<(Mutation, Sent)> {
    let mut inner = file.lock();
    let (extents, generations): (Vec<_>, Vec<_>) = extents.into_iter().unzip();
    let placement = if with == With::Attributes { Placement::Offsets } else { inner.buffer.placement() };
    let replaces = placement == Placement::Replacement;
    let pending = if with == With::Truncation { None } else { inner.buffer.begin_sending() };
    if extents.is_empty() && !replaces && pending.is_none() {
        return None;
    }
    let may_move = !replaces && placement != Placement::Offsets && !inner.exclusive_lease.owns_memory();
    let written = Vec::from_iter(extents.iter().filter(|_| !may_move).map(|new| new.extent.clone()));
    let ((mtime, clear_suid_sgid), inode) = (inner.buffer.effects_of_commit(), file.inode);
    let changes = pending.map(|pending| Box::new(pending.to_send()));
    let mutation = Mutation::Flush { inode, extents, generations, placement, mtime, clear_suid_sgid, changes };
    Some((mutation, Sent { replaces, written, pending }))
}

impl Writeback {
    /// Commits ranges whose blocks are durable. One mutation suffices, because the dirty map never holds more ranges
    /// than fit into one mutation.
    pub(super) async fn commit_parts(
        &self,
        request: RequestId,
        file: &Arc<FileState>,
        parts: &[Committing],
        with: With,
    ) -> Result<(), ClientError> {
        let committed = loop {
            let answer = self.commit(request, file, parts.iter().filter_map(Committing::extent).collect(), with).await;
            // The loop ends because each retry uses a newer partition table, newer replicas, or the default pool.
            match answer.as_ref().err().and_then(Refusal::of) {
                Some(refusal) => {
                    refusal.apply_to(parts.iter().map(|part| &part.upload));
                    try_join_all(parts.iter().map(|part| self.store(request, file, &part.upload))).await?;
                }
                None => break answer?,
            }
        };
        let Some(committed) = committed else { return Ok(()) };
        parts.iter().for_each(|part| part.upload.committed());
        {
            let mut inner = file.lock();
            inner.buffer.committed(parts);
            self.end_commit(&mut inner, committed);
        }
        self.shared.files.unmark_if_clean(file);
        Ok(())
    }

    /// Sends extents, whose data must be durable or inline. The caller passes the result to [`Self::end_commit`].
    #[boxed]
    pub(super) async fn commit(
        &self,
        request: RequestId,
        file: &FileState,
        extents: Vec<(NewExtent, Generation)>,
        with: With,
    ) -> Result<Option<(Sent, Attributes)>, ClientError> {
        let Some((mutation, sent)) = begin_commit(file, extents, with) else { return Ok(None) };
        if sent.pending.is_some_and(|pending| pending.atime.is_some()) {
            self.access_times.access_time_is_set(file.inode).await;
        }
        let result = self.router.submit(request, mutation).await.and_then(|result| match result {
            MutationResult::Attributes(attributes) => Ok(Some((sent, attributes))),
            _ => Err(unexpected("a flush")),
        });
        result.inspect_err(|_| file.lock().buffer.end_sending(None))
    }

    /// Applies the result of a commit to the file's state.
    pub(super) fn end_commit(&self, inner: &mut FileInner, (sent, attributes): (Sent, Attributes)) {
        match sent.replaces {
            true => self.shared.files.replaced(inner, sent.written, attributes),
            false => self.shared.files.committed(inner, sent.written, attributes),
        }
        inner.buffer.end_sending(sent.pending);
        // A later flush must not take the place of a close and so overtake the operations that only a clean file allows.
        if inner.buffer.is_stored() {
            self.delegations.end_closes(attributes.inode);
        }
    }

    /// Uploads the changes that a predecessor had buffered, and returns the operation that commits them. Returns `None`
    /// after any failure. The caller discards the buffer.
    pub(crate) async fn upload_replayed(&self, request: RequestId, file: &FileState) -> Option<Uploaded> {
        let (uploads, parts) = {
            let mut inner = file.lock();
            let inline = inner.fits_inline();
            let (parts, _) = inner.buffer.begin_flush(inline, Duration::ZERO);
            (inner.buffer.dirty().uploads(), parts)
        };
        try_join_all(uploads.iter().map(|upload| self.store(request, file, upload))).await.ok()?;
        let (mutation, _) =
            begin_commit(file, parts.iter().map(Committing::extent).collect::<Option<_>>()?, With::Both)?;
        file.lock().buffer.end_sending(None);
        let time = self.shared.leases.clock().time_of_day();
        Some(Uploaded { operation: LoggedOperation { time, inode: None, user: None, mutation }, parts })
    }
}
