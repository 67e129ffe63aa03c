//! Administrative queries about blocks: the space that they use, the blocks that a disk has or lacks, and the paths of
//! the affected files.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, InodeId, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{AdminReply, NamePosition};
use cairn_proto::protocol::block_gc::HeldBlock;
use cairn_proto::protocol::block_report::{CheckedPage, Finding, MAX_FILES_OF_FINDING, MAX_FINDINGS, SpaceReport};

use crate::errors::{invalid, unavailable};
use crate::leader::context::{Context, read_state};
use crate::leader::gc::inventory;
use crate::leader::leadership::Leader;
use crate::leader::replication::repair;
use crate::namespace::{condemned, partition_blocks, paths};
use crate::storage::{ReadView, StorageError};

/// The maximum number of directory entries that one request scans.
const ENTRIES_PER_PAGE: usize = 200_000;

/// Returns the space that blocks use on all disks.
pub(super) fn space(context: &Context, leader: &Leader) -> Result<SpaceReport, ServiceError> {
    let disks = crate::leader::space::of_blocks(context, leader)?;
    Ok(SpaceReport {
        live_bytes: disks.iter().map(|disk| disk.live_bytes).sum(),
        dead_bytes: disks.iter().map(|disk| disk.dead_bytes).sum(),
        returned_bytes_per_second: leader.collection.returned_per_second(),
    })
}

/// Compares one page of a disk's blocks with the blocks that files reference. If `repair` is set, queues the missing
/// blocks for repair.
pub(super) async fn check(
    context: &Context,
    leader: &Leader,
    (disk, after): (DiskId, Option<BlockId>),
    repair: bool,
) -> Result<CheckedPage, ServiceError> {
    let address =
        leader.chunk_servers.address_of(disk).ok_or_else(|| invalid(format!("no chunk server has disk {disk}")))?;
    // The leader takes its view of the metadata first, and only then asks the disk for a list of blocks. In the
    // opposite order, a block that was stored and committed between the two steps would wrongly appear to be missing
    // from the disk.
    let (view, table, deleting) =
        (context.fresh_view().await?, context.partition_table()?, leader.collection.deleting());
    let (held, end) = inventory::page(context, address, disk, after).await.map_err(unavailable)?;
    let next = if end { None } else { held.last().map(|last| last.block) };
    let compare = move || compare(&*view, &table, disk, (&held, &deleting), (after, next));
    let (page, lacking) = read_state(compare).await?;
    if repair {
        let lacking = lacking.into_iter().map(|block| (block, disk)).collect();
        repair::record_findings(context, RequestId::random(), lacking).await?;
    }
    Ok(page)
}

/// Compares one page of a disk's blocks with the metadata. Returns the result, together with all blocks in the page's
/// range that the disk lacks.
fn compare(
    view: &dyn ReadView,
    table: &PartitionTable,
    disk: DiskId,
    (held, deleting): (&[HeldBlock], &BTreeSet<Generation>),
    (after, next): (Option<BlockId>, Option<BlockId>),
) -> Result<(CheckedPage, Vec<BlockId>), StorageError> {
    let mut differences = inventory::differences(view, table, disk, (held, deleting), (after, next), usize::MAX)?;
    // The differences omit the repair queue, which ordinary writes also use. Damage counts until it is repaired.
    for HeldBlock { block, .. } in held.iter().filter(|held| held.is_damaged && table.owns(disk, &held.block)) {
        if condemned::wanted(view, block, disk)?.is_some() && condemned::is_referenced(view, block)? {
            differences.missing.push(*block);
        }
    }
    let by_name: BTreeMap<BlockId, &HeldBlock> = held.iter().map(|held| (held.block, held)).collect();
    let bytes = |blocks: &[&HeldBlock]| blocks.iter().map(|held| u64::from(held.stored_bytes)).sum();
    let is_moved =
        |held: &&HeldBlock| table.row_of(&held.block).is_some_and(|row| row.next.is_empty() && !row.owns(disk));
    let unreferenced: Vec<&HeldBlock> =
        differences.orphans.iter().filter_map(|block| by_name.get(block).copied()).collect();
    let orphans: BTreeSet<&BlockId> = differences.orphans.iter().collect();
    let moved: Vec<&HeldBlock> = held.iter().filter(is_moved).filter(|held| !orphans.contains(&held.block)).collect();
    let is_damaged = |block: &BlockId| by_name.contains_key(block);
    let findings = differences.missing.iter().take(MAX_FINDINGS).map(|block| {
        let files = partition_blocks::users_of(view, block, MAX_FILES_OF_FINDING)?;
        Ok(Finding { block: *block, disk, is_damaged: is_damaged(block), files })
    });
    let findings = findings.collect::<Result<_, StorageError>>()?;
    let damaged = differences.missing.iter().filter(|block| is_damaged(block)).count();
    let page = CheckedPage {
        next,
        blocks: held.len() as u64,
        missing: (differences.missing.len() - damaged) as u64,
        damaged: damaged as u64,
        unreferenced: unreferenced.len() as u64,
        unreferenced_bytes: bytes(&unreferenced),
        moved: moved.len() as u64,
        moved_bytes: bytes(&moved),
        findings,
    };
    Ok((page, differences.missing))
}

/// Returns one page of the paths of the given inodes.
pub(super) async fn paths(
    context: &Context,
    mut inodes: Vec<InodeId>,
    after: Option<NamePosition>,
) -> Result<AdminReply, ServiceError> {
    inodes.truncate(MAX_FINDINGS);
    let view = context.fresh_view().await?;
    let find_paths = move || {
        let wanted = inodes.into_iter().collect();
        let after = after.as_ref().map(|after| (after.parent, &after.name));
        paths::paths_of(&*view, &wanted, after, ENTRIES_PER_PAGE)
    };
    let paths::Paths { found, next } = read_state(find_paths).await?;
    Ok(AdminReply::Paths { paths: found, next: next.map(|(parent, name)| NamePosition { parent, name }) })
}
