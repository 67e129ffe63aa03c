//! Writes a block to its owners. A successful result guarantees that the block is on stable storage on a write quorum
//! of the partition's owners (of both the old and the new owners while the partition moves). The result lists the
//! owners that did not confirm the write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::chunk_client::{ChunkClient, Shared};
use super::error::ClientError;
use super::put_content::PutContent;
use super::put_queue::PutJob;
use super::{held, shard_write};
use cairn_net::transport::TransportError;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, RequestId, TableEpoch};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::PutOutcome;
use cairn_runtime::backoff::Backoff;
use cairn_runtime::telemetry::metric_names::MOUNT_CODED_BLOCKS;

/// The initial and the maximum delay between two rounds. In one round, the client sends the block to each owner that
/// has not confirmed it.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// A put fails with `NoSpace` if it has no quorum after this long and at least one disk is full. In that situation,
/// some other owners of the block are slow or down. The put stops waiting for those owners and reports the lack of
/// space, because the full disk is one of the reasons why the quorum is missing.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of a put that can fall back to another pool.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);

/// The pending response of an owner.
type Answer = oneshot::Receiver<Result<(PutOutcome, Generation), TransportError>>;

/// The disk space that a put may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceAllowance {
    /// The put may use all free space except the write reserve, because the application can still receive ENOSPC.
    Free,
    /// The put may also use the write reserve, because the write was already acknowledged under a space reservation.
    Reserve,
}

/// Extra conditions that a put must meet after a commit of the block was rejected. The default value imposes no
/// conditions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutTerms {
    /// The put must use a partition table that is newer than this epoch.
    pub newer_than: Option<TableEpoch>,
    /// The minimum garbage collection generation that the replicas must have. Replicas of older generations may be
    /// deleted.
    pub at_least: Generation,
}

/// Describes where a block has been stored durably.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The epoch of the partition table under which the write quorum was reached.
    pub table: TableEpoch,
    /// The owners, according to that partition table, that did not confirm the block.
    pub missed: Vec<DiskId>,
    /// The oldest garbage collection generation among the confirmed replicas.
    pub generation: Generation,
}

/// The state of one put, which is kept across rounds until the block reaches a quorum.
struct Put<'a> {
    shared: &'a Arc<Shared>,
    request: RequestId,
    block: BlockId,
    content: PutContent,
    room: SpaceAllowance,
    at_least: Generation,
    /// The owners that the block is sent to.
    row: PartitionRow,
    /// The owners that have the block on stable storage, with the generation of each replica.
    confirmed: BTreeMap<DiskId, Generation>,
    /// Whether the client first asks the owners if they already have the block, and sends the data only afterwards.
    ask_first: bool,
    tried: Vec<String>,
    full_disks: usize,
    /// The owners that rejected the client's certificate in the last round.
    forbidden: BTreeSet<DiskId>,
}

/// How a round ended.
enum Round {
    /// The block is durable. The listed owners did not confirm it.
    Quorum(Vec<DiskId>),
    /// The block is not durable. If `refresh` contains an epoch, the client must fetch a newer partition table before
    /// the next round.
    Failed { refresh: Option<TableEpoch> },
}

impl ChunkClient {
    /// Makes a block durable on a write quorum. The put times out if it makes no progress for `call_timeout`.
    ///
    /// # Errors
    /// Returns `NoSpace` if full disks, alone or together with unresponsive servers, prevent a quorum. Some disks may
    /// still have stored the block, although no commit references it. Returns `Refused` if so many owners deny access
    /// that the remaining owners cannot form a quorum.
    pub async fn put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        terms: PutTerms,
        room: SpaceAllowance,
    ) -> Result<Placed, ClientError> {
        let (refused, content) = (terms.newer_than, self.shared.content_of(bytes).await);
        let waited = self.shared.settings.call_timeout;
        let begun = cairn_runtime::pauses::Stopwatch::start();
        let time_limit = TransferTimeout::new(&*self.shared.transport, None, waited);
        let mut put = Put::new(&self.shared, request, block, content, terms.at_least, room);
        let mut backoff = BACKOFF;
        let mut pause = refused.is_none();
        loop {
            let table = self.shared.tables.table();
            let refresh = match table.row_of(&block) {
                _ if refused.is_some_and(|refused| table.epoch <= refused) => {
                    put.tried = vec![format!(
                        "a commit based on partition table {} was refused, and the client has no newer \
                             table yet",
                        table.epoch
                    )];
                    Some(table.epoch)
                }
                None if !table.rows.is_empty() => {
                    let tried = format!("pool {} is no longer in the partition table", block.pool);
                    return Err(ClientError::TimedOut { what: "store a block", waited: begun.elapsed(), tried });
                }
                None => {
                    put.tried = vec!["no chunk servers have registered with the cluster yet".into()];
                    Some(table.epoch)
                }
                Some(row) => match put.round(&table, row, &time_limit).await {
                    Round::Quorum(missed) => return Ok(put.placed(&table, missed)),
                    Round::Failed { .. }
                        if !put.forbidden.is_empty() && !row.is_quorum(|disk| !put.forbidden.contains(&disk)) =>
                    {
                        return Err(ClientError::Refused { reason: put.tried.join("; ") });
                    }
                    Round::Failed { refresh } => {
                        let possible = row.write_set().len() - put.full_disks;
                        let impossible = possible <= row.current.len() / 2;
                        if put.full_disks > 0 && (impossible || begun.elapsed() >= FULL_DISK_TIMEOUT) {
                            return Err(ClientError::NoSpace { reason: put.tried.join("; ") });
                        }
                        refresh
                    }
                },
            };
            let left = time_limit.left();
            if left.is_zero() {
                return Err(ClientError::TimedOut {
                    what: "store a block",
                    waited,
                    tried: std::mem::take(&mut put.tried).join("; "),
                });
            }
            if pause {
                if backoff == BACKOFF {
                    tracing::warn!(%request, %block, tried = ?put.tried, "no write quorum yet");
                }
                tokio::time::sleep(backoff.next_delay().min(left)).await;
            }
            // After a rejected commit, the client fetches a newer partition table without a delay. Before every further
            // attempt, the client waits for the back-off delay.
            pause = true;
            if let Some(known) = refresh {
                let left = time_limit.left();
                if let Ok(Err(error)) = tokio::time::timeout(left, self.shared.tables.refresh(known)).await {
                    match error {
                        ClientError::SessionEnded { .. } | ClientError::Refused { .. } => return Err(error),
                        other => tracing::debug!(%request, error = %other, "cannot fetch a newer partition table"),
                    }
                }
            }
        }
    }

    /// Makes one short attempt to put a block that can fall back to another pool. The attempt requires a quorum of
    /// healthy owners, or all owners of a coded block, and does not use the write reserve.
    pub async fn try_put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        at_least: Generation,
    ) -> Option<Placed> {
        let (table, health) = (self.shared.tables.table(), &self.shared.health);
        if block.pool.code().is_some() {
            let stored =
                shard_write::try_put(&self.shared, request, (block, bytes), at_least, &table, FALLBACK_TIMEOUT).await;
            metrics::counter!(MOUNT_CODED_BLOCKS, "stored" => stored.map_or("replicas", |_| "shards")).increment(1);
            return Some(Placed { table: table.epoch, missed: Vec::new(), generation: stored? });
        }
        let address = |disk| table.disks.get(&disk).map(|at| at.address);
        let is_well = |disk| address(disk).is_some_and(|address| !health.is_suspect(address));
        let row = table.row_of(&block).filter(|row| row.is_quorum(is_well))?;
        let content = self.shared.content_of(bytes).await;
        let mut put = Put::new(&self.shared, request, block, content, at_least, SpaceAllowance::Free);
        let time_limit = TransferTimeout::new(&*self.shared.transport, None, FALLBACK_TIMEOUT);
        if let Round::Quorum(missed) = put.round(&table, row, &time_limit).await {
            return Some(put.placed(&table, missed));
        }
        tracing::debug!(%request, %block, tried = ?put.tried, "no write quorum in the directory's pool");
        let unsure = row.write_set().into_iter().filter(|disk| !put.confirmed.contains_key(disk));
        unsure.filter_map(address).for_each(|address| health.lags(address));
        None
    }
}

impl<'a> Put<'a> {
    fn new(
        shared: &'a Arc<Shared>,
        request: RequestId,
        block: BlockId,
        content: PutContent,
        at_least: Generation,
        room: SpaceAllowance,
    ) -> Self {
        let ask_first = at_least > Generation(0) || shared.duplicates.are_likely(content.block_bytes as usize);
        let (row, confirmed, tried, forbidden) = Default::default();
        Self {
            shared,
            request,
            block,
            content,
            room,
            at_least,
            row,
            confirmed,
            ask_first,
            tried,
            full_disks: 0,
            forbidden,
        }
    }

    fn placed(&self, table: &PartitionTable, missed: Vec<DiskId>) -> Placed {
        let generation = self.confirmed.values().min().copied().unwrap_or_default();
        Placed { table: table.epoch, missed, generation }
    }

    /// Switches to the owners in `row`. If the owners have changed, all confirmations so far are discarded. When a disk
    /// stops owning a partition, the disk may delete a block that it has already confirmed. The block may therefore be
    /// gone even if the disk later owns the partition again.
    fn follow(&mut self, row: &PartitionRow) {
        if self.row != *row {
            self.ask_first |= !self.confirmed.is_empty();
            self.confirmed.clear();
            self.row = row.clone();
        }
    }

    /// Returns the job that stores the block on a disk, and the owner's pending response.
    fn job(&self, table: TableEpoch, disk: DiskId) -> (PutJob, Answer) {
        let (outcome, answer) = oneshot::channel();
        let job = PutJob {
            request: self.request,
            table,
            block: self.block,
            disk,
            content: self.content.clone(),
            reserve: self.room == SpaceAllowance::Reserve,
            at_least: self.at_least,
            outcome,
        };
        (job, answer)
    }

    /// Sends the block to every owner that has not confirmed it yet. Waits for a quorum, and then for a short grace
    /// period in which the remaining owners can respond.
    async fn round(&mut self, table: &PartitionTable, row: &PartitionRow, time_limit: &TransferTimeout<'_>) -> Round {
        self.follow(row);
        if std::mem::take(&mut self.ask_first) {
            let asked = held::holders(self.shared, self.request, table, row, self.block, self.at_least);
            self.confirmed.extend(asked.await);
            if self.at_least == Generation(0) {
                self.shared.duplicates.answered(!self.confirmed.is_empty());
            }
        }
        self.tried.clear();
        self.full_disks = 0;
        self.forbidden.clear();
        let owners = row.write_set();
        let mut refresh = None;
        let (mut waiting, mut remote) = (FuturesUnordered::new(), Vec::new());
        for disk in owners.iter().copied().filter(|disk| !self.confirmed.contains_key(disk)) {
            match table.disks.get(&disk) {
                Some(location) => {
                    let (job, answer) = self.job(table.epoch, disk);
                    waiting.push(async move { (disk, location, answer.await) });
                    // An owner on this machine gets the block over a Unix socket. If that owner forwarded the block,
                    // the machine's link would carry it once for each other owner.
                    if self.shared.is_here(location.address) {
                        self.shared.puts.push(location.address, job);
                    } else {
                        remote.push((location.address, job));
                    }
                }
                None => {
                    self.tried.push(format!("disk {disk} is not in the partition table"));
                    refresh = Some(table.epoch);
                }
            }
        }
        self.shared.forwarding.deliver(remote);
        let mut grace_ends = None;
        loop {
            let quorum = row.is_quorum(|disk| self.confirmed.contains_key(&disk));
            let unsure: Vec<DiskId> =
                owners.iter().copied().filter(|disk| !self.confirmed.contains_key(disk)).collect();
            if quorum {
                let hopeful = unsure
                    .iter()
                    .any(|disk| table.disks.get(disk).is_some_and(|at| !self.shared.health.is_suspect(at.address)));
                if waiting.is_empty() || !hopeful {
                    return Round::Quorum(unsure);
                }
                grace_ends.get_or_insert_with(|| Instant::now() + self.shared.settings.straggler_grace);
            }
            let next = match grace_ends {
                Some(end) => tokio::time::timeout_at(end, waiting.next()).await.ok(),
                None => time_limit.wait(waiting.next()).await,
            };
            match next {
                Some(Some((disk, location, outcome))) => {
                    let said = match outcome {
                        Ok(Ok((PutOutcome::Durable, generation))) => {
                            self.confirmed.insert(disk, generation);
                            continue;
                        }
                        Ok(Ok((PutOutcome::NoSpace, _))) => {
                            self.full_disks += usize::from(!row.is_surplus(disk));
                            "its disk is full".into()
                        }
                        Ok(Ok((PutOutcome::NotOwner, _))) => {
                            refresh = Some(table.epoch);
                            "it does not own the partition".into()
                        }
                        Ok(Ok((PutOutcome::NoDisk, _))) => {
                            refresh = Some(table.epoch);
                            "the disk is missing, has failed or does not respond".into()
                        }
                        Ok(Ok((PutOutcome::HashMismatch, _))) => "the data was corrupted in transit".into(),
                        Ok(Err(error)) => {
                            match &error {
                                TransportError::Refused { error: ServiceError::StaleTable { .. }, .. } => {
                                    refresh = Some(table.epoch);
                                }
                                TransportError::Refused { error: ServiceError::Forbidden { .. }, .. } => {
                                    self.forbidden.insert(disk);
                                }
                                // These errors can mean that the client's certificate was revoked. In that case, the
                                // request for a new partition table is refused too, and that refusal ends the put.
                                TransportError::Unreachable { .. } | TransportError::Identity { .. } => {
                                    refresh = Some(table.epoch);
                                }
                                _ => {}
                            }
                            error.to_string()
                        }
                        Err(_) => "the request was abandoned".to_string(),
                    };
                    self.tried.push(format!("{} (disk {disk}): {said}", location.name));
                }
                Some(None) => return Round::Failed { refresh },
                None if quorum => {
                    for disk in &unsure {
                        if let Some(at) = table.disks.get(disk) {
                            self.shared.health.lags(at.address);
                        }
                    }
                    return Round::Quorum(unsure);
                }
                None => {
                    self.tried.push("no answer from the other servers".into());
                    return Round::Failed { refresh };
                }
            }
        }
    }
}
