//! Determines whether defragmentation may rewrite data now, and reports its state to administrators.

use std::sync::Arc;

use cairn_admin::cluster_report::counted;
use cairn_proto::ids::SessionId;
use cairn_proto::protocol::defrag::{DefragStatus, MAX_COUNTED};
use cairn_proto::protocol::programs::Program;
use cairn_proto::protocol::{ServiceError, WireVersion};

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::cluster;
use crate::namespace::defrag::{deferred, queue};
use crate::namespace::feature_level::{Feature, Features};

/// Checks that every client is new enough to find data that has moved to another block. An older client would report an
/// I/O error for such data. If the check passes, returns the ID of the newest session. Otherwise returns a message that
/// names the client to upgrade.
pub(super) fn check_clients(context: &Context, leader: &Leader) -> Result<Result<SessionId, String>, ServiceError> {
    let view = context.group.view();
    let newest = queue::newest_session(&*view).map_err(broken)?;
    let is_new =
        |program: Program| [WireVersion::V1, WireVersion::V2].iter().all(|old| program.wire != old.to_string());
    for record in cluster::sessions(&*view).map_err(broken)? {
        if !leader.client_releases.of(record.session).is_some_and(is_new) {
            let client = record.client;
            return Ok(Err(format!("the client {client} has not reported version 0.3.0 or later; upgrade it")));
        }
    }
    Ok(Ok(newest))
}

/// Returns the number of ranges that cannot be merged because snapshots share them, at most [`MAX_COUNTED`].
pub(crate) async fn count_shared(context: &Context, leader: &Leader) -> Result<u64, ServiceError> {
    let view = context.group.view();
    let deferred = read_state(move || deferred::count(&*view, MAX_COUNTED)).await?;
    Ok((deferred + *leader.defrag.shared_in_queue.lock()).min(MAX_COUNTED))
}

/// Returns the state of defragmentation.
pub(crate) async fn report(context: &Arc<Context>, leader: &Leader) -> Result<DefragStatus, ServiceError> {
    let view = context.fresh_view().await?;
    let (features, enabled, scanning, queued) = read_state(move || {
        let queued = queue::items(&*view, None, MAX_COUNTED as usize)?.len() as u64;
        Ok((Features::read(&*view)?, queue::is_enabled(&*view)?, queue::is_scanning(&*view)?, queued))
    })
    .await?;
    let shared_in_queue = *leader.defrag.shared_in_queue.lock();
    let waits_for = if !features.has(Feature::Defragmentation) {
        let level = Feature::Defragmentation.level();
        Some(format!("the cluster needs feature level {level}; raise it with `cairnctl feature-level --raise`"))
    } else if !enabled {
        None
    } else if scanning || queued > shared_in_queue {
        check_clients(context, leader)?.err().or_else(|| leader.defrag.failure.lock().as_ref().map(ToString::to_string))
    } else {
        let shared = count_shared(context, leader).await?;
        let ranges = counted(shared, "fragmented range");
        (shared > 0).then(|| format!("snapshots share {ranges}; the work continues when these snapshots are deleted"))
    };
    let done = *leader.defrag.done.lock();
    Ok(DefragStatus { enabled, scanning, queued, waits_for, done })
}
