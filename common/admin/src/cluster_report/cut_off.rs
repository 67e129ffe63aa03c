//! The clients that cannot reach running chunk servers. The JSON field names are a stable interface.

use std::net::SocketAddr;

use cairn_proto::ids::{ChunkNodeId, SessionId};
use cairn_proto::protocol::admin::ClusterStatus;
use cairn_proto::protocol::client_condition::ClientCondition;
use serde::Serialize;

/// A client that cannot reach some chunk servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CutOffView {
    /// The client's session.
    pub session: u64,
    /// The client's host and mount point.
    pub client: String,
    /// The servers.
    pub servers: Vec<UnreachableView>,
}

/// A running chunk server that a client cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UnreachableView {
    /// The name of the server.
    pub name: String,
    /// The address that the server listens on.
    pub address: SocketAddr,
}

impl CutOffView {
    /// Returns the clients with open sessions that cannot reach a server.
    pub(super) fn all(status: &ClusterStatus, conditions: &[(SessionId, ClientCondition)]) -> Vec<Self> {
        let server = |node: &ChunkNodeId| {
            let server = status.chunk.iter().find(|server| server.node == *node)?;
            Some(UnreachableView { name: server.name.clone(), address: server.address })
        };
        let view = |(session, condition): &(SessionId, ClientCondition)| {
            let servers = Some(Vec::from_iter(condition.unreachable.iter().filter_map(server)));
            let servers = servers.filter(|servers| !servers.is_empty())?;
            let client = status.sessions.iter().find(|known| known.session == *session)?.client.clone();
            Some(Self { session: session.0, client, servers })
        };
        conditions.iter().filter_map(view).collect()
    }
}
