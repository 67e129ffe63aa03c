//! Falls back to older requests when a server runs an earlier version of Cairn. The transport fails with `TooOld`
//! instead of sending a request that the server does not support. The functions here then send the older equivalent and
//! convert the response, so their callers handle only current messages.

use std::net::SocketAddr;

use bytes::Bytes;
use cairn_net::transport::TransportError;
use cairn_proto::ids::{Generation, TableEpoch};
use cairn_proto::protocol::access::{Grant, KnownGrant};
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, PutBlock, PutOutcome};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, Query};
use cairn_proto::typed;

use super::error::{ClientError, one_per_block};

impl ClientError {
    /// Returns whether the request was not sent because the metadata leader does not support it.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Self::TooOld { .. })
    }

    /// Returns whether a mutation was not proposed, because the leader is too old or the feature level is too low.
    pub(crate) fn needs_newer_cluster(&self) -> bool {
        matches!(self, Self::TooOld { .. } | Self::Protocol { .. })
    }

    /// If the leader is too old or the feature level too low, returns an unsupported error that names the remedy.
    pub(crate) fn requiring_level(self, what: &str, level: u32) -> Self {
        let is_level = matches!(&self, Self::Protocol { reason } if reason.contains("requires feature level"));
        if !is_level && !self.is_unsupported() {
            return self;
        }
        let remedy = "upgrade all metadata servers, and run `cairnctl feature-level --raise`";
        Self::TooOld { reason: format!("{what} requires feature level {level}; {remedy}") }
    }
}

/// Sends a request to the metadata leader with `send`, and falls back to older forms of the request if necessary.
pub(super) async fn call<F: Future<Output = Result<MetadataReply, ClientError>>>(
    message: &MetadataRequest,
    send: impl Fn(MetadataRequest) -> F,
) -> Result<MetadataReply, ClientError> {
    let mut older = None;
    loop {
        let message = older.as_ref().unwrap_or(message);
        match send(message.clone()).await {
            Err(error @ ClientError::TooOld { .. }) => match *message {
                MetadataRequest::TableChanges { known } => older = Some(MetadataRequest::WholeTable { known }),
                MetadataRequest::WholeTable { known } => older = Some(MetadataRequest::PartitionTable { known }),
                MetadataRequest::Grant { session } => older = Some(MetadataRequest::Rights { session }),
                MetadataRequest::Query { session, query: Query::SomeExtents { inode, from, to, .. }, lease } => {
                    older = Some(MetadataRequest::Query { session, query: Query::Extents { inode, from, to }, lease });
                }
                // This leader does not support grants (access rules), so the client has all rights.
                MetadataRequest::Rights { .. } => return Ok(MetadataReply::Grant(KnownGrant::ALL)),
                MetadataRequest::Snapshots { .. } => return Ok(MetadataReply::Snapshots(Vec::new())),
                _ => return Err(error),
            },
            Ok(MetadataReply::Rights { read_only }) => {
                let grant = Grant { read_only, ..Grant::ALL };
                return Ok(MetadataReply::Grant(KnownGrant { grant, ..KnownGrant::ALL }));
            }
            Ok(MetadataReply::Table(Some(table))) => return Ok(MetadataReply::WholeTable(Box::new(table.into()))),
            reply => return reply,
        }
    }
}

/// If `error` shows that the leader does not support a mutation, removes one newer feature from it. The first call
/// removes the user ID for the audit log, and the next removes the replica generations from a commit. Returns whether a
/// feature was removed.
pub(super) fn downgrade(error: &ClientError, mutation: &mut Mutation, user: &mut Option<u32>) -> bool {
    if !error.is_unsupported() {
        return false;
    }
    if user.take().is_some() {
        return true;
    }
    let has_older_form = matches!(mutation, Mutation::CommitStored { .. } | Mutation::RetainLocks { .. });
    if has_older_form {
        *mutation = mutation.clone().without_retention().for_old_servers();
    }
    has_older_form
}

/// The contents of a `PutNewer` request.
pub(super) struct Put {
    pub(super) table: TableEpoch,
    pub(super) blocks: Vec<PutBlock>,
    pub(super) at_least: Vec<Generation>,
    pub(super) payload: Vec<Bytes>,
}

/// Uses `send` to store blocks on a chunk server that does not support garbage collection generations. `newest` is the
/// newest generation that the client knew before the put. The client can treat the new replicas as having that
/// generation, because such a server never deletes blocks. An upgraded server may delete blocks, so the put fails if
/// the server was upgraded during the put.
pub(super) async fn put<F: Future<Output = Result<ChunkReply, TransportError>>>(
    address: SocketAddr,
    Put { table, blocks, at_least, payload }: Put,
    newest: Generation,
    send: impl Fn(ChunkRequest, Vec<Bytes>) -> F,
) -> Result<ChunkReply, TransportError> {
    let Some(disk) = blocks.first().map(|block| block.disk) else { return Ok(ChunkReply::PutNewer(Vec::new())) };
    let put = typed!(ChunkRequest::Put { table, blocks });
    let outcomes = one_per_block(address, put.expected.of(send(put.message, payload).await?), at_least.len())?;
    let probe = ChunkRequest::Held { table, disk, blocks: Vec::new() };
    if !matches!(send(probe, Vec::new()).await, Err(TransportError::TooOld { .. })) {
        return Err(TransportError::NoAnswer { address, reason: "the server was upgraded in the meantime".into() });
    }
    let with_generation = |(outcome, at_least): (PutOutcome, Generation)| match outcome {
        PutOutcome::Durable => (outcome, newest.max(at_least)),
        _ => (outcome, Generation(0)),
    };
    Ok(ChunkReply::PutNewer(outcomes.into_iter().zip(at_least).map(with_generation).collect()))
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::SessionId;
    use cairn_proto::partition_table::PartitionTable;
    use cairn_proto::protocol::{Versioned, WireVersion};

    use super::*;

    /// Sends a request to a leader that supports the wire versions up to `newest`.
    async fn call_leader(newest: WireVersion, message: MetadataRequest) -> Result<MetadataReply, ClientError> {
        let send = |message: MetadataRequest| async move {
            match message {
                _ if message.wire_version() > newest => Err(ClientError::TooOld { reason: String::new() }),
                MetadataRequest::Rights { .. } => Ok(MetadataReply::Rights { read_only: true }),
                MetadataRequest::PartitionTable { .. } => Ok(MetadataReply::Table(Some(PartitionTable::default()))),
                other => panic!("unexpected request {other:?}"),
            }
        };
        call(&message, send).await
    }

    #[tokio::test]
    async fn the_responses_of_older_leaders_arrive_in_their_current_form() {
        let session = SessionId(1);
        let grant = |newest| call_leader(newest, MetadataRequest::Grant { session });
        let read_only = KnownGrant { grant: Grant { read_only: true, ..Grant::ALL }, ..KnownGrant::ALL };
        assert_eq!(grant(WireVersion::V2).await.unwrap(), MetadataReply::Grant(read_only));
        assert_eq!(grant(WireVersion::V1).await.unwrap(), MetadataReply::Grant(KnownGrant::ALL));

        let table = call_leader(WireVersion::V1, MetadataRequest::WholeTable { known: TableEpoch(0) }).await;
        assert_eq!(table.unwrap(), MetadataReply::WholeTable(Box::new(PartitionTable::default().into())));

        let without_predecessor = call_leader(WireVersion::V1, MetadataRequest::StillSending { session }).await;
        assert!(matches!(without_predecessor, Err(ClientError::TooOld { .. })));
    }
}
