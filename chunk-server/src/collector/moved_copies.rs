//! Deletes the local replicas of partitions that have moved to other disks. Garbage collection does not delete these
//! replicas. Garbage collection applies only to unreferenced blocks, and the moved blocks are still in use.
//!
//! A replica is deleted only if its partition is no longer moving and the local disk is not an owner of the partition.
//! In addition, a majority of the owners must confirm that they have an intact, durable replica. If any owner reports
//! that it lacks the block, the local replica is kept. The partition table is locked during the final ownership check
//! and the index change ([`TableKeeper::while_newest`]). The lock is necessary because a partition can move back at any
//! time, and the cluster then relies on the local replicas again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::{Transport, ask};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;
use futures::future::join_all;

use super::Generations;
use crate::block_store::DiskStore;
use crate::disk_set::DiskSet;
use crate::re_replication::Traffic;
use crate::report::TableKeeper;

/// The number of blocks in one page of the scan. The server examines these blocks together, and asks their owners about
/// them together.
const PAGE: usize = 1024;
/// The delay between two pages, which keeps the scan slow.
const PAGE_DELAY: Duration = Duration::from_millis(20);
/// The interval between full scans. A new partition table triggers a scan earlier.
const ROUND_INTERVAL: Duration = Duration::from_secs(600);
/// The interval at which the task checks for a new partition table.
const TABLE_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a request to an owner.
const ANSWER_BOUND: Duration = Duration::from_secs(5);
/// The scan continues with the next disk if one step takes longer than this.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

/// The background task that deletes moved replicas.
pub struct MovedCopies {
    transport: Arc<dyn Transport>,
    disks: Arc<DiskSet>,
    tables: Arc<TableKeeper>,
    traffic: Arc<Traffic>,
    generations: Arc<Generations>,
}

impl MovedCopies {
    /// Creates the task. Start it with [`MovedCopies::run`].
    pub fn new(
        transport: Arc<dyn Transport>,
        disks: Arc<DiskSet>,
        tables: Arc<TableKeeper>,
        traffic: Arc<Traffic>,
        generations: Arc<Generations>,
    ) -> Self {
        Self { transport, disks, tables, traffic, generations }
    }

    /// Finds and deletes moved replicas until the future is dropped.
    pub async fn run(self) {
        loop {
            let table = self.tables.current();
            // Delete nothing until the leader has announced the garbage collection generations.
            let is_collecting = self.generations.is_known();
            let mut waited = Duration::ZERO;
            if is_collecting && !table.rows.is_empty() {
                self.round(&table).await;
            }
            while waited < ROUND_INTERVAL
                && self.tables.current().epoch == table.epoch
                && self.generations.is_known() == is_collecting
            {
                tokio::time::sleep(TABLE_INTERVAL).await;
                waited += TABLE_INTERVAL;
            }
        }
    }

    /// Scans all blocks once. The scan is cut short if the partition table changes.
    async fn round(&self, table: &Arc<PartitionTable>) {
        let disks: Vec<_> = self.disks.numbered().into_iter().map(|(disk, _)| disk).collect();
        for disk in disks {
            let Some(store) = self.disks.store(disk) else { continue };
            let mut after = None;
            loop {
                self.traffic.quiet().await;
                let (store_of_page, table_of_page) = (store.clone(), table.clone());
                let look = move || page(&store_of_page, disk, &table_of_page, after);
                let Ok(Some((moved, last))) = store.queues().index.run_within(DISK_TIMEOUT, look).await else { break };
                if !moved.is_empty() {
                    self.delete(disk, &store, table, moved).await;
                }
                if last.is_none() || self.tables.current().epoch != table.epoch {
                    break;
                }
                after = last;
                tokio::time::sleep(PAGE_DELAY).await;
            }
        }
    }

    async fn delete(&self, disk: DiskId, store: &Arc<DiskStore>, table: &PartitionTable, moved: Vec<BlockId>) {
        let safe = self.held_by_owners(table, moved).await;
        if safe.is_empty() {
            return;
        }
        let (queues, store, tables) = (store.queues(), store.clone(), self.tables.clone());
        let delete = move || {
            // All disks need the table, so load the index entries before locking it.
            for block in &safe {
                store.has(block);
            }
            let deleted = tables.while_newest(|table| {
                let gone: Vec<BlockId> = safe.into_iter().filter(|block| is_moved(table, block, disk)).collect();
                store.forget(&gone, Generation(u64::MAX))
            });
            match deleted {
                Some(Ok(count)) if count > 0 => {
                    tracing::debug!(%disk, count, "deleted replicas that have moved to other disks");
                    store.make_deletes_durable()
                }
                Some(Err(error)) => Err(error),
                _ => Ok(()),
            }
        };
        if let Ok(Err(error)) = queues.index.run_within(DISK_TIMEOUT, delete).await {
            tracing::warn!(%disk, %error, "cannot delete replicas that have moved to other disks");
        }
    }

    /// Returns the blocks that are safely stored on their owners. A majority of a block's owners must have stored it
    /// durably, and no owner may report it as missing.
    async fn held_by_owners(&self, table: &PartitionTable, blocks: Vec<BlockId>) -> Vec<BlockId> {
        let mut by_owner: BTreeMap<DiskId, Vec<BlockId>> = BTreeMap::new();
        for block in &blocks {
            for owner in table.row_of(block).into_iter().flat_map(|row| &row.current) {
                by_owner.entry(*owner).or_default().push(*block);
            }
        }
        let asked = by_owner.into_iter().map(|(owner, blocks)| self.held(table, owner, blocks));
        let mut answers: BTreeMap<BlockId, Vec<bool>> = BTreeMap::new();
        for (block, is_held) in join_all(asked).await.into_iter().flatten() {
            answers.entry(block).or_default().push(is_held);
        }
        let is_safe = |block: &BlockId| {
            let owners = table.row_of(block).map_or(0, |row| row.current.len());
            let answers = answers.get(block).map_or(&[][..], Vec::as_slice);
            answers.len() > owners / 2 && answers.iter().all(|is_held| *is_held)
        };
        blocks.into_iter().filter(is_safe).collect()
    }

    /// Asks one owner of a partition which of the blocks it stores. Returns an empty list if the owner does not
    /// respond.
    async fn held(&self, table: &PartitionTable, owner: DiskId, blocks: Vec<BlockId>) -> Vec<(BlockId, bool)> {
        let Some(location) = table.disks.get(&owner) else { return Vec::new() };
        let wanted = blocks.iter().map(|block| (*block, Generation(0))).collect();
        let message = typed!(ChunkRequest::Held { table: table.epoch, disk: owner, blocks: wanted });
        match ask(&*self.transport, location.address, ANSWER_BOUND, &message).await {
            Ok(held) if held.len() == blocks.len() => {
                blocks.into_iter().zip(held.into_iter().map(|held| held.is_some())).collect()
            }
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::debug!(
                    %owner, %error,
                    "cannot ask an owner which blocks it stores; keeping the local replicas"
                );
                Vec::new()
            }
        }
    }
}

/// Returns whether a block's partition is owned only by other disks and is not moving.
fn is_moved(table: &PartitionTable, block: &BlockId, disk: DiskId) -> bool {
    table.row_of(block).is_some_and(|row| row.next.is_empty() && !row.current.is_empty() && !row.owns(disk))
}

/// Returns the moved blocks in one page of the disk's inventory. If another page follows, also returns the block ID
/// after which that page starts. Returns `None` if the disk cannot be read.
fn page(
    store: &DiskStore,
    disk: DiskId,
    table: &PartitionTable,
    after: Option<BlockId>,
) -> Option<(Vec<BlockId>, Option<BlockId>)> {
    // Stop scanning a failed disk, because it can be reopened only after all references to its store are dropped.
    let works = store.failure().is_none();
    let (records, is_end) = works.then(|| store.inventory(after.as_ref(), PAGE).ok())??;
    let last = records.last().map(|record| record.block).filter(|_| !is_end);
    let moved = records.into_iter().map(|record| record.block).filter(|block| is_moved(table, block, disk)).collect();
    Some((moved, last))
}
