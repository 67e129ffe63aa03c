//! Labels disks, and answers what a change of the placement would do.

use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::plan::{Change, Outcome};

use crate::errors::invalid;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::namespace::command::Action;
use crate::namespace::feature_level::Feature;

/// Sets or removes the label of disks.
pub(super) async fn label_disks(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    (disks, label): (Vec<DiskId>, Option<DiskLabel>),
) -> Result<(), ServiceError> {
    context.require(Feature::StorageClasses)?;
    if let Some(disk) = disks.iter().find(|disk| leader.chunk_servers.address_of(**disk).is_none()) {
        return Err(invalid(format!("no chunk server has disk {disk}; `cairnctl status --json` lists the disks")));
    }
    context.group.propose(request, Action::LabelDisks { disks, label }).await?;
    leader.reload_chunk_servers(context)
}

/// Returns what a change would do.
pub(super) async fn answer(_context: &Context, _leader: &Leader, _change: Change) -> Result<Outcome, ServiceError> {
    Ok(Outcome)
}
