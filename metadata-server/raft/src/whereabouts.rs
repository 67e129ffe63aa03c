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
    has_found_any: bool,
}

impl Whereabouts {
    /// Returns the address to which messages for this member go. A change of the member's record takes precedence.
    pub(super) fn address_of(&self, member: &MetadataMember) -> SocketAddr {
        let state = self.0.lock();
        let found = state.found.get(&member.node).filter(|(recorded, _)| recorded == member);
        found.map_or(member.address, |(_, address)| *address)
    }

    /// Records where a member has responded.
    pub(super) fn set(&self, member: &MetadataMember, address: SocketAddr) {
        let mut state = self.0.lock();
        state.has_found_any |= address != member.address;
        state.found.insert(member.node, (member.clone(), address));
    }

    /// Returns whether any member was found at a new address since this server started.
    pub(super) fn has_found_any(&self) -> bool {
        self.0.lock().has_found_any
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
