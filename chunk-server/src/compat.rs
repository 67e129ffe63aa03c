//! Supports the clients and metadata servers of release 0.1.0, which use `cairn/1`. The rest of the server handles only
//! current messages.

use cairn_net::membership::leader::LeaderError;
use cairn_net::transport::{Answer, TransportError};
use cairn_proto::ids::Generation;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, PutBlock, PutOutcome};
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};

/// Serves a `Put`, which has no generations in its request or its response. `store` stores the blocks.
pub(crate) async fn put<F: Future<Output = Result<Vec<(PutOutcome, Generation)>, ServiceError>>>(
    blocks: Vec<PutBlock>,
    store: impl FnOnce(Vec<PutBlock>, Vec<Generation>) -> F,
) -> Result<Answer, ServiceError> {
    let at_least = vec![Generation(0); blocks.len()];
    let stored = store(blocks, at_least).await?;
    Answer::message(&ChunkReply::Put(stored.into_iter().map(|(outcome, _)| outcome).collect()))
}

/// Converts `message` to an equivalent request that an older leader understands. Returns `None` if there is no
/// equivalent, or if `message` has failed for a reason other than the leader's version.
pub(crate) fn older_request(message: &ChunkControlRequest, error: &LeaderError) -> Option<ChunkControlRequest> {
    let LeaderError::Refused(TransportError::TooOld { .. }) = error else { return None };
    match message {
        ChunkControlRequest::HeartbeatFrom { heartbeat, .. } => Some(ChunkControlRequest::Heartbeat(heartbeat.clone())),
        ChunkControlRequest::TableChanges { known } => Some(ChunkControlRequest::WholeTable { known: *known }),
        ChunkControlRequest::WholeTable { known } => Some(ChunkControlRequest::PartitionTable { known: *known }),
        _ => None,
    }
}

/// Converts the response of an older leader to its current equivalent.
pub(crate) fn current_reply(reply: ChunkControlReply) -> ChunkControlReply {
    match reply {
        ChunkControlReply::Heard { table, tasks, register } => {
            ChunkControlReply::HeardFrom { table, tasks, register, revocations: 0, servers: Vec::new() }
        }
        ChunkControlReply::Table(Some(table)) => ChunkControlReply::WholeTable(Box::new(table.into())),
        other => other,
    }
}
