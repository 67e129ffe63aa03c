//! Puts a block on its owners. The promise: `Ok` means that the block is on stable storage on a write
//! quorum of the partition's row (of both rows during a move), and names the owners that did not
//! confirm it.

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
use super::held;
use super::put_queue::PutJob;
use crate::block::BlockId;
use crate::ids::{DiskId, Generation, RequestId, TableEpoch};
use crate::partition_table::{DiskLocation, PartitionRow, PartitionTable};
use crate::protocol::ServiceError;
use crate::protocol::chunk::PutOutcome;
use crate::transport::TransportError;
use crate::transport::patience::Patience;

/// First wait before another round, and the longest.
const BACK_OFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));

/// A put that finds no quorum, and a full disk, for so long is refused: the others are slow or gone, and a
/// program is not to wait for them when a full disk is as much in its way.
const FULL_PATIENCE: Duration = Duration::from_secs(2);

/// So long a put waits that has somewhere else to go.
const BRIEF_PATIENCE: Duration = Duration::from_secs(1);
/// A smaller block is sent to each owner: a second round trip would cost more.
const PASSED_ON_BYTES: usize = 64 << 10;

/// What comes back from an owner.
type Answer = oneshot::Receiver<Result<(PutOutcome, Generation), TransportError>>;

async fn answered(
    disk: DiskId,
    location: &DiskLocation,
    answer: Answer,
) -> (DiskId, &DiskLocation, <Answer as Future>::Output) {
    (disk, location, answer.await)
}

/// Which room of the disks a put may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutRoom {
    /// All but the write reserve: the program can still get ENOSPC.
    Free,
    /// The write reserve, too: the bytes were acknowledged to a program, under a grant.
    Reserve,
}

/// What a put must fulfil, because a commit of the block was refused. By default nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutTerms {
    /// The owners are those of a table newer than this one.
    pub newer_than: Option<TableEpoch>,
    /// Replicas are at least as new: older ones may be deleted.
    pub at_least: Generation,
}

/// Where a block is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The table by which a write quorum has it.
    pub table: TableEpoch,
    /// Its owners by that table that did not confirm it.
    pub missed: Vec<DiskId>,
    /// The oldest generation among those that did.
    pub generation: Generation,
}

/// One block on its way to a quorum, over as many rounds as it takes.
struct Put<'a> {
    shared: &'a Arc<Shared>,
    request: RequestId,
    block: BlockId,
    bytes: Bytes,
    room: PutRoom,
    at_least: Generation,
    /// The owners that it is sent to.
    row: PartitionRow,
    /// Those that have it on stable storage, and how new it is there.
    confirmed: BTreeMap<DiskId, Generation>,
    /// The owners are asked whether they have it before it is sent.
    ask_first: bool,
    tried: Vec<String>,
    full_disks: usize,
    /// The owners that refused this certificate in the last round.
    forbidden: BTreeSet<DiskId>,
}

/// How a round ended.
enum Round {
    /// Durable; these owners did not confirm.
    Quorum(Vec<DiskId>),
    /// Not durable; fetch a table newer than this one first, if given.
    Failed { refresh: Option<TableEpoch> },
}

impl ChunkClient {
    /// Makes a block durable on a write quorum. Waits at most `call_timeout` while nothing moves.
    ///
    /// # Errors
    /// `NoSpace` when full disks, alone or with servers that do not answer, leave no quorum; some disks
    /// may have the block all the same, and no commit names it. `Refused` when so many owners forbid the put that no quorum
    /// is left.
    pub async fn put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        terms: PutTerms,
        room: PutRoom,
    ) -> Result<Placed, ClientError> {
        let refused = terms.newer_than;
        let waited = self.shared.settings.call_timeout;
        let begun = Instant::now();
        let patience = Patience::new(&*self.shared.transport, None, waited);
        let mut put = Put::new(&self.shared, request, block, bytes, terms.at_least, room);
        let mut back_off = BACK_OFF.0;
        let mut pause = refused.is_none();
        loop {
            let table = self.shared.tables.table();
            let refresh = match table.row_of(&block) {
                _ if refused.is_some_and(|refused| table.epoch <= refused) => {
                    put.tried =
                        vec![format!("a commit by table {} was refused, and no newer one is here", table.epoch)];
                    Some(table.epoch)
                }
                None => {
                    put.tried = vec!["no chunk servers have registered with the cluster yet".into()];
                    Some(table.epoch)
                }
                Some(row) => match put.round(&table, row, &patience).await {
                    Round::Quorum(missed) => return Ok(put.placed(&table, missed)),
                    Round::Failed { .. }
                        if !put.forbidden.is_empty() && !row.is_quorum(|disk| !put.forbidden.contains(&disk)) =>
                    {
                        return Err(ClientError::Refused { reason: put.tried.join("; ") });
                    }
                    Round::Failed { refresh } => {
                        let possible = row.write_set().len() - put.full_disks;
                        let impossible = possible <= row.current.len() / 2;
                        if put.full_disks > 0 && (impossible || begun.elapsed() >= FULL_PATIENCE) {
                            return Err(ClientError::NoSpace { reason: put.tried.join("; ") });
                        }
                        refresh
                    }
                },
            };
            let left = patience.left();
            if left.is_zero() {
                return Err(ClientError::TimedOut {
                    what: "put a block",
                    waited,
                    tried: std::mem::take(&mut put.tried).join("; "),
                });
            }
            if pause {
                tracing::warn!(%request, %block, tried = ?put.tried, "no write quorum yet");
                tokio::time::sleep(back_off.min(left)).await;
                back_off = (back_off * 2).min(BACK_OFF.1);
            }
            // The first refresh after a refusal is asked for at once.
            pause = true;
            if let Some(known) = refresh {
                let left = patience.left();
                if let Ok(Err(error)) = tokio::time::timeout(left, self.shared.tables.refresh(known)).await {
                    match error {
                        ClientError::SessionFenced { .. } | ClientError::Refused { .. } => return Err(error),
                        other => tracing::debug!(%request, error = %other, "no newer table"),
                    }
                }
            }
        }
    }

    /// The same for bytes that can go to another pool: one brief attempt, at owners that are well, outside of the reserve.
    pub async fn try_put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        at_least: Generation,
    ) -> Option<Placed> {
        let (table, health) = (self.shared.tables.table(), &self.shared.health);
        let address = |disk| table.disks.get(&disk).map(|at| at.address);
        let is_well = |disk| address(disk).is_some_and(|address| !health.is_suspect(address));
        let row = table.row_of(&block).filter(|row| row.is_quorum(is_well))?;
        let mut put = Put::new(&self.shared, request, block, bytes, at_least, PutRoom::Free);
        let patience = Patience::new(&*self.shared.transport, None, BRIEF_PATIENCE);
        if let Round::Quorum(missed) = put.round(&table, row, &patience).await {
            return Some(put.placed(&table, missed));
        }
        tracing::debug!(%request, %block, tried = ?put.tried, "no write quorum in the folder's pool");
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
        bytes: Bytes,
        at_least: Generation,
        room: PutRoom,
    ) -> Self {
        let ask_first = at_least > Generation(0) || shared.duplicates.are_likely(bytes.len());
        let (row, confirmed, tried, forbidden) = Default::default();
        Self {
            shared,
            request,
            block,
            bytes,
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

    /// Other owners: who has lost the partition may delete what it confirmed, also if it gets the partition back.
    fn follow(&mut self, row: &PartitionRow) {
        if self.row != *row {
            self.ask_first |= !self.confirmed.is_empty();
            self.confirmed.clear();
            self.row = row.clone();
        }
    }

    /// Sends the block to an owner; `from`: has it taken from this disk.
    fn send(&self, table: TableEpoch, disk: DiskId, location: &DiskLocation, from: Option<DiskId>) -> Answer {
        let (outcome, answer) = oneshot::channel();
        let job = PutJob {
            request: self.request,
            table,
            block: self.block,
            disk,
            bytes: self.bytes.clone(),
            reserve: self.room == PutRoom::Reserve,
            at_least: self.at_least,
            outcome,
        };
        match from {
            Some(from) => self.shared.puts.pass_on(location.address, from, job),
            None => self.shared.puts.push(location.address, job),
        }
        answer
    }

    /// Behind a thin link the bytes are sent once: leaves the owner that gets them, if none has them, and answers the
    /// others.
    fn split_behind<'t>(&self, unsent: &mut Vec<(DiskId, &'t DiskLocation)>) -> Vec<(DiskId, &'t DiskLocation)> {
        let is_thin = unsent.iter().all(|(_, location)| self.shared.puts.is_thin(location.address));
        if self.bytes.len() < PASSED_ON_BYTES || !is_thin {
            return Vec::new();
        }
        unsent.sort_by_key(|(_, location)| self.shared.health.rank(location.address));
        unsent.split_off(unsent.len().min(usize::from(self.confirmed.is_empty())))
    }

    /// Sends the block to every owner that has not confirmed it yet, and waits for a quorum, then a
    /// short grace for the others.
    async fn round(&mut self, table: &PartitionTable, row: &PartitionRow, patience: &Patience<'_>) -> Round {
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
        let mut unsent = Vec::new();
        for disk in owners.iter().copied().filter(|disk| !self.confirmed.contains_key(disk)) {
            match table.disks.get(&disk) {
                Some(location) => unsent.push((disk, location)),
                None => {
                    self.tried.push(format!("disk {disk} is not in the table"));
                    refresh = Some(table.epoch);
                }
            }
        }
        // These take the block from an owner that has it, and get it from here if that fails.
        let mut behind = self.split_behind(&mut unsent);
        let (mut waiting, mut fetching) = (FuturesUnordered::new(), BTreeSet::new());
        for (disk, location) in unsent {
            waiting.push(answered(disk, location, self.send(table.epoch, disk, location, None)));
        }
        let mut source = self.confirmed.keys().next().copied();
        let mut grace_ends = None;
        loop {
            if let Some(from) = source.take() {
                for (disk, location) in behind.drain(..) {
                    fetching.insert(disk);
                    waiting.push(answered(disk, location, self.send(table.epoch, disk, location, Some(from))));
                }
            }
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
                None => patience.wait(waiting.next()).await,
            };
            match next {
                Some(Some((disk, location, outcome))) => {
                    let said = match outcome {
                        Ok(Ok((PutOutcome::Durable, generation))) => {
                            self.confirmed.insert(disk, generation);
                            source = Some(disk);
                            continue;
                        }
                        Ok(Ok((PutOutcome::NoSpace, _))) => {
                            self.full_disks += 1;
                            "its disk is full".into()
                        }
                        Ok(Ok((PutOutcome::NotOwner, _))) => {
                            refresh = Some(table.epoch);
                            "it does not own the partition".into()
                        }
                        Ok(Ok((PutOutcome::NoDisk, _))) => {
                            refresh = Some(table.epoch);
                            "it has no such disk".into()
                        }
                        Ok(Ok((PutOutcome::HashMismatch, _))) => "the bytes arrived damaged".into(),
                        Ok(Err(_)) if fetching.remove(&disk) => {
                            waiting.push(answered(disk, location, self.send(table.epoch, disk, location, None)));
                            continue;
                        }
                        Ok(Err(error)) => {
                            match &error {
                                TransportError::Refused { error: ServiceError::StaleTable { .. }, .. } => {
                                    refresh = Some(table.epoch);
                                }
                                TransportError::Refused { error: ServiceError::Forbidden { .. }, .. } => {
                                    self.forbidden.insert(disk);
                                }
                                // If this certificate was revoked, the request for a table fails and ends the put.
                                TransportError::Unreachable { .. } | TransportError::Identity { .. } => {
                                    refresh = Some(table.epoch);
                                }
                                _ => {}
                            }
                            error.to_string()
                        }
                        Err(_) => "the request was given up".to_string(),
                    };
                    self.tried.push(format!("{} (disk {disk}): {said}", location.name));
                    if let Some((next, location)) = behind.pop() {
                        waiting.push(answered(next, location, self.send(table.epoch, next, location, None)));
                    }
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
                    self.tried.push("no answer from the others".into());
                    return Round::Failed { refresh };
                }
            }
        }
    }
}
