//! Asks the chunk servers to build and store a new block from a recipe (a list of the data that the block will
//! contain). No file data passes through the leader, except for inline extents.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{DiskId, Generation, PoolId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::chunk::{ChunkRequest, Encoding, PutBlock, PutOutcome};
use cairn_proto::typed;
use futures::future::join_all;

use crate::leader::context::Context;
use crate::leader::replication::headroom::{Headroom, Loans, announce_loans, part_bytes};
use crate::leader::replication::obstacle::Obstacle;
use crate::namespace::defrag::recipe::{Move, Recipe};
use crate::namespace::freed_blocks::{Moved, is_freed};
use crate::storage::StorageError;

/// The timeout of a request to a chunk server, which may have to read many blocks.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Stores the blocks of one step.
pub(super) struct NewBlocks<'s> {
    pub(super) context: &'s Context,
    pub(super) table: &'s PartitionTable,
    pub(super) headroom: Headroom,
    pub(super) loans: &'s Loans,
    /// The minimum generation of the new replicas.
    pub(super) generation: Generation,
}

impl NewBlocks<'_> {
    /// Stores a recipe's block on all of its owners. A write quorum is not enough, because the new block must not have
    /// fewer replicas than the blocks that it replaces. Adds the block to `created` as soon as it may exist on a disk.
    pub(super) async fn store(&mut self, recipe: &Recipe, created: &mut Vec<BlockId>) -> Result<BlockId, Obstacle> {
        // The owners of a block depend on its hash, which is unknown until some server has built the block.
        let (block, stored) = self.compose(self.builder(recipe)?, recipe).await?;
        created.push(block);
        let owners = self.owners(&block);
        if let Some(down) = owners.iter().find(|disk| !self.headroom.is_live(**disk)) {
            return Err(Obstacle::Down(self.name(*down)));
        }
        let lenders = self.lenders(recipe, &owners)?;
        self.headroom.borrow(self.loans, &lenders, recipe.length())?;
        self.headroom.take(&owners, recipe.length());
        announce_loans(&*self.context.transport, self.table, block, &lenders).await;
        let mut stored = stored.filter(|(_, outcome, _)| *outcome != PutOutcome::NoSpace);
        if let (None, Some(owner)) = (stored, owners.first()) {
            let (again, outcome) = self.compose(*owner, recipe).await?;
            stored = outcome.filter(|_| again == block);
        }
        let (first, outcome, generation) = stored.ok_or_else(|| format!("no owner has stored block {block}"))?;
        self.check(first, outcome, generation)?;
        let length = recipe.length() as u32;
        let others = owners.into_iter().filter(|disk| *disk != first);
        let copied = join_all(others.map(|disk| self.copy(block, length, first, disk))).await;
        copied.into_iter().collect::<Result<(), Obstacle>>().map(|()| block)
    }

    /// Returns those of the disks that have reached their floor. Fails if there are any, unless the recipe frees space.
    fn lenders(&self, recipe: &Recipe, disks: &[DiskId]) -> Result<Vec<DiskId>, Obstacle> {
        let lenders = self.headroom.too_full_for(disks.iter().copied(), recipe.length());
        match lenders.first() {
            Some(disk) if !self.frees_space(recipe).map_err(|error| error.to_string())? => {
                Err(self.headroom.at_floor(*disk, false))
            }
            _ => Ok(lenders),
        }
    }

    fn frees_space(&self, recipe: &Recipe) -> Result<bool, StorageError> {
        let space = |pool: PoolId, bytes| part_bytes(pool, bytes) * u64::from(pool.width(self.table.replicas));
        let mut replaced = BTreeMap::<_, Vec<_>>::new();
        for Move { file, extent, .. } in &recipe.moves {
            if let ExtentContent::Block(old) = extent.content {
                replaced.entry((old.block, old.block_length)).or_default().push((*file, extent));
            }
        }
        let (view, mut freed) = (self.context.group.view(), 0);
        for ((old, length), extents) in replaced {
            if old.pool.label() == recipe.pool.label() && is_freed(&*view, &old, Moved::Extents(&extents))? {
                freed += space(old.pool, length.into());
            }
        }
        Ok(freed >= space(recipe.pool, recipe.length()))
    }

    /// Chooses the disk whose server builds the block. A disk that already stores the first piece of the new block is
    /// preferred, because its server can read that piece locally.
    fn builder(&self, recipe: &Recipe) -> Result<DiskId, String> {
        let near = match recipe.pieces.first().map(|piece| &piece.content) {
            Some(ExtentContent::Block(reference)) => self.owners(&reference.block),
            _ => Vec::new(),
        };
        let live = near.iter().chain(self.table.disks.keys()).copied().find(|disk| self.headroom.is_live(*disk));
        live.ok_or_else(|| "no chunk server is up".to_owned())
    }

    async fn compose(
        &self,
        near: DiskId,
        recipe: &Recipe,
    ) -> Result<(BlockId, Option<(DiskId, PutOutcome, Generation)>), Obstacle> {
        let (table, at_least) = (self.table.epoch, self.generation);
        let message =
            typed!(ChunkRequest::Compose { table, pool: recipe.pool, pieces: recipe.pieces.clone(), at_least });
        self.send(near, &message).await
    }

    async fn copy(&self, block: BlockId, length: u32, from: DiskId, disk: DiskId) -> Result<(), Obstacle> {
        let encoding = Encoding::Plain;
        let block = PutBlock { block, disk, encoding, logical_bytes: length, stored_bytes: length, reserve: false };
        let message = typed!(ChunkRequest::Fetch { table: self.table.epoch, block, at_least: self.generation, from });
        match self.send(disk, &message).await?[..] {
            [(outcome, generation)] => self.check(disk, outcome, generation),
            _ => Err(format!("{} sent an unexpected response", self.name(disk)).into()),
        }
    }

    fn check(&self, disk: DiskId, outcome: PutOutcome, generation: Generation) -> Result<(), Obstacle> {
        match outcome {
            PutOutcome::Durable if generation >= self.generation => Ok(()),
            PutOutcome::NoSpace => Err(self.headroom.at_floor(disk, false)),
            _ => {
                Err(format!("{} did not store a block: {outcome:?} in generation {generation}", self.name(disk)).into())
            }
        }
    }

    async fn send<T>(&self, disk: DiskId, message: &Typed<ChunkRequest, T>) -> Result<T, Obstacle> {
        let at = self.table.disks.get(&disk).ok_or_else(|| format!("disk {disk} is not in the partition table"))?;
        let sent = ask(&*self.context.transport, at.address, REQUEST_TIMEOUT, message).await;
        sent.map_err(|error| format!("{} did not store a block: {error}", at.name).into())
    }

    fn owners(&self, block: &BlockId) -> Vec<DiskId> {
        self.table.row_of(block).map(|row| row.write_set()).unwrap_or_default()
    }

    fn name(&self, disk: DiskId) -> String {
        self.table.disks.get(&disk).map_or_else(|| format!("disk {disk}"), |at| at.name.clone())
    }
}
