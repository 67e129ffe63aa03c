//! Finds out which disks have the blocks of a file. The chunk servers consult their indexes, and read no data.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{DiskId, Generation, InodeId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::inspection::{BlockPage, PlacedBlock, PlacedPart};
use cairn_proto::protocol::metadata::{Query, QueryResult};
use cairn_proto::protocol::{FsError, ServiceError};
use futures::future::join_all;

use crate::errors::internal;
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::leader::replication::replica_probe::probe;
use crate::namespace;

/// The number of extents in a page. With full blocks, they cover 1 GiB.
const PAGE_EXTENTS: u32 = 256;

/// Returns `None` if the inode is not a regular file, or no longer exists.
pub(super) async fn page(
    context: &Context,
    leader: &Leader,
    inode: InodeId,
    from: u64,
) -> Result<Option<BlockPage>, ServiceError> {
    let (view, table) = (context.fresh_view().await?, context.partition_table()?);
    let query = Query::SomeExtents { inode, from, to: u64::MAX, needed_to: 0, spare: PAGE_EXTENTS };
    let (extents, complete_to, size) = match read_state(move || namespace::answer(&*view, &query)).await? {
        Ok(QueryResult::Extents { extents, complete_to, size, .. }) => (extents, complete_to, size),
        Err(FsError::Stale | FsError::IsDirectory | FsError::Invalid) => return Ok(None),
        other => return Err(internal(format!("cannot read the extents of inode {inode}: {other:?}"))),
    };
    let (mut stored, mut inline_bytes) = (Vec::new(), 0);
    for extent in extents {
        match extent.content {
            ExtentContent::Block(reference) => stored.push((extent.offset, extent.length, reference.block)),
            ExtentContent::Inline(_) => inline_bytes += extent.length,
            ExtentContent::Unwritten => {}
        }
    }
    let places = stored.iter().flat_map(|(.., block)| owners(&table, *block)).collect();
    let answers = ask_disks(context, leader, &table, places).await;
    let part = |(disk, name): (DiskId, BlockId)| {
        let (is_present, server) = (answers.get(&(disk, name)).copied(), table.disks.get(&disk)?.name.clone());
        // A future owner of a moving partition is not expected to have the block yet.
        let is_listed = is_present == Some(true) || table.row_of(&name)?.current.contains(&disk);
        is_listed.then(|| PlacedPart { server, disk, shard: name.pool.shard().map(|(_, number)| number), is_present })
    };
    let blocks = stored.into_iter().map(|(offset, length, block)| {
        let parts = owners(&table, block).filter_map(part).collect();
        PlacedBlock { offset, length, pool: block.pool, wanted: block.pool.width(leader.cluster.replicas), parts }
    });
    Ok(Some(BlockPage { blocks: blocks.collect(), inline_bytes, next: (complete_to < size).then_some(complete_to) }))
}

/// Returns the current and the future owners of a block, each with the name under which it stores its part.
fn owners(table: &PartitionTable, block: BlockId) -> impl Iterator<Item = (DiskId, BlockId)> {
    block
        .parts()
        .flat_map(|name| table.row_of(&name).into_iter().flat_map(|row| row.write_set()).map(move |disk| (disk, name)))
}

/// Returns whether each part is present. The parts on disks that are down or do not respond are omitted.
async fn ask_disks(
    context: &Context,
    leader: &Leader,
    table: &PartitionTable,
    places: BTreeSet<(DiskId, BlockId)>,
) -> BTreeMap<(DiskId, BlockId), bool> {
    let (servers, timeout, now) =
        (&leader.chunk_servers, context.options.timings.chunk_timeout, context.clock.monotonic());
    // A new leader does not know yet which servers are down.
    let (asks_all, live) = (servers.is_learning(timeout, |_| true, now), servers.live_disks(timeout, now));
    let mut by_disk: BTreeMap<DiskId, Vec<(BlockId, Generation)>> = BTreeMap::new();
    for (disk, name) in places.into_iter().filter(|(disk, _)| asks_all || live.contains(disk)) {
        by_disk.entry(disk).or_default().push((name, Generation(0)));
    }
    let probes = Vec::from_iter(by_disk.iter().map(|(disk, names)| probe(context, table, *disk, names.clone())));
    let mut answers = BTreeMap::new();
    for (probe, (disk, names)) in join_all(probes).await.into_iter().zip(by_disk) {
        if let Some(found) = probe {
            answers.extend(names.into_iter().zip(found).map(|((name, _), found)| ((disk, name), found.is_some())));
        }
    }
    answers
}
