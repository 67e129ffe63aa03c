//! Sends get requests to chunk servers. Small reads that are issued together share one request for each disk, because
//! most of the cost of a small read is that of its request. A read never waits for a timer or for another response.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::one_per_block;
use super::put_queue::SMALL_BLOCK_BYTES;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_net::transport::{Transport, TransportError, request};
use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::protocol::Service;
use cairn_proto::protocol::chunk::{ChunkRequest, GetRange, GotRange};
use cairn_proto::typed;

/// A read gets a request of its own as long as its server has at most this many reads in flight, including this one.
const UNBATCHED_READS: u32 = 3;
/// The maximum number of ranges in one request. The response arrives only when the slowest range has been read.
const BATCH_RANGES: usize = 16;

/// The server's outcome for one range, and that range's part of the payload. Nothing has been verified.
type Got = (GotRange, Bytes);

struct Job {
    request: RequestId,
    range: GetRange,
    result: oneshot::Sender<Result<Got, TransportError>>,
}

/// The reads that are about to be sent. Each disk has its own queue, so that a hanging disk delays no other reads.
pub(super) struct GetQueues {
    transport: Arc<dyn Transport>,
    timeout: Duration,
    queues: Mutex<HashMap<(SocketAddr, DiskId), Vec<Job>>>,
}

impl GetQueues {
    pub(super) fn new(transport: Arc<dyn Transport>, timeout: Duration) -> Arc<Self> {
        Arc::new(Self { transport, timeout, queues: Mutex::default() })
    }

    /// Requests a range from a server that has `reads` reads in flight, including this one.
    pub(super) async fn get(
        self: &Arc<Self>,
        address: SocketAddr,
        request: RequestId,
        range: GetRange,
        reads: u32,
    ) -> Result<Got, TransportError> {
        if reads <= UNBATCHED_READS || range.length as usize > SMALL_BLOCK_BYTES {
            return self.ask(address, request, vec![range]).await.map(|(got, payload)| (got[0], payload));
        }
        let (result, receiver) = oneshot::channel();
        self.push(address, Job { request, range, result });
        let abandoned = |_| TransportError::NoAnswer { address, reason: "the request was abandoned".to_owned() };
        receiver.await.map_err(abandoned)?
    }

    fn push(self: &Arc<Self>, address: SocketAddr, job: Job) {
        let key = (address, job.range.disk);
        let mut queues = self.queues.lock();
        let queue = queues.entry(key).or_default();
        queue.push(job);
        if queue.len() == 1 {
            drop(queues);
            cairn_runtime::task::spawn(self.clone().drain(key));
        }
    }

    async fn drain(self: Arc<Self>, key: (SocketAddr, DiskId)) {
        // Yielding lets the tasks that are ready to run add their reads.
        tokio::task::yield_now().await;
        let mut jobs = self.queues.lock().remove(&key).unwrap_or_default();
        jobs.retain(|job| !job.result.is_closed());
        let mut batches = Vec::new();
        while !jobs.is_empty() {
            batches.push(self.send(key.0, jobs.drain(..jobs.len().min(BATCH_RANGES)).collect()));
        }
        join_all(batches).await;
    }

    async fn send(&self, address: SocketAddr, batch: Vec<Job>) {
        // A request has only one request ID, which is taken from the first read.
        let ranges = batch.iter().map(|job| job.range.clone()).collect();
        match self.ask(address, batch[0].request, ranges).await {
            Ok((outcomes, payload)) => {
                let mut rest = &payload[..];
                for (job, got) in batch.into_iter().zip(outcomes) {
                    let part;
                    (part, rest) = rest.split_at(got.payload_bytes().min(rest.len()));
                    // A slice would keep the whole payload in memory for as long as any reader keeps its part.
                    let _ = job.result.send(Ok((got, Bytes::copy_from_slice(part))));
                }
            }
            Err(error) => {
                for job in batch {
                    let _ = job.result.send(Err(error.clone()));
                }
            }
        }
    }

    /// Sends one request. Returns exactly one outcome for each range, and the payload.
    async fn ask(
        &self,
        address: SocketAddr,
        id: RequestId,
        ranges: Vec<GetRange>,
    ) -> Result<(Vec<GotRange>, Bytes), TransportError> {
        let (count, timeout) = (ranges.len(), self.timeout);
        let get = typed!(ChunkRequest::Get { ranges });
        let sent = request(&*self.transport, address, Service::Chunk, id, timeout, &get.message, Vec::new());
        let Some(response) = TransferTimeout::new(&*self.transport, Some(address), timeout).wait(sent).await else {
            return Err(TransportError::NoAnswer { address, reason: format!("none arrived within {timeout:?}") });
        };
        let (reply, payload) = response?;
        Ok((one_per_block(address, get.expected.of(reply), count)?, payload))
    }
}
