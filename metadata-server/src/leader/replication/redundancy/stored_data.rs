//! Finds out how many failures the stored data tolerates. The figure of a pool is that of its worst partition, or of its
//! worst block in the repair queue. It therefore needs no scan of all blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{ChunkNodeId, DiskId, InodeId, PartitionId, PoolId};
use cairn_proto::protocol::classes::{StoredData, StoredPool};

use crate::leader::replication::pool_use::PoolUse;
use crate::leader::replication::tally::{DiskView, LOOKUP_COST, cost_of};
use crate::namespace::waiting_blocks::{self, NEVER, URGENT};
use crate::namespace::{condemned, folder_pools, missing, partition_blocks};
use crate::placement::{PlacementDisk, spare_groups};
use crate::storage::{ReadView, StorageError};

/// How many chunk servers, or else failure domains, may fail.
type Tolerated = (u8, u8);

fn worse(one: Tolerated, other: Tolerated) -> Tolerated {
    (one.0.min(other.0), one.1.min(other.1))
}

/// Returns the number of replicas or shards from which a block can be read.
fn needed(pool: PoolId) -> usize {
    pool.code().map_or(1, |code| code.data().into())
}

/// Assesses every pool. `disks` are the disks that placement knows. Reads about `limit` entries of the repair queue.
pub(crate) fn assess(
    view: &dyn ReadView,
    disk_view: &DiskView,
    disks: &[PlacementDisk],
    mut limit: usize,
) -> Result<StoredData, StorageError> {
    let (table, default, mut data) = (&disk_view.table, disk_view.replicas, StoredData::default());
    let count = table.rows.len() as u32;
    // The fallback pool stands in for a pool that has no disks yet.
    let written = |pool| if table.contains(pool) { pool } else { table.fallback_pool() };
    let of_classes = BTreeSet::from_iter(PoolUse::read(view)?.of_classes.into_iter().map(written));
    let accepting = || disks.iter().filter(|disk| disk.weight > 0);
    for pool in table.block_pools().filter(|pool| table.contains(*pool)) {
        let (width, labelled) = (pool.width(default), || accepting().filter(|disk| disk.label == pool.label()));
        let servers = working_servers(disk_view, disks.iter(), width);
        // Too few servers altogether are not a matter of labels, unless the class names one.
        let wanted = pool.label().map_or_else(|| working_servers(disk_view, accepting(), width), |_| width);
        let domains = best_domains(labelled(), pool, width).zip(best_domains(accepting(), pool, width));
        let (tolerated, lost_backup_blocks) = of_pool(view, disk_view, disks, pool, &mut limit)?;
        data.lost_backup_blocks += lost_backup_blocks;
        data.pools.push(StoredPool {
            pool,
            has_blocks: !partition_blocks::blocks_of_partitions(view, pool.partitions(count), count, None, 1)?
                .is_empty(),
            has_class: of_classes.contains(&pool),
            tolerated,
            missing_servers: pool.code().map_or(0, |_| width - servers),
            missing_labelled_servers: wanted - working_servers(disk_view, labelled(), width),
            confined_domains: domains.filter(|(with_label, with_all)| with_label < with_all),
        });
    }
    Ok(data)
}

/// Counts up to `most` servers on which one of these disks works.
fn working_servers<'d>(disk_view: &DiskView, disks: impl Iterator<Item = &'d PlacementDisk>, most: u8) -> u8 {
    let working = disks.filter(|disk| disk_view.present.contains(&disk.disk));
    working.map(|disk| disk.node).collect::<BTreeSet<_>>().len().min(most.into()) as u8
}

/// Returns how many failure domains may fail if a block is spread over these disks as evenly as possible, or `None` if
/// they are on too few servers.
fn best_domains<'d>(disks: impl Iterator<Item = &'d PlacementDisk>, pool: PoolId, width: u8) -> Option<u8> {
    let mut servers = BTreeMap::<&str, BTreeSet<ChunkNodeId>>::new();
    for disk in disks {
        servers.entry(&disk.failure_domain).or_default().insert(disk.node);
    }
    let in_turn = (0..usize::from(width)).flat_map(|turn| servers.iter().filter(move |(_, own)| own.len() > turn));
    let chosen: Vec<&str> = in_turn.map(|(domain, _)| *domain).take(width.into()).collect();
    (chosen.len() == usize::from(width)).then(|| spare_groups(chosen.iter(), needed(pool)))
}

/// Returns what a pool tolerates, unless its repair queue is too long, and the number of lost blocks in that queue that
/// only backups use.
fn of_pool(
    view: &dyn ReadView,
    disk_view: &DiskView,
    disks: &[PlacementDisk],
    pool: PoolId,
    limit: &mut usize,
) -> Result<(Option<Tolerated>, u64), StorageError> {
    let disks: BTreeMap<DiskId, &PlacementDisk> = disks.iter().map(|disk| (disk.disk, disk)).collect();
    let spare = |holders: &[DiskId]| {
        let holders = || holders.iter().filter_map(|disk| disks.get(disk));
        (
            spare_groups(holders().map(|disk| disk.node), needed(pool)),
            spare_groups(holders().map(|disk| &disk.failure_domain), needed(pool)),
        )
    };
    let count = disk_view.table.rows.len() as u32;
    // The figure must still hold when the moves in progress have ended.
    let of_partitions = pool.partitions(count).map(PartitionId).map(|partition| {
        let (now, rows) =
            (spare(&disk_view.holders(partition, &[])), partition.parts().map(|part| disk_view.table.row(part)));
        if rows.clone().all(|row| row.next.is_empty()) {
            return now;
        }
        let later = rows.flat_map(|row| if row.next.is_empty() { &row.current } else { &row.next });
        worse(now, spare(&Vec::from_iter(later.copied().filter(|disk| disk_view.present.contains(disk)))))
    });
    let (mut worst, mut lost) = (of_partitions.fold((u8::MAX, u8::MAX), worse), 0);
    let mut examine = |name: BlockId, lacking: &[DiskId]| -> Result<bool, StorageError> {
        let Some(left) = limit.checked_sub(cost_of(name, lacking)) else { return Ok(false) };
        *limit = left;
        if let Some(holders) = disk_view.holders_of_queued(view, name, lacking)? {
            let (with_block, is_lost) = (worse(worst, spare(&holders)), holders.len() < needed(pool));
            let matters = is_lost || with_block != worst;
            *limit = limit.saturating_sub(usize::from(matters) * LOOKUP_COST);
            if matters && condemned::is_referenced(view, &name)? {
                worst = with_block;
                lost += u64::from(is_lost && partition_blocks::users_of(view, &name, 1)?.is_empty());
            }
        }
        Ok(true)
    };
    for part in pool.parts() {
        let mut is_examined = Ok(true);
        missing::in_partitions(view, part.partitions(count), count, &mut |name, lacking| {
            is_examined = examine(name, lacking);
            if matches!(is_examined, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if !is_examined? {
            return Ok(((worst == (0, 0)).then_some(worst), lost));
        }
    }
    Ok((Some(worst), lost))
}

/// Returns what each pool tolerates together with the data that awaits conversion to it. Examines `limit` entries of
/// each queue of conversions, and assumes the worst about the others. A pool whose figure is unknown is left out.
pub(crate) fn with_conversions(
    view: &dyn ReadView,
    pools: &[StoredPool],
    default: u8,
    limit: usize,
) -> Result<BTreeMap<PoolId, Tolerated>, StorageError> {
    // The blocks of a queued file or directory may be in any pool.
    let mut from_any = BTreeSet::new();
    for directories in [false, true] {
        let queued = folder_pools::queued(view, directories, InodeId(0), limit + 1)?;
        if queued.len() > limit {
            from_any.extend(pools.iter().map(|stored| stored.pool));
            break;
        }
        for inode in queued {
            from_any.extend(folder_pools::class_of(view, inode)?.map(|class| class.last_pool(default)));
        }
    }
    let (waiting, mut routes) = (waiting_blocks::due(view, None, NEVER, limit + 1)?, BTreeSet::new());
    for entry in waiting.iter().take(limit) {
        routes.extend(waiting_blocks::conversion(view, entry, 1)?.map(|found| (entry.block.pool, found.to.pool)));
    }
    // The blocks that have less redundancy than their class come first.
    let may_follow = |from: PoolId, to: PoolId| {
        let is_as_safe = from.copies(default) >= to.copies(default);
        to.needs_classes() && waiting.get(limit).is_some_and(|next| is_as_safe || next.due_s == URGENT)
    };
    let feeds = |from, to| from_any.contains(&to) || routes.contains(&(from, to)) || may_follow(from, to);
    let with_sources = |to: &StoredPool| {
        let mut sources = pools.iter().filter(|from| from.has_blocks && feeds(from.pool, to.pool));
        Some((to.pool, sources.try_fold(to.tolerated?, |worst, from| Some(worse(worst, from.tolerated?)))?))
    };
    Ok(pools.iter().filter_map(with_sources).collect())
}
