//! Handles the requests of the `Chunk` service. Requests pass from the service through the block store to a disk. This
//! module enforces the limits on requests, and the block store determines their results.

mod access;
mod block_gc;
mod claims;
mod compose;
mod fetch;
mod forward;
mod get;
mod put;
mod shards;
mod staging;

use std::sync::Arc;

use async_trait::async_trait;
use cairn_net::identity::Gate;
use cairn_net::transport::local::PendingConnections;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::ids::Incarnation;
use cairn_proto::limits::{MAX_BLOCK_BYTES, MAX_BLOCKS_PER_REQUEST, MAX_PAYLOAD_BYTES};
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_proto::protocol::programs::Program;
use cairn_proto::protocol::{Role, Service, ServiceError};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinError;

use self::block_gc::Collection;
use self::staging::Staging;
use crate::block_store::{Peer, QueueError};
use crate::collector::Generations;
use crate::disk_set::DiskSet;
use crate::re_replication::{Replicator, Traffic};
use crate::report::TableKeeper;

/// The maximum number of blocks that this server converts concurrently. Further requests wait.
const PARALLEL_CONVERSIONS: usize = 8;

/// The handler of the chunk server.
pub struct ChunkService {
    disks: Arc<DiskSet>,
    tables: Arc<TableKeeper>,
    traffic: Arc<Traffic>,
    generations: Arc<Generations>,
    conversions: Semaphore,
    staging: Staging,
    replicator: Option<Arc<Replicator>>,
    /// The incarnation of the data directory. If it is `None`, the server rejects `Identify` requests.
    incarnation: Option<Incarnation>,
    gate: Arc<Gate>,
    local_connections: Arc<PendingConnections>,
}

impl ChunkService {
    /// Serves these disks. Until [`Self::guarded_by`] is called, only the roles of peers are checked.
    pub fn new(
        disks: Arc<DiskSet>,
        tables: Arc<TableKeeper>,
        traffic: Arc<Traffic>,
        generations: Arc<Generations>,
    ) -> Self {
        let (gate, local_connections) = Default::default();
        Self {
            disks,
            tables,
            traffic,
            generations,
            conversions: Semaphore::new(PARALLEL_CONVERSIONS),
            staging: Staging::default(),
            replicator: None,
            incarnation: None,
            gate,
            local_connections,
        }
    }

    /// Makes the service check every request against the access list that `gate` holds.
    pub fn guarded_by(self, gate: Arc<Gate>) -> Self {
        Self { gate, ..self }
    }

    /// Returns the local socket connections that are not authenticated yet. A client authenticates such a connection by
    /// sending a request to this service.
    pub fn local_connections(&self) -> Arc<PendingConnections> {
        self.local_connections.clone()
    }

    /// Sets the incarnation of the data directory, with which the server identifies itself to the metadata leader.
    pub fn introduced_as(self, incarnation: Incarnation) -> Self {
        Self { incarnation: Some(incarnation), ..self }
    }

    /// Waits until the server may convert another block, and briefly for client requests to finish. The holder of a
    /// turn must not send requests that need one.
    async fn conversion_turn(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        let turn = self.conversions.acquire().await.ok();
        self.traffic.quiet().await;
        turn
    }

    async fn answer(&self, peer: &Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let message = incoming.message()?;
        access::check(&self.gate, peer, &message, incoming.timeout).await?;
        let _user = (peer.role == Role::Mount).then(|| self.traffic.begin());
        let sender = match peer.role {
            Role::Mount => Peer::client(&peer.name, incoming.from.map(|from| from.ip())),
            _ => Peer::Servers,
        };
        match message {
            ChunkRequest::Put { table, blocks, at_least } => {
                check_count(blocks.len())?;
                self.confirm_generations(peer.role, at_least.clone()).await?;
                Answer::message(&ChunkReply::Put(self.put(sender, table, blocks, at_least, incoming.payload).await?))
            }
            ChunkRequest::Stage { table, block, takers } => {
                check_count(takers.len())?;
                Answer::message(&ChunkReply::Staged(self.stage(table, block, &takers, incoming.payload).await?))
            }
            ChunkRequest::StoreStaged { table, block, at_least, from } => {
                self.confirm_generations(peer.role, [at_least]).await?;
                let stored = self.store_staged(sender, incoming.request, table, block, at_least, from).await?;
                Answer::message(&ChunkReply::StoredStaged(stored))
            }
            ChunkRequest::GetStaged { block, taker } => self.get_staged(block, taker),
            ChunkRequest::Fetch { table, block, at_least, from } => {
                self.confirm_generations(peer.role, [at_least]).await?;
                let stored =
                    self.fetch(table, (block.block, block.disk), at_least, fetch::Source::Composed(from)).await?;
                Answer::message(&ChunkReply::Put(vec![stored]))
            }
            ChunkRequest::Convert { table, block, disk, at_least, from } => {
                self.confirm_generations(peer.role, [at_least]).await?;
                let stored = self.fetch(table, (block, disk), at_least, fetch::Source::Pool(from)).await?;
                Answer::message(&ChunkReply::Put(vec![stored]))
            }
            ChunkRequest::Compose { table, pool, pieces, at_least } => {
                self.confirm_generations(peer.role, [at_least]).await?;
                Answer::message(&self.compose(table, pool, pieces, at_least).await?)
            }
            ChunkRequest::Held { table, disk, blocks } => {
                check_count(blocks.len())?;
                let newest = blocks.iter().map(|(_, at_least)| *at_least).max();
                self.confirm_generations(peer.role, newest).await?;
                self.held(sender, table, disk, blocks).await
            }
            ChunkRequest::Collect { run, newest, floor, deletes } => {
                self.collect(Collection { run, newest, floor, deletes }).await
            }
            ChunkRequest::Inventory { disk, after, limit } => self.inventory(disk, after, limit).await,
            ChunkRequest::Get { ranges } => {
                check_count(ranges.len())?;
                self.get(sender, ranges).await
            }
            ChunkRequest::GetShard(range) => self.get_shard(sender, range).await,
            ChunkRequest::PutShard { table, shard, at_least } => {
                self.confirm_generations(peer.role, [at_least]).await?;
                Answer::message(&ChunkReply::Put(self.put_shard(table, shard, at_least, incoming.payload).await?))
            }
            ChunkRequest::Encode { table, block, at_least, from }
            | ChunkRequest::EncodeIfSmaller { table, block, at_least, from } => {
                self.confirm_generations(peer.role, [at_least]).await?;
                let may_grow = matches!(message, ChunkRequest::Encode { .. });
                Answer::message(&self.encode(table, block, at_least, from, may_grow).await?)
            }
            ChunkRequest::LendSpace { block, disk } => {
                // If the disk has failed, the write itself reports that.
                if let Some(store) = self.disks.store(disk) {
                    store.lend_space(block);
                }
                Answer::message(&ChunkReply::Lent)
            }
            ChunkRequest::CheckParity { table, shard, disk, repair } => {
                let is_wrong = self.check_parity(table, (shard, disk), repair).await?;
                Answer::message(&ChunkReply::ParityChecked { is_wrong })
            }
            ChunkRequest::VerifyShard { shard, disk } => {
                Answer::message(&ChunkReply::ShardVerified(self.verify_shard(shard, disk).await?))
            }
            ChunkRequest::Compression => Answer::message(&ChunkReply::Compression(self.compression().await?)),
            ChunkRequest::AttachLocal(connection) => {
                let attachment = incoming.certificate.and_then(|certificate| {
                    access::local_attachment(self.gate.clone(), peer.clone(), certificate, &connection)
                });
                let attach = |attachment| self.local_connections.attach(&connection, attachment);
                Answer::message(&ChunkReply::Attached(attachment.is_some_and(attach)))
            }
            ChunkRequest::DiskPlaces => Answer::message(&ChunkReply::DiskPlaces(self.disks.places())),
            ChunkRequest::Describe => Answer::message(&ChunkReply::Described(Program::own(None))),
            ChunkRequest::Identify => match self.incarnation {
                Some(incarnation) => Answer::message(&ChunkReply::Identified { incarnation }),
                None => Err(ServiceError::Unavailable { reason: "this chunk server is starting".to_owned() }),
            },
        }
    }
}

#[async_trait]
impl RequestHandler for ChunkService {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        if incoming.service != Service::Chunk {
            return Err(ServiceError::Invalid {
                reason: "this is a chunk server, but the request is for another service".to_owned(),
            });
        }
        let (request, bound) = (incoming.request, incoming.timeout);
        let result = match tokio::time::timeout(bound, self.answer(&peer, incoming)).await {
            Ok(result) => result,
            Err(_) => Err(ServiceError::Unavailable {
                reason: format!("the disks of this chunk server took longer than {bound:?}"),
            }),
        };
        if let Err(error) = &result {
            tracing::warn!(%request, peer = %peer.name, %error, "request refused");
        }
        result
    }

    fn answer_bytes(&self, incoming: &Incoming) -> usize {
        // Only the response to a get request has a payload. A request that itself carries a payload must be a put, so
        // it need not be decoded here.
        let message = if incoming.payload.is_empty() { incoming.message().ok() } else { None };
        match message {
            Some(ChunkRequest::Get { ranges }) => get::most_bytes(&ranges).min(MAX_PAYLOAD_BYTES),
            Some(ChunkRequest::GetShard(range)) => get::most_bytes(&[range]),
            Some(ChunkRequest::GetStaged { .. }) => MAX_BLOCK_BYTES,
            _ => 0,
        }
    }
}

fn check_count(count: usize) -> Result<(), ServiceError> {
    if count > MAX_BLOCKS_PER_REQUEST {
        return Err(ServiceError::Invalid {
            reason: format!("the request contains {count} blocks, but the limit is {MAX_BLOCKS_PER_REQUEST}"),
        });
    }
    Ok(())
}

/// Converts the failure of a blocking task into a service error.
fn ending(error: JoinError) -> ServiceError {
    unfinished(error.into())
}

/// Converts the failure of work on a disk into a service error.
fn unfinished(error: QueueError) -> ServiceError {
    let reason = error.to_string();
    match error {
        QueueError::Stalled => ServiceError::Unavailable { reason },
        QueueError::Worker(_) => ServiceError::Internal { reason },
    }
}
