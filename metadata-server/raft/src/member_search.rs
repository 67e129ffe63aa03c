//! Finds the members that have moved while the group had no leader. Only a leader can record a new address
//! ([`super::new_address`]), so after a move of most servers, they must first reach each other without that record.
//!
//! A server asks who responds at the configured addresses, and at those that its peers name. It uses a new address
//! under the same condition as the leader: the member responds there, but not at its recorded address. A member that
//! has responded at its recorded address is never searched for again, so a copy cannot stand in for it later.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::typed;
use futures::future::join_all;

use super::handle::RaftHandle;
use super::link::Network;
use super::wire::{Acquaintance, MemberIncarnation, RaftRequest};

/// The time within which a running member responds.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// The interval between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Searches until every other member has responded at its recorded address.
pub(super) async fn run(raft: RaftHandle, network: Arc<Network>, configured: Vec<SocketAddr>) {
    let (mut settled, mut named) = (BTreeSet::from([network.own.node]), BTreeSet::new());
    let whereabouts = &network.whereabouts;
    loop {
        tokio::time::sleep(ROUND_INTERVAL).await;
        let members = raft.members();
        let (present, missing): (Vec<_>, Vec<_>) = members.iter().partition(|member| settled.contains(&member.node));
        if missing.is_empty() || raft.has_ended() {
            return;
        }
        let mut addresses: BTreeSet<SocketAddr> = configured.iter().copied().chain(named).collect();
        for member in &missing {
            addresses.extend([member.address, whereabouts.address_of(member)]);
            addresses.extend(whereabouts.announced(member));
        }
        addresses.remove(&network.own.address);
        for member in present.iter().filter(|member| member.node != network.own.node) {
            addresses.remove(&member.address);
        }
        let ask = async |address| Some((address, responder(&network, address).await?));
        let answers: BTreeMap<_, _> = join_all(addresses.into_iter().map(ask)).await.into_iter().flatten().collect();
        if answers.values().any(|said| !members.iter().any(|member| is_same(member, &said.member))) {
            // The stranger may belong to a group that has superseded this one.
            network.refused.notify_one();
        }
        let others_records = answers.values().flat_map(|said| said.members.members.nodes.values());
        named = others_records.map(|member| member.address).collect();
        let located = join_all(missing.iter().map(|member| locate(&network, member, &answers))).await;
        for (member, address) in missing.into_iter().zip(located) {
            let Some(address) = address else { continue };
            if address == member.address {
                settled.insert(member.node);
            } else if whereabouts.set(member, address) {
                tracing::info!(name = %member.name, recorded = %member.address, %address, "found a metadata server at a new address");
            }
        }
    }
}

/// Chooses the member's address from the responses of one round.
async fn locate(
    network: &Network,
    member: &MetadataMember,
    answers: &BTreeMap<SocketAddr, Acquaintance>,
) -> Option<SocketAddr> {
    let is_at = |address: &SocketAddr| answers.get(address).is_some_and(|said| is_same(member, &said.member));
    if let Some(address) = [member.address, network.whereabouts.address_of(member)].into_iter().find(is_at) {
        return Some(address);
    }
    // A server that is reached at another address than the one it listens on will never ask to have that one recorded.
    let (new, _) = answers.iter().find(|(address, said)| is_at(address) && said.member.address == **address)?;
    // The original gets a second chance. This also lets the server at the new address finish its introduction first.
    Some(if responds_at(network, member, member.address).await { member.address } else { *new })
}

/// Returns whether the member responds at this address.
pub(super) async fn responds_at(network: &Network, member: &MetadataMember, address: SocketAddr) -> bool {
    responder(network, address).await.is_some_and(|said| is_same(member, &said.member))
}

async fn responder(network: &Network, address: SocketAddr) -> Option<Acquaintance> {
    let introduce = typed!(RaftRequest::Introduce);
    let reply = network.send((MemberIncarnation::ANYONE, address), introduce.message, Vec::new(), ANSWERS_WITHIN).await;
    introduce.expected.of(reply.ok()?).ok()
}

fn is_same(one: &MetadataMember, other: &MetadataMember) -> bool {
    MemberIncarnation::of(one) == MemberIncarnation::of(other)
}
