//! Deletes the blocks that no file references. The leader condemns such blocks (marks them for deletion) in the
//! replicated state, and asks the chunk servers to delete the replicas. Once every disk that owns the blocks has
//! confirmed the deletion, the leader removes the marks (the deletion records). One worker changes the state, and
//! another sends the requests to the chunk servers.
//!
//! The rules are in [`crate::block_gc`] and `docs/design/chunk-store-and-gc.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::{TransportError, ask};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{ChunkNodeId, DiskId, Generation};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_gc::{DeleteReplicas, DiskSpace};
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::telemetry::metric_names as names;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;

use super::condemned_batches::{OPEN_MAX, Reach, Run};
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::chunk_server_registry::Server;
use crate::leader::replication::pace::Pace;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::condemned;

/// The pause between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a batch of blocks is marked for deletion. Even a small batch costs Raft commands and a sync on
/// every chunk server.
const CONDEMN_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between batches while there are enough unreferenced blocks to fill each batch. The interval limits the
/// deletion rate, because deletion slows down applications.
const BUSY_CONDEMN_INTERVAL: Duration = Duration::from_millis(300);
/// In a small cluster, the pause after marking blocks is this many times as long as the work, because the search for
/// unreferenced blocks is slow after many deletions.
const CONDEMN_THROTTLE: u32 = 4;
/// The maximum number of batches whose deletion records one step removes, for each batch that it may mark.
const CLOSED_PER_STEP: u32 = 8;
/// The interval at which every chunk server of a small cluster receives a request even if there is no news. A new value
/// of the generation counter is sent in the next step, because block uploads may be waiting for it.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a request to a chunk server, which syncs its index before it responds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed request.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The leader does not wait for a chunk server that has been unresponsive for this long.
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The worker that condemns blocks (marks them for deletion). The worker also closes each batch whose deletion has
/// finished, which removes the batch's deletion records.
#[derive(Default)]
pub(crate) struct Condemner {
    /// The last block that was marked for deletion. The scan for blocks that have lost a reference continues after this
    /// block.
    cursor: Option<BlockId>,
    /// The earliest time for the next batch.
    next: Duration,
}

impl Worker for Condemner {
    const NAME: &'static str = "gc-mark";
    const TASK: &'static str = "mark unreferenced blocks for deletion";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        leader.second_group.check()?;
        load_batches(context, leader)?;
        let batches = leader.chunk_servers.pace().batches();
        for _ in 0..CLOSED_PER_STEP * batches {
            let due = leader.collection.batches.lock().to_close(context.clock.monotonic());
            let Some(generation) = due else { break };
            context.propose(Action::CloseCondemned { generation }).await?;
            leader.collection.batches.lock().closed(generation);
        }
        let begun = context.clock.monotonic();
        for _ in 0..if begun < self.next { 0 } else { batches } {
            let marked = self.mark_batch(context, leader).await?;
            let is_full = marked >= tunables().blocks_per_command;
            if marked > 0 {
                self.next = begun + if is_full { BUSY_CONDEMN_INTERVAL } else { CONDEMN_INTERVAL };
            }
            if !is_full {
                break;
            }
        }
        Ok(Next::Throttled { factor: CONDEMN_THROTTLE / batches, min: STEP_INTERVAL })
    }
}

impl Condemner {
    /// Marks one batch of blocks for deletion, and returns its size.
    async fn mark_batch(&mut self, context: &Arc<Context>, leader: &Leader) -> Result<usize, ServiceError> {
        if leader.collection.batches.lock().len() >= OPEN_MAX {
            return Ok(0);
        }
        let mut blocks = leader.collection.take_discarded(tunables().blocks_per_command);
        if blocks.len() < tunables().blocks_per_command {
            let (shared, after, limit) = (context.clone(), self.cursor, tunables().blocks_per_command - blocks.len());
            let found = read_state(move || condemned::unreferenced(&*shared.group.view(), after, limit)).await?;
            self.cursor = if found.len() < limit { None } else { found.last().copied() };
            blocks.extend(found);
        }
        let count = blocks.len();
        if count > 0 {
            record_condemned(&context.propose(Action::CondemnBlocks { blocks }).await?);
            leader.collection.condemned.notify_one();
        }
        Ok(count)
    }
}

/// Updates the metrics with the blocks that a command has marked for deletion. Returns the generation of these blocks.
pub(crate) fn record_condemned(outcome: &Outcome) -> Option<Generation> {
    let Outcome::Condemned { generation, blocks } = outcome else { return None };
    metrics::counter!(names::BLOCKS_CONDEMNED).increment(u64::from(*blocks));
    *generation
}

/// Reads new batches from the state, and loads the blocks of the batches whose deletion can start.
fn load_batches(context: &Context, leader: &Leader) -> Result<(), ServiceError> {
    let table = context.partition_table()?;
    let view = context.group.view();
    let now = context.clock.monotonic();
    let mut batches = leader.collection.batches.lock();
    let next = batches.newest().map_or(Generation(0), |newest| Generation(newest.0 + 1));
    for generation in condemned::open_batches(&*view, next, OPEN_MAX).map_err(broken)? {
        batches.add(generation, now);
    }
    for generation in batches.to_load(leader.chunk_servers.pace(), now) {
        let blocks = condemned::blocks_of_batch(&*view, generation).map_err(broken)?;
        let owners = |block| table.row_of(&block).map(|row| row.write_set()).unwrap_or_default();
        batches.load(generation, blocks.into_iter().flat_map(BlockId::parts).map(|name| (name, owners(name))));
    }
    Ok(())
}

/// The state of this leader's exchange with one chunk server.
#[derive(Default)]
struct Peer {
    /// The ID of the current run of the chunk server process, once the server has reported the ID.
    run: Option<Run>,
    /// The deadline for sending the newest generation to the server again.
    next: Duration,
    /// The newest generation and the floor that were last sent to the server, and the time of its registration then.
    last_sent: (Generation, Generation, Option<Duration>),
    /// No request is sent to the server before this time.
    retry_at: Duration,
    /// A request to the server is in flight.
    is_busy: bool,
    /// The disks in the server's latest report.
    disks: BTreeSet<DiskId>,
}

type Response = Result<(Run, Vec<bool>, Vec<DiskSpace>), TransportError>;

/// A request to a chunk server and its response.
struct Exchange {
    node: ChunkNodeId,
    run: Run,
    deletes: Vec<DeleteReplicas>,
    response: Response,
}

/// The worker that sends delete requests to the chunk servers. A run of the worker only starts the requests. The
/// requests proceed between runs, so that a slow server does not delay the other servers.
#[derive(Default)]
pub(crate) struct Deleter {
    peers: BTreeMap<ChunkNodeId, Peer>,
    exchanges: FuturesUnordered<BoxFuture<'static, Exchange>>,
}

impl Worker for Deleter {
    const NAME: &'static str = "gc-delete";
    const TASK: &'static str = "delete marked blocks from the chunk servers";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let now = context.clock.monotonic();
        let servers = leader.chunk_servers.servers();
        settle(leader, &servers, &self.peers, now);
        // If the state cannot be read, `collect` reports the error.
        let watermark = condemned::watermark(&*context.group.view()).unwrap_or_default();
        let pace = leader.chunk_servers.pace();
        for server in servers.iter().filter(|server| is_responsive(server, now)) {
            let peer = self.peers.entry(server.record.node).or_default();
            if let Some((run, deletes)) =
                peer.next_request(leader, server, (watermark.generation, watermark.floor), pace, now)
            {
                let (context, node, address) = (context.clone(), server.record.node, server.record.address);
                self.exchanges.push(Box::pin(async move {
                    pace.await_turn(node).await;
                    let response = collect(&context, address, run, &deletes).await;
                    Exchange { node, run, deletes, response }
                }));
            }
        }
        Ok(Next::After(STEP_INTERVAL + pace.collection_pause()))
    }

    async fn wait(&mut self, Term { context, leader }: &Term, delay: Duration) {
        let timer = tokio::time::sleep(delay);
        tokio::pin!(timer);
        let is_small = leader.chunk_servers.pace().collection_pause().is_zero();
        loop {
            tokio::select! {
                () = &mut timer => break,
                () = leader.collection.condemned.notified(), if is_small => break,
                Some(Exchange { node, run, deletes, response }) = self.exchanges.next() => {
                    let peer = self.peers.entry(node).or_default();
                    peer.record_response(leader, run, response, &deletes, context.clock.monotonic());
                }
            }
        }
    }
}

/// Returns whether the server has reported to this leader within `SERVER_TIMEOUT`.
fn is_responsive(server: &Server, now: Duration) -> bool {
    server.seen.is_some() && server.silence(now) <= SERVER_TIMEOUT
}

/// Determines which batches have been deleted from all disks that the leader waits for.
fn settle(leader: &Leader, servers: &[Server], peers: &BTreeMap<ChunkNodeId, Peer>, now: Duration) {
    if leader.collection.batches.lock().len() == 0 {
        return;
    }
    let mut runs: BTreeMap<DiskId, Run> = BTreeMap::new();
    for server in servers.iter().filter(|server| is_responsive(server, now)) {
        // A run ID identifies one run of a chunk server process. Until the server has reported its run ID, the
        // placeholder 0 is used. No confirmation carries the ID 0, so all deletions on the server's disks count as
        // unconfirmed.
        let run = peers.get(&server.record.node).and_then(|peer| peer.run).unwrap_or(0);
        runs.extend(server.reports.iter().filter(|report| report.failure.is_none()).map(|report| (report.disk, run)));
    }
    leader.collection.batches.lock().settle(|disk| runs.get(&disk).map_or(Reach::Skipped, |run| Reach::Responds(*run)));
}

impl Peer {
    /// Returns the next request for the server, if one is due.
    fn next_request(
        &mut self,
        leader: &Leader,
        server: &Server,
        (newest, floor): (Generation, Generation),
        pace: Pace,
        now: Duration,
    ) -> Option<(Run, Vec<DeleteReplicas>)> {
        if self.is_busy || now < self.retry_at {
            return None;
        }
        self.disks = server.reports.iter().map(|report| report.disk).collect();
        let deletes = match self.run {
            Some(run) => leader.collection.batches.lock().take_deletes(&self.disks, run, now),
            None => Vec::new(),
        };
        let news = (newest, floor, server.registered);
        if deletes.is_empty() && now < self.next && news == self.last_sent {
            return None;
        }
        // The servers get different intervals, so that their requests do not fall due together.
        let silence = pace.collection_silence() * (16 + server.record.node.0 % 16) / 32;
        (self.is_busy, self.next, self.last_sent) = (true, now + NOTIFY_INTERVAL + silence, news);
        Some((self.run.unwrap_or(0), deletes))
    }

    fn record_response(
        &mut self,
        leader: &Leader,
        run: Run,
        response: Response,
        deletes: &[DeleteReplicas],
        now: Duration,
    ) {
        self.is_busy = false;
        match response {
            Ok((current, done, space)) => {
                leader.collection.note_space(space, now);
                if current == run {
                    leader.collection.batches.lock().record_response(deletes, &done, run);
                } else {
                    // The server's run ID differs from the ID in the request, so the server has ignored the request.
                    leader.collection.batches.lock().restarted(&self.disks);
                    (self.run, self.next) = (Some(current), now);
                }
            }
            Err(_) => (self.next, self.retry_at) = (now, now + RETRY_DELAY),
        }
    }
}

/// Sends one delete request. The request carries the run ID that the chunk server reported before this call. The run ID
/// changes whenever the chunk server restarts, and the server ignores a request with an old ID. The leader confirms
/// that it is still the leader, and only then reads the generation numbers (the watermark) to send. A chunk server
/// therefore never executes a request that was prepared before the chunk server started.
async fn collect(context: &Context, address: SocketAddr, run: Run, deletes: &[DeleteReplicas]) -> Response {
    let failed = |error: ServiceError| TransportError::Refused { address, error };
    context.group.linearize().await.map_err(failed)?;
    let watermark = condemned::watermark(&*context.group.view()).map_err(broken).map_err(failed)?;
    let message = typed!(ChunkRequest::Collect {
        run,
        newest: watermark.generation,
        floor: watermark.floor,
        deletes: deletes.to_vec()
    });
    ask(&*context.transport, address, REQUEST_TIMEOUT, &message).await
}
