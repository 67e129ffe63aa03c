//! The planted bug `PastForgotten`. Every metadata server, even one that is off, appears to tell a starting server that
//! the group is new. A wiped server therefore rejoins under its old node ID.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use cairn_meta::raft::records::{Members, MembersAt};
use cairn_meta::raft::wire::{Acquaintance, Envelope, RaftReply, RaftRequest};
use cairn_net::transport::{Answer, Call, Transport, TransportError};
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::admin::MetadataMember;

/// Answers on behalf of the other metadata servers that they know nothing about this one.
pub(crate) struct Forgetful {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) members: Vec<MetadataMember>,
}

#[async_trait]
impl Transport for Forgetful {
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        let introduces = |envelope: Envelope| matches!(envelope.request, RaftRequest::Introduce);
        let is_question = call.service == Service::Raft && codec::decode(&call.header).is_ok_and(introduces);
        let asked = self.members.iter().find(|member| is_question && member.address == address);
        let Some(member) = asked.cloned() else { return self.transport.call(address, call).await };
        let members = MembersAt { at: None, members: Members { voters: Vec::new(), nodes: Default::default() } };
        let said = Acquaintance { member, has_past: false, remembers: true, known: Vec::new(), held: None, members };
        Answer::message(&RaftReply::Acquaintance(Box::new(said)))
            .map_err(|error| TransportError::Refused { address, error })
    }
}
