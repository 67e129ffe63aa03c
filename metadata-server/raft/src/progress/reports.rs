//! Collects the progress of all members.

use std::time::Duration;

use cairn_net::transport::{Transport, ask};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::progress::MemberProgress;
use cairn_proto::typed;
use futures::future::join_all;

use crate::handle::RaftHandle;

/// The timeout of the request to a member.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks every member, including those that answer no heartbeats, because a hanging disk may be the reason.
pub(crate) async fn collect(raft: &RaftHandle, transport: &dyn Transport) -> Vec<MemberProgress> {
    let reports = raft.members().into_iter().map(|member| async move {
        let own = match member.node == raft.member().node {
            true => Some(raft.standing().own()),
            false => ask(transport, member.address, ANSWER_TIMEOUT, &typed!(AdminRequest::Progress)).await.ok(),
        };
        let acknowledgment_wait_ms = raft.standing().acknowledgment_wait_ms(member.node.0);
        MemberProgress { node: member.node, own, acknowledgment_wait_ms }
    });
    join_all(reports).await
}
