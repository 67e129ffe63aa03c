//! What mounts tell of changes that they have made by themselves.

use cairn_common::limits::MAX_STAMP_AHEAD;
use cairn_common::protocol::ServiceError;
use cairn_common::protocol::metadata::Mutation;

use crate::leader::context::{Context, broken};
use crate::namespace::feature_level::{self, OPERATION_LOG_LEVEL};

/// Refuses what members of older programs could not read in the Raft log, and sees to it that the group's time has passed
/// the times of the changes: what others change from here on is later.
pub(super) async fn check(context: &Context, mutation: &Mutation) -> Result<(), ServiceError> {
    if feature_level::in_force(&*context.group.view()).map_err(broken)? < OPERATION_LOG_LEVEL {
        return Err(ServiceError::Invalid { reason: format!("this needs feature level {OPERATION_LOG_LEVEL}") });
    }
    if let Mutation::Batch { operations } = mutation {
        // A mount takes its own clock for right up to a second.
        let latest = context.group.agreed_time().await.plus(2 * MAX_STAMP_AHEAD);
        if let Some(time) = operations.iter().map(|operation| operation.time).filter(|time| *time <= latest).max() {
            context.group.clock().observe(time);
        }
    }
    Ok(())
}
