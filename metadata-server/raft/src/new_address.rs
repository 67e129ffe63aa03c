//! A member that starts at a new address asks the leader to record that address in the group's configuration.
//!
//! Changing an address is safe because a vote belongs to a node ID and an incarnation (the ID of a data directory), not
//! to an address. Every message carries these two values, so a message that reaches the wrong member is never accepted.
//! A change would be unsafe only if a copy of a server ran at the same time as the original. The leader therefore
//! rejects the change if the member still responds at its old address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::TransportError;
use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::typed;
use futures::future::join_all;

use super::handle::RaftHandle;
use super::link::{Link, Network};
use super::membership;
use super::wire::RaftRequest;
use crate::errors::invalid;

/// The time within which a running member responds.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// The timeout of the request to the leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Announces this server's address until the group has recorded it. A server may listen at an address other than the
/// recorded address even though it has not moved. For example, the server may listen on all addresses, or may be behind
/// address translation. The server therefore counts as moved only if `configured` contains the new address and does not
/// contain the recorded address.
pub(super) async fn announce(raft: RaftHandle, network: Arc<Network>, configured: Vec<SocketAddr>) {
    let MetadataMember { node, address, .. } = network.own;
    let mut said = None;
    loop {
        // The first attempt is delayed as well, so that this server has time to read its Raft log and start responding
        // to requests.
        tokio::time::sleep(RETRY_INTERVAL).await;
        let known = raft.known_member(node).map_or(address, |member| member.address);
        if known == address || address.ip().is_unspecified() || raft.has_ended() {
            return;
        }
        if configured.contains(&known) || !configured.contains(&address) {
            tracing::warn!(
                "the group has the address {known} for this server; if the server has moved, replace that address \
                 with {address} in its `metadata` setting"
            );
            return;
        }
        // The request is also sent to this server itself, because this server may be the leader.
        let members = raft.members().into_iter().filter(|member| member.node != node).chain([network.own.clone()]);
        let links: Vec<Link> = members.map(|target| Link::new(network.clone(), target)).collect();
        let asked = links.iter().map(|link| link.send(typed!(RaftRequest::Moved(address)), Vec::new(), TIMEOUT));
        for answer in join_all(asked).await {
            if let Err(TransportError::Refused { error: ServiceError::Invalid { reason }, .. }) = answer
                && said.replace(reason.clone()).as_ref() != Some(&reason)
            {
                tracing::error!(reason, "the leader rejected the new address of this server");
            }
        }
    }
}

/// Verifies and records the new address of a member. Runs on the leader.
pub(super) async fn accept(
    raft: &RaftHandle,
    network: &Arc<Network>,
    node: MetadataNodeId,
    address: SocketAddr,
) -> Result<(), ServiceError> {
    membership::check_leads(raft)?;
    let Some(known) = raft.known_member(node) else {
        return Err(invalid(format!("metadata server {node} is not a member of the group")));
    };
    match raft.members().iter().find(|member| member.address == address) {
        Some(member) if member.node == node => return Ok(()),
        Some(other) => {
            return Err(invalid(format!("{address} is the address of {}; remove that server first", other.name)));
        }
        None => {}
    }
    let moved = MetadataMember { address, ..known.clone() };
    match tokio::join!(answers(network, &known), answers(network, &moved)) {
        (true, _) => Err(invalid(format!(
            "{} still runs at {}; stop the duplicate server at {address}",
            known.name, known.address
        ))),
        (_, false) => Err(invalid(format!("the leader cannot reach {address}; check that the firewall allows UDP"))),
        (false, true) => membership::set_address(raft, moved).await,
    }
}

async fn answers(network: &Arc<Network>, member: &MetadataMember) -> bool {
    let link = Link::new(network.clone(), member.clone());
    link.send(typed!(RaftRequest::Introduce), Vec::new(), ANSWERS_WITHIN).await.is_ok()
}
