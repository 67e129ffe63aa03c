//! The addresses at which this server reaches members whose new addresses the group has not recorded yet. This
//! knowledge is kept only in memory. [`super::member_search`] provides it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::admin::MetadataMember;
use parking_lot::Mutex;

/// What this server knows about members that have moved.
#[derive(Default)]
pub(super) struct Whereabouts(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each member as the group has recorded it, with the address at which it was found instead.
    found: BTreeMap<MetadataNodeId, (MetadataMember, SocketAddr)>,
    /// The addresses that members have announced. They are not used until the search has confirmed them.
    announced: BTreeMap<MetadataNodeId, SocketAddr>,
}

impl Whereabouts {
    /// Returns the address to which messages for this member go. A change of the member's record takes precedence.
    pub(super) fn address_of(&self, member: &MetadataMember) -> SocketAddr {
        let state = self.0.lock();
        let found = state.found.get(&member.node).filter(|(recorded, _)| recorded == member);
        found.map_or(member.address, |(_, address)| *address)
    }

    /// Records where a member has responded, and returns whether its messages now go to another address. A new address
    /// is kept until the member's record changes: votes from there may have counted, and whoever responds elsewhere
    /// later may be a copy without them.
    pub(super) fn set(&self, member: &MetadataMember, address: SocketAddr) -> bool {
        let mut state = self.0.lock();
        if address == member.address || state.found.get(&member.node).is_some_and(|(recorded, _)| recorded == member) {
            return false;
        }
        state.found.insert(member.node, (member.clone(), address));
        true
    }

    /// Returns whether any member was found at a new address since this server started.
    pub(super) fn has_found_any(&self) -> bool {
        !self.0.lock().found.is_empty()
    }

    /// Notes the address that a member claims to have.
    pub(super) fn note_announced(&self, member: &MetadataMember, address: SocketAddr) {
        self.0.lock().announced.insert(member.node, address);
    }

    /// Returns the address that a member has claimed last.
    pub(super) fn announced(&self, member: &MetadataMember) -> Option<SocketAddr> {
        self.0.lock().announced.get(&member.node).copied()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::Incarnation;

    use super::*;

    #[test]
    fn a_new_address_is_kept_until_the_record_changes() {
        let [old, new, other] = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let (node, incarnation) = (MetadataNodeId(1), Incarnation(1));
        let member = MetadataMember { node, incarnation, name: "meta1".into(), address: old };
        let whereabouts = Whereabouts::default();
        assert_eq!(
            [old, new, old, other].map(|address| whereabouts.set(&member, address)),
            [false, true, false, false]
        );
        assert_eq!(whereabouts.address_of(&member), new);
        assert_eq!(whereabouts.address_of(&MetadataMember { address: other, ..member }), other);
    }
}
