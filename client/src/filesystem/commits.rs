//! Commits the buffered changes of a file whose blocks are durable. Each commit is one `Mutation::Flush`.

use std::sync::Arc;

use cairn_proto::extent::{Extent, NewExtent};
use cairn_proto::ids::{Generation, RequestId};
use cairn_proto::protocol::metadata::{Attributes, LoggedOperation, Mutation, MutationResult, Placement};
use cairn_runtime::boxed;

use super::access_times::AccessTimes;
use super::delegations::Delegations;
use super::router::Router;
use super::shared::Shared;
use crate::backend::unexpected;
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
    pub(super) parts: Vec<Committing>,
}

impl Uploaded {
    /// Records that the cluster has stored the flush. Otherwise the blocks are discarded with this value.
    pub(crate) fn committed(self) {
        self.parts.iter().for_each(|part| part.upload.committed());
    }
}

/// Returns the mutation that stores extents and other buffered changes, or `None` if there is nothing to store.
pub(super) fn begin_commit(
    file: &FileState,
    extents: Vec<(NewExtent, Generation)>,
    with: With,
) -> Option<(Mutation, Sent)> {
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

component! {
    /// Sends the commits of all files.
    pub(crate) struct Commits {
        shared: Arc<Shared>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        access_times: Arc<AccessTimes>,
    }
}

impl Commits {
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
            self.delegations.closes().end_closes(attributes.inode);
        }
    }
}
