//! Tells which chunk servers store each range of a file, so that a scheduler can run a task near its data. The answer
//! combines one page of the file's extents with the partition table. It is a hint: the table lists the owners of a
//! block, and an owner may be down or may still be waiting for its replica.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::RequestId;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Query;
use cairn_runtime::boxed;

use super::router::Router;
use super::shared::Shared;
use super::writeback::Writeback;
use crate::backend::unexpected;
use crate::cluster::ClientError;
use crate::cluster::extent_page::ExtentPage;
use crate::snapshots::Located;

/// The number of extents that one query requests. With full blocks, they cover 1 GiB.
const PAGE_EXTENTS: u32 = 256;

/// A range of a file, and the chunk servers that store it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The range, which lies within one block if it has servers.
    pub range: Range<u64>,
    /// The owners of the block. There are none for a hole, or for data that is stored in the metadata.
    pub servers: Vec<SocketAddr>,
}

component! {
    /// Finds the locations of file data.
    pub struct Locations {
        shared: Arc<Shared>,
        router: Arc<Router>,
        writeback: Arc<Writeback>,
    }
}

impl Locations {
    /// Returns one page of consecutive ranges that begins at the offset `from`. The page is empty only at the end of
    /// the file. Buffered data is stored first, because it has no location until then.
    #[boxed]
    pub async fn locations(&self, request: RequestId, file: Located, from: u64) -> Result<Vec<Location>, ClientError> {
        let ((snapshot, inode), needed_to) = (file, from.checked_add(1).ok_or(FsError::Invalid)?);
        // This query always gets the next extent, however large the hole before that extent is.
        let query = Query::SomeExtents { inode, from, to: u64::MAX, needed_to, spare: PAGE_EXTENTS };
        let result = match snapshot {
            Some(snapshot) => self.shared.backend.query_at(request, snapshot, query.clone()).await?,
            None => {
                self.writeback.flush_inode(request, inode).await?;
                self.router.query(request, query.clone()).await?
            }
        };
        let page = ExtentPage::of(&query, &result).ok_or_else(|| unexpected("a query for extents"))?;
        let covered = from..page.covered().end.min(page.file_size());
        Ok(locate(page.extents(), covered, &self.shared.backend.partition_table()))
    }
}

/// Divides `covered` into the ranges of the extents and of the holes between them.
fn locate(extents: &[Extent], covered: Range<u64>, table: &PartitionTable) -> Vec<Location> {
    let hole = |range: Range<u64>| (!range.is_empty()).then_some(Location { range, servers: Vec::new() });
    let (mut locations, mut at) = (Vec::new(), covered.start);
    for extent in extents.iter().filter_map(|extent| extent.slice(covered.start, covered.end)) {
        locations.extend(hole(at..extent.offset));
        at = extent.end();
        locations.push(Location { range: extent.offset..at, servers: owners(&extent, table) });
    }
    locations.extend(hole(at..covered.end));
    locations
}

/// Returns the servers of an extent's block, or of its data shards. The future owners of a moving partition may lack the block, so they are
/// left out.
fn owners(extent: &Extent, table: &PartitionTable) -> Vec<SocketAddr> {
    let ExtentContent::Block(reference) = &extent.content else { return Vec::new() };
    let with_data = reference.block.parts().take(reference.block.pool.code().map_or(1, |code| code.data().into()));
    let disks = with_data.filter_map(|name| table.row_of(&name)).flat_map(|row| &row.current);
    let mut servers = Vec::new();
    for address in disks.filter_map(|disk| Some(table.disks.get(disk)?.address)) {
        if !servers.contains(&address) {
            servers.push(address);
        }
    }
    servers
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::{BlockHash, BlockId};
    use cairn_proto::extent::BlockReference;
    use cairn_proto::ids::{ChunkNodeId, DiskId, PoolId};
    use cairn_proto::partition_table::{DiskLocation, PartitionRow};

    use super::*;

    /// Returns the ranges, with the ports of their servers. Disks 1 and 2 share a server, and disk 4 is a future owner.
    fn located(covered: Range<u64>) -> Vec<(Range<u64>, Vec<u16>)> {
        let disk = |(disk, port): (u32, u16)| {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            (DiskId(disk), DiskLocation { node: ChunkNodeId(port.into()), name: String::new(), address })
        };
        let table = PartitionTable {
            rows: vec![PartitionRow { current: [3, 1, 2].map(DiskId).into(), next: [3, 1, 4].map(DiskId).into() }],
            disks: [(1, 10), (2, 10), (3, 30), (4, 40)].map(disk).into(),
            ..PartitionTable::default()
        };
        let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(b"block") };
        let reference = BlockReference { block, block_offset: 0, block_length: 10 };
        let extents = [
            Extent { offset: 10, length: 10, content: ExtentContent::Block(reference) },
            Extent { offset: 20, length: 2, content: ExtentContent::Inline("ab".into()) },
            Extent { offset: 30, length: 5, content: ExtentContent::Unwritten },
        ];
        let ports = |location: Location| (location.range, location.servers.iter().map(SocketAddr::port).collect());
        locate(&extents, covered, &table).into_iter().map(ports).collect()
    }

    #[test]
    fn ranges_are_consecutive_and_only_blocks_have_servers() {
        let none = |range| (range, Vec::new());
        let all = [none(0..10), (10..20, vec![30, 10]), none(20..22), none(22..30), none(30..35), none(35..50)];
        assert_eq!(located(0..50), all);
        assert_eq!(located(15..21), [(15..20, vec![30, 10]), none(20..21)]);
    }

    #[test]
    fn there_are_no_ranges_at_or_beyond_the_end() {
        assert_eq!(located(35..35), []);
        assert_eq!(located(Range { start: 40, end: 35 }), []);
    }
}
