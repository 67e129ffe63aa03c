//! Answers requests of the service `Chunk`. Requests go service → block store → disk; what a request
//! may ask for is bounded here, what it is answered is the block store's word.

mod block_gc;
mod fetch;
mod get;
mod inventory;
mod put;

use std::sync::Arc;

use async_trait::async_trait;
use cairn_common::ids::{Generation, Incarnation};
use cairn_common::limits::{MAX_BLOCK_BYTES, MAX_BLOCKS_PER_REQUEST, MAX_PAYLOAD_BYTES, VERIFY_GROUP_BYTES};
use cairn_common::protocol::chunk::{ChunkReply, ChunkRequest, GetRange};
use cairn_common::protocol::programs::Program;
use cairn_common::protocol::{Role, Service, ServiceError};
use cairn_common::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use tokio::sync::Semaphore;
use tokio::task::JoinError;

use self::block_gc::Collection;
use crate::collector::Generations;
use crate::disk_set::DiskSet;
use crate::re_replication::{Replicator, Traffic};
use crate::report::TableKeeper;

/// Requests that read from disks at once; others wait.
const PARALLEL_READS: usize = 128;

/// The handler of the chunk server.
pub struct ChunkService {
    disks: Arc<DiskSet>,
    tables: Arc<TableKeeper>,
    traffic: Arc<Traffic>,
    generations: Arc<Generations>,
    reads: Semaphore,
    replicator: Option<Arc<Replicator>>,
    /// The incarnation of the data folder; None: the server does not say who it is.
    incarnation: Option<Incarnation>,
}

impl ChunkService {
    /// Serves these disks.
    pub fn new(
        disks: Arc<DiskSet>,
        tables: Arc<TableKeeper>,
        traffic: Arc<Traffic>,
        generations: Arc<Generations>,
    ) -> Self {
        let reads = Semaphore::new(PARALLEL_READS);
        Self { disks, tables, traffic, generations, reads, replicator: None, incarnation: None }
    }

    /// Answers the metadata leader that this incarnation of a data folder is here.
    pub fn introduced_as(self, incarnation: Incarnation) -> Self {
        Self { incarnation: Some(incarnation), ..self }
    }

    async fn answer(&self, peer: &PeerIdentity, incoming: Incoming) -> Result<Answer, ServiceError> {
        let _user = (peer.role == Role::Mount).then(|| self.traffic.begin());
        let message = incoming.message()?;
        check_role(peer, &message)?;
        match message {
            ChunkRequest::Put { table, blocks } => {
                check_count(blocks.len())?;
                let nothing = vec![Generation(0); blocks.len()];
                let stored = self.put(table, blocks, nothing, incoming.payload).await?;
                Answer::message(&ChunkReply::Put(stored.into_iter().map(|(outcome, _)| outcome).collect()))
            }
            ChunkRequest::PutNewer { table, blocks, at_least } => {
                check_count(blocks.len())?;
                Answer::message(&ChunkReply::PutNewer(self.put(table, blocks, at_least, incoming.payload).await?))
            }
            ChunkRequest::Fetch { table, block, at_least, from } => {
                let from = fetch::Source::Owner { disk: from, reserve: block.reserve };
                let stored = self.fetch(table, (block.block, block.disk), at_least, from).await?;
                Answer::message(&ChunkReply::PutNewer(vec![stored]))
            }
            ChunkRequest::Convert { table, block, disk, at_least, from } => {
                let stored = self.fetch(table, (block, disk), at_least, fetch::Source::Pool(from)).await?;
                Answer::message(&ChunkReply::PutNewer(vec![stored]))
            }
            ChunkRequest::Held { table, disk, blocks } => {
                check_count(blocks.len())?;
                self.held(table, disk, blocks).await
            }
            ChunkRequest::Collect { run, newest, floor, deletes } => {
                self.collect(Collection { run, newest, floor, deletes }).await
            }
            ChunkRequest::Inventory { disk, after, limit } => self.inventory(disk, after, limit).await,
            ChunkRequest::Get { ranges } => {
                check_count(ranges.len())?;
                self.get(peer.role, ranges).await
            }
            ChunkRequest::Has { disk, blocks } => {
                check_count(blocks.len())?;
                self.has(disk, blocks).await
            }
            ChunkRequest::List { disk, partition, partitions, after, limit } => {
                self.list(disk, partition, partitions, after, limit).await
            }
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
            return Err(ServiceError::Invalid { reason: "this is a chunk server".to_owned() });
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
        // What has a payload is a put.
        let message = if incoming.payload.is_empty() { incoming.message().ok() } else { None };
        let Some(ChunkRequest::Get { ranges }) = message else { return 0 };
        let groups = |range: &GetRange| (range.length as usize).min(MAX_BLOCK_BYTES) + 2 * VERIFY_GROUP_BYTES;
        ranges.iter().map(groups).sum::<usize>().min(MAX_PAYLOAD_BYTES)
    }
}

/// Blocks are the business of mounts and chunk servers, and what is to be deleted is the metadata leader's. A mount reads
/// blocks of which it knows the names: nobody tells it any.
fn check_role(peer: &PeerIdentity, message: &ChunkRequest) -> Result<(), ServiceError> {
    let is_allowed = match message {
        ChunkRequest::Identify | ChunkRequest::Held { .. } => true,
        ChunkRequest::Collect { .. }
        | ChunkRequest::Inventory { .. }
        | ChunkRequest::Convert { .. }
        | ChunkRequest::Describe => peer.role == Role::Metadata,
        ChunkRequest::Put { .. }
        | ChunkRequest::PutNewer { .. }
        | ChunkRequest::Fetch { .. }
        | ChunkRequest::Get { .. }
        | ChunkRequest::Has { .. } => peer.role != Role::Metadata,
        ChunkRequest::List { .. } => peer.role == Role::Chunk,
    };
    match is_allowed {
        true => Ok(()),
        false => Err(ServiceError::Forbidden {
            reason: format!("{} has the role {:?}, which must not ask for this", peer.name, peer.role),
        }),
    }
}

fn check_count(count: usize) -> Result<(), ServiceError> {
    if count > MAX_BLOCKS_PER_REQUEST {
        return Err(ServiceError::Invalid {
            reason: format!("{count} blocks in a request, at most {MAX_BLOCKS_PER_REQUEST}"),
        });
    }
    Ok(())
}

/// Work on a thread that may block failed.
fn ending(error: JoinError) -> ServiceError {
    ServiceError::Internal { reason: format!("a worker of the chunk server failed: {error}") }
}
