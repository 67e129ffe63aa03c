//! The planted bug `PastForgotten`. Every metadata server, even one that is off, appears to tell a starting server that
//! the group is new. A wiped server therefore rejoins under its old node ID.

use std::sync::Arc;

use cairn_meta::raft::records::{Members, MembersAt};
use cairn_meta::raft::wire::{Acquaintance, Envelope, RaftReply, RaftRequest};
use cairn_net::transport::Transport;
use cairn_net::transport::fake::{self, FakeTransport};
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::admin::MetadataMember;

/// Returns a transport that answers on behalf of the other metadata servers that they know nothing about this one.
pub(crate) fn forgetful(inner: Arc<dyn Transport>, members: Vec<MetadataMember>) -> Arc<dyn Transport> {
    FakeTransport::wrapping(inner, move |inner, address, call| {
        let introduces = |envelope: Envelope| matches!(envelope.request, RaftRequest::Introduce);
        let is_question = call.service == Service::Raft && codec::decode(&call.header).is_ok_and(introduces);
        let asked = members.iter().find(|member| is_question && member.address == address).cloned();
        async move {
            let Some(member) = asked else { return inner.call(address, call).await };
            let members = MembersAt { at: None, members: Members { voters: Vec::new(), nodes: Default::default() } };
            let said = Acquaintance { member, has_past: false, known: Vec::new(), held: None, members };
            fake::outcome(address, Ok(RaftReply::Acquaintance(Box::new(said))))
        }
    })
}
