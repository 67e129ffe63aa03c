//! Selects the blocks that one step of a conversion copies. A block that has to wait is passed over here, where it costs
//! no request and takes no place in the step.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, InodeId, PoolId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;

use super::headroom::{Headroom, Loans, part_bytes};
use super::obstacle::Obstacle;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::namespace::condemned;
use crate::namespace::freed_blocks::{Moved, is_freed};
use crate::storage::{ReadView, StorageError};

/// The data of a new block, and the files that need it.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) pool: PoolId,
    pub(super) block_bytes: u32,
    pub(super) files: Vec<InodeId>,
}

/// The blocks of one step.
pub(super) struct Selection {
    pub(super) table: Arc<PartitionTable>,
    pub(super) headroom: Headroom,
    /// The blocks to create, each with the disks that lend space to it.
    pub(super) blocks: BTreeMap<BlockId, (Source, Vec<DiskId>)>,
    /// The reason why a block was passed over.
    pub(super) obstacle: Option<Obstacle>,
    /// Whether a block was passed over only because earlier loans are still open.
    pub(super) is_paced: bool,
    pub(super) loans: Loans,
    /// For the pools that were needed so far, the bytes that each disk stores of a GiB of data.
    shares: BTreeMap<PoolId, BTreeMap<DiskId, u64>>,
}

impl Selection {
    pub(super) fn new(context: &Context, leader: &Leader) -> Result<Self, ServiceError> {
        Ok(Self {
            table: context.partition_table()?,
            headroom: leader.headroom(context),
            blocks: BTreeMap::new(),
            obstacle: None,
            is_paced: false,
            loans: leader.loans.clone(),
            shares: BTreeMap::new(),
        })
    }

    /// Selects a block if it can be stored now, and returns whether it did.
    pub(super) fn add(
        &mut self,
        view: &dyn ReadView,
        block: BlockId,
        source: &Source,
        moved: Moved<'_>,
    ) -> Result<bool, StorageError> {
        if let Some((selected, _)) = self.blocks.get_mut(&block) {
            selected.files.extend(&source.files);
            return Ok(true);
        }
        let lenders = match self.ready_owners(block, source.pool) {
            Ok(_) if condemned::is_referenced(view, &block)? => Ok(Vec::new()),
            Ok(owners) => self.find_space(view, (block, &owners), source, moved)?,
            Err(obstacle) => Err(obstacle),
        };
        match lenders {
            Ok(lenders) => drop(self.blocks.insert(block, (source.clone(), lenders))),
            Err(Obstacle::Paced) => self.is_paced = true,
            Err(obstacle) => self.obstacle = Some(obstacle),
        }
        Ok(self.blocks.contains_key(&block))
    }

    /// Returns whether a block may stay in the pool `from` if it would be larger in the pool `to`.
    pub(super) fn may_keep(&self, from: PoolId, to: PoolId) -> bool {
        can_stand_in(&self.table, from, to)
    }

    /// Returns the owners of a block, of which there is at least one.
    fn ready_owners(&self, block: BlockId, from: PoolId) -> Result<Vec<DiskId>, Obstacle> {
        let (table, width) = (&*self.table, block.pool.width(self.table.replicas));
        let owners: Vec<DiskId> = table.owners(block).map(|(_, disk)| disk).collect();
        if let Some(down) = owners.iter().find(|disk| !self.headroom.is_live(**disk) || !table.disks.contains_key(disk))
        {
            let server = table.disks.get(down).map(|at| at.name.clone());
            return Err(server.map_or(Obstacle::TooFewServers(width), Obstacle::Down));
        }
        let least = usize::from(width.min(table.replicas_of(from)));
        let loses_replicas =
            block.pool.code().is_none() && table.row_of(&block).is_none_or(|row| row.current.len() < least);
        if owners.is_empty() || loses_replicas { Err(Obstacle::TooFewServers(width)) } else { Ok(owners) }
    }

    /// Returns the owners that lend space to a block. A disk does so only if it stores less of the new pool than of the
    /// old one, and if the old block will be deleted.
    fn find_space(
        &mut self,
        view: &dyn ReadView,
        (block, owners): (BlockId, &[DiskId]),
        source: &Source,
        moved: Moved<'_>,
    ) -> Result<Result<Vec<DiskId>, Obstacle>, StorageError> {
        let bytes = part_bytes(block.pool, source.block_bytes.into());
        let lenders = self.headroom.too_full_for(owners.iter().copied(), bytes);
        if let Some(disk) =
            lenders.iter().find(|disk| self.share(block.pool, **disk) >= self.share(source.pool, **disk))
        {
            return Ok(Err(self.headroom.at_floor(*disk, false)));
        }
        if let Some(disk) = lenders.first()
            && !is_freed(view, &BlockId { pool: source.pool, ..block }, moved)?
        {
            return Ok(Err(self.headroom.at_floor(*disk, true)));
        }
        let borrowed = self.headroom.borrow(&self.loans, &lenders, bytes);
        Ok(borrowed.inspect(|()| self.headroom.take(owners, bytes)).map(|()| lenders))
    }

    fn share(&mut self, pool: PoolId, disk: DiskId) -> u64 {
        self.shares.entry(pool).or_insert_with(|| shares(&self.table, pool)).get(&disk).copied().unwrap_or(0)
    }
}

/// Returns whether the pool `from` is as safe as the pool `to`, and uses the same kind of disks.
pub(crate) fn can_stand_in(table: &PartitionTable, from: PoolId, to: PoolId) -> bool {
    table.replicas_of(from) >= table.replicas_of(to) && from.label() == to.label()
}

/// Returns the bytes that each disk stores of a GiB of data in a pool, after the present moves.
pub(crate) fn shares(table: &PartitionTable, pool: PoolId) -> BTreeMap<DiskId, u64> {
    let mut shares = BTreeMap::new();
    for rows in pool.parts().map(|part| table.rows_of(part)) {
        for owner in rows.iter().flat_map(|row| if row.next.is_empty() { &row.current } else { &row.next }) {
            *shares.entry(*owner).or_default() += part_bytes(pool, 1 << 30) / rows.len() as u64;
        }
    }
    shares
}
