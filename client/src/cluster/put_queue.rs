//! Queues the puts for each chunk server. Queued blocks are batched into one request, so that many small blocks share
//! one round trip and one fdatasync. Small and large blocks have separate queues, so that a small synced write does not
//! wait behind a large write. A block whose caller has stopped waiting is dropped without being sent.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::one_per_block;
use super::put_content::PutContent;
use super::server_health::ServerHealth;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_net::transport::{Transport, TransportError, request};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, RequestId, TableEpoch};
use cairn_proto::limits::{MAX_BLOCKS_PER_REQUEST, MAX_PAYLOAD_BYTES};
use cairn_proto::protocol::Service;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, PutBlock, PutOutcome};
use cairn_proto::typed;
use cairn_runtime::persistent;
use cairn_runtime::telemetry::metric_names::MOUNT_PUT_BYTES;

/// The maximum size of a small block, in bytes. Latency rather than bandwidth limits the uploads of such blocks.
pub(crate) const SMALL_BLOCK_BYTES: usize = 128 << 10;
/// The maximum number of concurrent requests from one queue. Large blocks may use three quarters of the client's
/// uploads if that is more.
const REQUESTS_PER_QUEUE: usize = 6;
/// The maximum total plain size of the blocks in one request, in bytes. A larger block is sent in a request of its own.
const BATCH_BYTES: usize = 4 << 20;

/// A block for one disk.
#[derive(Debug)]
pub struct PutJob {
    /// The request ID, for tracing.
    pub request: RequestId,
    /// The epoch of the partition table that was used to choose the disk.
    pub table: TableEpoch,
    /// The block.
    pub block: BlockId,
    /// The disk.
    pub disk: DiskId,
    /// The content of the block.
    pub content: PutContent,
    /// Whether the block may use the disk's write reserve.
    pub reserve: bool,
    /// The minimum garbage collection generation. The server raises an older existing replica to this generation.
    pub at_least: Generation,
    /// The channel that delivers the outcome and the replica's generation. The caller closes the channel when it no
    /// longer waits for the outcome.
    pub outcome: oneshot::Sender<Result<(PutOutcome, Generation), TransportError>>,
}

impl PutJob {
    pub(super) fn description(&self) -> PutBlock {
        PutBlock {
            block: self.block,
            disk: self.disk,
            encoding: self.content.encoding,
            logical_bytes: self.content.block_bytes,
            stored_bytes: self.content.sent_bytes() as u32,
            reserve: self.reserve,
        }
    }
}

/// The queues of all servers.
pub struct PutQueues {
    transport: Arc<dyn Transport>,
    health: Arc<ServerHealth>,
    attempt_timeout: Duration,
    most_uploads: usize,
    queues: Mutex<HashMap<QueueKey, Queue>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct QueueKey {
    address: SocketAddr,
    has_small_blocks: bool,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<PutJob>,
    under_way: usize,
}

impl PutQueues {
    /// Creates an empty set of queues.
    pub fn new(
        transport: Arc<dyn Transport>,
        health: Arc<ServerHealth>,
        attempt_timeout: Duration,
        most_uploads: usize,
    ) -> Arc<Self> {
        Arc::new(Self { transport, health, attempt_timeout, most_uploads, queues: Mutex::new(HashMap::new()) })
    }

    /// Queues a block for a server. The block is sent immediately unless its queue already has the maximum number of
    /// requests in flight.
    pub fn push(self: &Arc<Self>, address: SocketAddr, job: PutJob) {
        let key = QueueKey { address, has_small_blocks: job.content.sent_bytes() <= SMALL_BLOCK_BYTES };
        let mut queues = self.queues.lock();
        let queue = queues.entry(key).or_default();
        queue.waiting.retain(|waiting| !waiting.outcome.is_closed());
        queue.waiting.push_back(job);
        let share = if key.has_small_blocks { 0 } else { self.most_uploads * 3 / 4 };
        if queue.under_way < REQUESTS_PER_QUEUE.max(share) {
            queue.under_way += 1;
            let queues = self.clone();
            // When the task finds the queue empty, it decrements `under_way` and exits.
            cairn_runtime::task::spawn(persistent::run("block uploads", move || queues.clone().drain(key)));
        }
    }

    /// Sends batches until the queue is empty.
    async fn drain(self: Arc<Self>, key: QueueKey) {
        // Yielding lets blocks that other tasks are pushing right now join the batch.
        tokio::task::yield_now().await;
        loop {
            let batch = {
                let mut queues = self.queues.lock();
                let queue = queues.entry(key).or_default();
                let batch = next_batch(&mut queue.waiting);
                if batch.is_empty() {
                    queue.under_way -= 1;
                    return;
                }
                batch
            };
            self.send(key.address, batch).await;
        }
    }

    async fn send(&self, address: SocketAddr, batch: Vec<PutJob>) {
        match self.put(address, &batch).await {
            Ok(outcomes) => {
                batch.into_iter().zip(outcomes).for_each(|(job, stored)| self.finish(address, job, Ok(stored)));
            }
            Err(error) => {
                tracing::debug!(request = %batch[0].request, %error, blocks = batch.len(), "cannot store a batch of blocks");
                batch.into_iter().for_each(|job| self.finish(address, job, Err(error.clone())));
            }
        }
    }

    async fn put(
        &self,
        address: SocketAddr,
        batch: &[PutJob],
    ) -> Result<Vec<(PutOutcome, Generation)>, TransportError> {
        // A request has only one request ID and one table epoch, so both values are taken from the first block.
        let (id, table) = (batch[0].request, batch[0].table);
        let blocks: Vec<PutBlock> = batch.iter().map(PutJob::description).collect();
        let payload: Vec<Bytes> = batch.iter().flat_map(|job| job.content.payload()).collect();
        let at_least: Vec<Generation> = batch.iter().map(|job| job.at_least).collect();
        let put = typed!(ChunkRequest::Put { table, blocks, at_least });
        let reply = self.ask(address, id, &put.message, payload).await?;
        one_per_block(address, put.expected.of(reply), batch.len())
    }

    /// Passes a server's response to the job's caller, and records what it says about the server.
    pub(super) fn finish(
        &self,
        address: SocketAddr,
        job: PutJob,
        result: Result<(PutOutcome, Generation), TransportError>,
    ) {
        match &result {
            Ok(_) => self.health.answered(address),
            Err(error) => self.note_failure(address, error),
        }
        let _ = job.outcome.send(result);
    }

    /// Records that a server has failed, unless it has responded with a refusal.
    pub(super) fn note_failure(&self, address: SocketAddr, error: &TransportError) {
        if !matches!(error, TransportError::Refused { .. }) {
            self.health.failed(address);
        }
    }

    /// Sends one request with the timeout of a put, and counts its payload.
    pub(super) async fn ask(
        &self,
        address: SocketAddr,
        id: RequestId,
        message: &ChunkRequest,
        payload: Vec<Bytes>,
    ) -> Result<ChunkReply, TransportError> {
        let bytes: usize = payload.iter().map(Bytes::len).sum();
        let timeout = self.attempt_timeout;
        let sent = request(&*self.transport, address, Service::Chunk, id, timeout, message, payload);
        let answer = TransferTimeout::new(&*self.transport, Some(address), timeout).wait(sent).await;
        metrics::counter!(MOUNT_PUT_BYTES).increment(bytes as u64);
        match answer {
            Some(answer) => answer.map(|(reply, _)| reply),
            None => Err(TransportError::NoAnswer {
                address,
                reason: format!("the blocks were not stored durably within {timeout:?}"),
            }),
        }
    }
}

fn next_batch(waiting: &mut VecDeque<PutJob>) -> Vec<PutJob> {
    const { assert!(BATCH_BYTES <= MAX_PAYLOAD_BYTES) }
    let mut batch: Vec<PutJob> = Vec::new();
    let mut bytes = 0;
    while let Some(job) = waiting.front() {
        let full = batch.len() == MAX_BLOCKS_PER_REQUEST || bytes + job.description().plain_bytes() > BATCH_BYTES;
        let other_table = batch.first().is_some_and(|first| first.table != job.table);
        if !batch.is_empty() && (full || other_table) {
            break;
        }
        let Some(job) = waiting.pop_front() else { break };
        if !job.outcome.is_closed() {
            bytes += job.description().plain_bytes();
            batch.push(job);
        }
    }
    batch
}

#[cfg(test)]
mod tests {
    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::block::BlockHash;
    use cairn_proto::ids::PoolId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_small_block_overtakes_a_full_queue_of_large_blocks() {
        overtake(8, REQUESTS_PER_QUEUE).await;
        overtake(32, 24).await;
    }

    async fn overtake(most_uploads: usize, requests: usize) {
        let server = FakeTransport::hanging();
        let queues = PutQueues::new(server.clone(), Arc::default(), Duration::from_secs(60), most_uploads);
        let mut outcomes = Vec::new();
        let large = vec![BATCH_BYTES; requests];
        for length in large.iter().copied().chain([SMALL_BLOCK_BYTES + 1, SMALL_BLOCK_BYTES]) {
            let (outcome, receiver) = oneshot::channel();
            outcomes.push(receiver);
            let job = PutJob {
                request: RequestId(1),
                table: TableEpoch(1),
                block: BlockId { pool: PoolId::DEFAULT, hash: BlockHash([0; 32]) },
                disk: DiskId(1),
                content: PutContent::of_block(vec![0; length].into(), false).await,
                reserve: false,
                at_least: Generation(1),
                outcome,
            };
            queues.push(([127, 0, 0, 1], 1).into(), job);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let sizes: Vec<usize> =
            server.sent().iter().map(|sent| sent.call.payload.iter().map(Bytes::len).sum()).collect();
        assert_eq!(sizes, [&large[..], &[SMALL_BLOCK_BYTES]].concat());
    }
}
