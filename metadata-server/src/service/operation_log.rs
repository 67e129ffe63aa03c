//! Follows the timestamps of the operation logs that clients send. An operation log contains changes that a client has
//! already made locally.

use cairn_proto::limits::MAX_STAMP_AHEAD;
use cairn_proto::protocol::metadata::Mutation;

use crate::leader::context::Context;

/// Advances the group's clock past the timestamps of a batch's operations, so that subsequent changes by other clients
/// get later timestamps.
pub(super) async fn observe_times(context: &Context, mutation: &Mutation) {
    let Mutation::Batch { operations } = mutation else { return };
    // A client takes timestamps from its own clock, which may be ahead of cluster time. A timestamp advances the
    // group's clock only if the timestamp is at most one second ahead of cluster time.
    let latest = context.group.agreed_time().await.plus(2 * MAX_STAMP_AHEAD);
    if let Some(time) = operations.iter().map(|operation| operation.time).filter(|time| *time <= latest).max() {
        context.group.clock().observe(time);
    }
}
