//! Reports the state of defragmentation to administrators.

use std::sync::Arc;

use cairn_admin::cluster_report::counted;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::defrag::{DefragStatus, MAX_COUNTED};

use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::defrag::{deferred, queue};

/// Returns the number of ranges that cannot be merged because snapshots share them, at most [`MAX_COUNTED`].
pub(crate) async fn count_shared(context: &Context) -> Result<u64, ServiceError> {
    let view = context.group.view();
    read_state(move || deferred::count(&*view, MAX_COUNTED)).await
}

/// Returns the state of defragmentation.
pub(crate) async fn report(context: &Arc<Context>, leader: &Leader) -> Result<DefragStatus, ServiceError> {
    let view = context.fresh_view().await?;
    let (enabled, queued) = read_state(move || {
        let queued = queue::items(&*view, None, MAX_COUNTED as usize)?.len() as u64;
        Ok((queue::is_enabled(&*view)?, queued))
    })
    .await?;
    let waits_for = if !enabled {
        None
    } else if queued > 0 {
        leader.defrag.failure.lock().as_ref().map(ToString::to_string)
    } else {
        let shared = count_shared(context).await?;
        let ranges = counted(shared, "fragmented range");
        (shared > 0).then(|| format!("snapshots share {ranges}; the work continues when these snapshots are deleted"))
    };
    let done = *leader.defrag.done.lock();
    Ok(DefragStatus { enabled, queued, waits_for, done })
}
