//! Deletes blocks that no file refers to: condemns them in the replicated state, asks every owner to delete its replicas,
//! and forgets them when all have. One loop changes the state, the other one talks to chunk servers. The rules are in
//! [`crate::block_gc`] and `docs/design/chunk-store-and-gc.md`. Below the feature level that brings them, nothing happens.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_common::block::BlockId;
use cairn_common::ids::{ChunkNodeId, DiskId, Generation, RequestId};
use cairn_common::protocol::block_gc::DeleteReplicas;
use cairn_common::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_common::protocol::{Service, ServiceError};
use cairn_common::telemetry::metric_names as names;
use cairn_common::transport::{TransportError, request};
use cairn_common::tunables::tunables;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::chunk_server_registry::Server;
use super::condemned_batches::{OPEN_MAX, Reach, Run};
use super::context::{Context, broken, read_state};
use super::leadership::Leader;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::feature_level::BLOCK_GC_LEVEL;
use crate::namespace::{condemned, feature_level};

/// Pause between two steps.
const STEP: Duration = Duration::from_millis(100);
/// Blocks are condemned this often. Each batch costs commands, and syncs of every chunk server, however small it is.
const CONDEMN_INTERVAL: Duration = Duration::from_secs(1);
/// The same while more wait than one batch takes. This bounds how fast blocks are deleted, because programs feel it.
const CONDEMN_PAUSE: Duration = Duration::from_millis(300);
/// Pause while the cluster does not collect.
const IDLE: Duration = Duration::from_secs(1);
/// After a step passes at least so many times its length.
const REST: u32 = 4;
/// Batches that one step forgets.
const CLOSED_PER_STEP: usize = 8;
/// Every chunk server hears of the newest generation this often, and of a new one at once: puts may be waiting for it.
const TELL_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for an answer: a server syncs its index before it confirms.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a request that has failed.
const RETRY: Duration = Duration::from_secs(1);
/// A chunk server that was silent for so long is not waited for.
const SILENT: Duration = Duration::from_secs(10);

/// Whether the cluster deletes blocks.
pub(crate) fn is_on(context: &Context) -> Result<bool, ServiceError> {
    Ok(feature_level::in_force(&*context.group.view()).map_err(broken)? >= BLOCK_GC_LEVEL)
}

/// Condemns blocks and forgets them, for as long as this server leads.
pub(crate) async fn condemn(context: &Arc<Context>, leader: &Leader) {
    let mut condemned = Condemned::default();
    loop {
        let begun = context.clock.monotonic();
        let pause = match condemn_step(context, leader, &mut condemned).await {
            // Where much was deleted lately, to look for more takes a while.
            Ok(true) => STEP.max((context.clock.monotonic().saturating_sub(begun) * REST).min(IDLE)),
            Ok(false) => IDLE,
            Err(error) => {
                tracing::warn!(%error, "blocks cannot be condemned yet; tries again");
                IDLE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// How far condemning has come.
#[derive(Default)]
struct Condemned {
    /// The last block that was condemned because it had lost a reference.
    cursor: Option<BlockId>,
    /// Not before then are others.
    next: Duration,
}

/// Returns whether the cluster collects at all.
async fn condemn_step(
    context: &Arc<Context>,
    leader: &Leader,
    condemned: &mut Condemned,
) -> Result<bool, ServiceError> {
    if !is_on(context)? {
        return Ok(false);
    }
    leader.second_group.check()?;
    take_in_batches(context, leader)?;
    for _ in 0..CLOSED_PER_STEP {
        let due = leader.collection.batches.lock().to_close(context.clock.monotonic());
        let Some(generation) = due else { break };
        context.propose(Action::CloseCondemned { generation }).await?;
        leader.collection.batches.lock().closed(generation);
    }
    if context.clock.monotonic() < condemned.next || leader.collection.batches.lock().len() >= OPEN_MAX {
        return Ok(true);
    }
    let mut blocks = leader.collection.take_discarded(tunables().blocks_per_command);
    if blocks.len() < tunables().blocks_per_command {
        let (shared, after, limit) = (context.clone(), condemned.cursor, tunables().blocks_per_command - blocks.len());
        let found = read_state(move || condemned::unreferenced(&*shared.group.view(), after, limit)).await?;
        condemned.cursor = if found.len() < limit { None } else { found.last().copied() };
        blocks.extend(found);
    }
    if !blocks.is_empty() {
        let pause = if blocks.len() < tunables().blocks_per_command { CONDEMN_INTERVAL } else { CONDEMN_PAUSE };
        note(&context.propose(Action::CondemnBlocks { blocks }).await?);
        leader.collection.condemned.notify_one();
        condemned.next = context.clock.monotonic() + pause;
    }
    Ok(true)
}

/// Counts what a command has condemned. Returns its generation.
pub(crate) fn note(outcome: &Outcome) -> Option<Generation> {
    let Outcome::Condemned { generation, blocks } = outcome else { return None };
    metrics::counter!(names::BLOCKS_CONDEMNED).increment(u64::from(*blocks));
    *generation
}

/// Takes in new batches of the state, and the blocks of those whose deletion begins.
fn take_in_batches(context: &Context, leader: &Leader) -> Result<(), ServiceError> {
    let table = context.partition_table()?;
    let view = context.group.view();
    let now = context.clock.monotonic();
    let mut batches = leader.collection.batches.lock();
    let next = batches.newest().map_or(Generation(0), |newest| Generation(newest.0 + 1));
    for generation in condemned::open_batches(&*view, next, OPEN_MAX).map_err(broken)? {
        batches.take_in(generation, now);
    }
    for generation in batches.to_load(now) {
        let blocks = condemned::blocks_of_batch(&*view, generation).map_err(broken)?;
        let owners = |block| table.row_of(&block).map(|row| row.write_set()).unwrap_or_default();
        batches.load(generation, blocks.into_iter().map(|block| (block, owners(block))));
    }
    Ok(())
}

/// How this leader gets on with a chunk server.
#[derive(Default)]
struct Peer {
    /// Its run, once it has said so.
    run: Option<Run>,
    /// When it is next told of the newest generation, at the latest.
    next: Duration,
    /// The newest generation when it was last told.
    told: Generation,
    /// It is not asked before then.
    rests_until: Duration,
    /// Its program deletes nothing.
    is_old: bool,
    /// It has not answered yet.
    is_busy: bool,
    /// Its disks, as it last reported them.
    disks: BTreeSet<DiskId>,
}

type Answer = Result<ChunkReply, TransportError>;

/// Tells chunk servers what to delete, for as long as this server leads.
pub(crate) async fn delete(context: &Arc<Context>, leader: &Leader) {
    let mut peers: BTreeMap<ChunkNodeId, Peer> = BTreeMap::new();
    let mut exchanges = FuturesUnordered::new();
    loop {
        let (now, is_on) = (context.clock.monotonic(), is_on(context).unwrap_or(false));
        if is_on {
            let servers = leader.chunk_servers.servers();
            settle(leader, &servers, &peers, now);
            // If the state cannot be read, `collect` reports that.
            let newest = condemned::watermark(&*context.group.view()).unwrap_or_default().generation;
            for server in servers.iter().filter(|server| is_there(server, now)) {
                let peer = peers.entry(server.record.node).or_default();
                if let Some((run, deletes)) = peer.next_request(leader, server, newest, now) {
                    let (node, address) = (server.record.node, server.record.address);
                    exchanges.push(async move { (node, run, collect(context, address, run, &deletes).await, deletes) });
                }
            }
        }
        let pause = tokio::time::sleep(if is_on { STEP } else { IDLE });
        tokio::pin!(pause);
        loop {
            tokio::select! {
                () = &mut pause => break,
                () = leader.collection.condemned.notified() => break,
                Some((node, run, answer, deletes)) = exchanges.next() => {
                    let peer = peers.entry(node).or_default();
                    peer.answered(leader, run, answer, &deletes, context.clock.monotonic());
                }
            }
        }
    }
}

/// It has reported to this leader, and lately.
fn is_there(server: &Server, now: Duration) -> bool {
    server.seen.is_some() && server.silence(now) <= SILENT
}

/// Looks which batches are done.
fn settle(leader: &Leader, servers: &[Server], peers: &BTreeMap<ChunkNodeId, Peer>, now: Duration) {
    let mut runs: BTreeMap<DiskId, Run> = BTreeMap::new();
    for server in servers.iter().filter(|server| is_there(server, now)) {
        let run = match peers.get(&server.record.node) {
            Some(peer) if peer.is_old => None,
            // Before it has said so, no run is the right one.
            peer => Some(peer.and_then(|peer| peer.run).unwrap_or(0)),
        };
        for report in server.reports.iter().filter(|report| report.failure.is_none()) {
            runs.extend(run.map(|run| (report.disk, run)));
        }
    }
    leader.collection.batches.lock().settle(|disk| runs.get(&disk).map_or(Reach::Skipped, |run| Reach::Answers(*run)));
}

impl Peer {
    /// What to send now, if it is time.
    fn next_request(
        &mut self,
        leader: &Leader,
        server: &Server,
        newest: Generation,
        now: Duration,
    ) -> Option<(Run, Vec<DeleteReplicas>)> {
        if self.is_busy || now < self.rests_until {
            return None;
        }
        self.disks = server.reports.iter().map(|report| report.disk).collect();
        let deletes = match self.run {
            Some(run) => leader.collection.batches.lock().take_deletes(&self.disks, run, now),
            None => Vec::new(),
        };
        if deletes.is_empty() && now < self.next && newest <= self.told {
            return None;
        }
        (self.is_busy, self.next, self.told) = (true, now + TELL_INTERVAL, newest);
        Some((self.run.unwrap_or(0), deletes))
    }

    fn answered(&mut self, leader: &Leader, run: Run, answer: Answer, deletes: &[DeleteReplicas], now: Duration) {
        self.is_busy = false;
        match answer {
            Ok(ChunkReply::Collected { run: current, done, space }) => {
                self.is_old = false;
                leader.collection.note_space(space, now);
                if current == run {
                    leader.collection.batches.lock().answered(deletes, &done, run);
                } else {
                    // It has started since, and took nothing in.
                    leader.collection.batches.lock().restarted(&self.disks);
                    (self.run, self.next) = (Some(current), now);
                }
            }
            Err(TransportError::TooOld { .. }) => (self.is_old, self.rests_until) = (true, now + RETRY),
            Ok(_) | Err(_) => self.rests_until = now + RETRY,
        }
    }
}

/// One request. The server names its run first; then this server makes sure that it still leads, and reads what it sends:
/// nothing that a chunk server carries out is older than its start.
async fn collect(context: &Context, address: SocketAddr, run: Run, deletes: &[DeleteReplicas]) -> Answer {
    let failed = |error: ServiceError| TransportError::Refused { address, error };
    context.group.linearize().await.map_err(failed)?;
    let watermark = {
        let view = context.group.view();
        condemned::watermark(&*view).map_err(broken).map_err(failed)?
    };
    let message =
        ChunkRequest::Collect { run, newest: watermark.generation, floor: watermark.floor, deletes: deletes.to_vec() };
    let id = RequestId::random();
    let answer = request(&*context.transport, address, Service::Chunk, id, ANSWER_TIMEOUT, &message, Vec::new());
    answer.await.map(|(reply, _)| reply)
}
