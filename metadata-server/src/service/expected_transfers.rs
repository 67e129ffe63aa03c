//! Handles the request with which an administrator says how often a directory should receive snapshots.

use std::sync::Arc;

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshot_health::DirectoryHealth;

use super::access_report::resolve_directory;
use crate::errors::invalid;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::snapshots::health;
use crate::namespace::command::{Action, Outcome};

/// Sets or ends the expectation of transfers into a directory, and returns the directory's new state.
pub(super) async fn expect_transfers(
    context: &Context,
    leader: &Arc<Leader>,
    request: RequestId,
    peer: &PeerIdentity,
    (path, within_s): (Vec<u8>, Option<u64>),
) -> Result<DirectoryHealth, ServiceError> {
    if within_s == Some(0) {
        return Err(invalid("the time within which transfers are expected must be at least 1 s"));
    }
    let directory = resolve_directory(context, leader, &path).await?;
    tracing::info!(request = request.0, by = peer.name, %directory, ?within_s, "setting the expectation of transfers");
    match context.group.propose(request, Action::ExpectTransfers { directory, within_s }).await? {
        Outcome::Done => health::report_on(context, leader, directory).await,
        _ => Err(invalid("the directory has been removed in the meantime")),
    }
}
