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
use super::member_search::responds_at;
use super::membership;
use super::wire::RaftRequest;
use crate::errors::invalid;

/// The timeout of the request to the leader.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether this server listens at a configured address that the group has not recorded for it.
pub(super) fn is_unrecorded(raft: &RaftHandle, configured: &[SocketAddr]) -> bool {
    let own = raft.member();
    configured.contains(&own.address) && raft.known_member(own.node).is_some_and(|known| known.address != own.address)
}

/// Announces this server's address until the group has recorded it. A server may listen at an address other than the
/// recorded address even though it has not moved. For example, the server may listen on all addresses, or may be behind
/// address translation. The server therefore counts as moved only if `configured` contains the new address and does not
/// contain the recorded address, unless that may now be the address of another member.
pub(super) async fn announce(raft: RaftHandle, network: Arc<Network>, configured: Vec<SocketAddr>) {
    let MetadataMember { node, address, .. } = network.own;
    let (mut said, mut has_warned) = (None, false);
    loop {
        // The first attempt is delayed as well, so that this server has time to read its Raft log and start responding
        // to requests.
        tokio::time::sleep(RETRY_INTERVAL).await;
        let known = raft.known_member(node).map_or(address, |member| member.address);
        if address.ip().is_unspecified() || raft.has_ended() {
            return;
        }
        if known == address {
            // Until the record is committed, another leader may discard it.
            let metrics = raft.metrics();
            if *metrics.membership_config.log_id() <= metrics.last_applied {
                return;
            }
            continue;
        }
        let is_exchanged = |other: &MetadataMember| other.node != node && [known, address].contains(&other.address);
        let others_have_moved = network.whereabouts.has_found_any() || raft.members().iter().any(is_exchanged);
        if !configured.contains(&address) || (configured.contains(&known) && !others_have_moved) {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    "the group has the address {known} for this server; if the server has moved, replace that \
                     address with {address} in its `metadata` setting"
                );
            }
            continue;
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

/// Verifies and records the new address of a member. Only the leader can do that, but any other server notes the address
/// for its search. The address may be recorded for another member too, which has then moved or is down.
pub(super) async fn accept(
    raft: &RaftHandle,
    network: &Arc<Network>,
    node: MetadataNodeId,
    address: SocketAddr,
) -> Result<(), ServiceError> {
    let known = raft.known_member(node).inspect(|known| network.whereabouts.note_announced(known, address));
    membership::check_leads(raft)?;
    let Some(known) = known else {
        return Err(invalid(format!("metadata server {node} is not a member of the group")));
    };
    if known.address == address {
        return Ok(());
    }
    // The votes of a server that the search has found may have counted already, so the original can no longer return.
    let is_in_use = network.whereabouts.address_of(&known) == address;
    match tokio::join!(responds_at(network, &known, known.address), responds_at(network, &known, address)) {
        (true, _) if !is_in_use => Err(invalid(format!(
            "{} still runs at {}; stop the duplicate server at {address}",
            known.name, known.address
        ))),
        (_, false) => Err(invalid(format!("the leader cannot reach {address}; check that the firewall allows UDP"))),
        (_, true) => membership::set_address(raft, MetadataMember { address, ..known }).await,
    }
}
