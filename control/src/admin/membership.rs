//! Changes the members of the metadata group. A request is repeated until the change is complete. If the leader changes
//! in the meantime, the new leader continues where the previous one stopped.

use std::time::{Duration, Instant};

use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{AdminRequest, ClusterStatus, MetadataMember};
use cairn_proto::typed;

use super::client::{AdminClient, Request};
use super::requests::RETRY_DELAY;
use crate::error::ControlError;
use crate::output;

/// How long to wait for the metadata group to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between progress messages during a long operation.
const NOTE_INTERVAL: Duration = Duration::from_secs(20);

/// Makes the new metadata server a voter in place of the lost server, once the new server has caught up.
pub(crate) async fn replace(
    client: &AdminClient,
    lost: MetadataNodeId,
    new: MetadataMember,
) -> Result<(), ControlError> {
    until_done(client, "replace the metadata server", &typed!(AdminRequest::ReplaceMetadata { lost, new })).await
}

/// Repeats a request to the current leader until the leader completes or rejects it.
pub(crate) async fn until_done(
    client: &AdminClient,
    what: &'static str,
    request: &Request<()>,
) -> Result<(), ControlError> {
    let (mut heard, mut noted) = (Instant::now(), Instant::now());
    loop {
        match client.request(what, request).await {
            Ok(()) => return Ok(()),
            // The change is in progress, and there is no limit on how long it may take.
            Err(ControlError::Refused { error: ServiceError::Unavailable { reason }, .. }) => {
                heard = Instant::now();
                if heard - noted > NOTE_INTERVAL {
                    noted = heard;
                    output::line(format!("Still in progress: {reason}"));
                }
            }
            Err(
                ControlError::Refused { error: ServiceError::NotLeader { .. }, .. } | ControlError::NoResponse { .. },
            ) if heard.elapsed() < LEADER_TIMEOUT => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns the node ID of the metadata server with this name.
pub(crate) fn member_of(status: &ClusterStatus, name: &str) -> Result<MetadataNodeId, ControlError> {
    let members = || status.metadata.iter().map(|seen| &seen.member);
    members().find(|member| member.name == name).map(|member| member.node).ok_or_else(|| ControlError::NoSuchServer {
        name: name.to_owned(),
        known: members().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", "),
    })
}
