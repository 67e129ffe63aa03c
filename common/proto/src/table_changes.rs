//! The differences between two epochs of the partition table. A process that has the older table needs only these.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::ids::{DiskId, PartitionId, TableEpoch};
use crate::partition_table::{DiskLocation, PartitionRow, PartitionTable};

/// What turns an older table into the table of `epoch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableChanges {
    /// The epoch of the new table.
    pub epoch: TableEpoch,
    /// The rows that have changed.
    pub rows: Vec<(PartitionId, PartitionRow)>,
    /// The locations that are new or have changed. A chunk server also receives all disks that own no partition.
    pub disks: BTreeMap<DiskId, DiskLocation>,
    /// The [digest](PartitionTable::digest) of the new table.
    pub digest: u64,
}

/// The response to a request for a newer table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableUpdate {
    /// The caller has the newest table.
    Unchanged,
    /// The differences from the caller's table.
    Changes(Box<TableChanges>),
    /// The newest table.
    Whole(PartitionTable),
}

impl TableChanges {
    /// Returns the new table, or `None` if the changes were not made for `old`. That can happen after a restore of the
    /// metadata, which may use an epoch a second time. The caller must then fetch the whole table.
    pub fn apply_to(self, old: &PartitionTable) -> Option<PartitionTable> {
        let mut new = PartitionTable { epoch: self.epoch, ..old.clone() };
        for (partition, row) in self.rows {
            let pool = partition.pool();
            let rows = if pool == new.pool { &mut new.rows } else { new.folder_pools.get_mut(&pool)? };
            *rows.get_mut(partition.index() as usize)? = row;
        }
        let owners = new.all_owners();
        new.disks.retain(|disk, _| owners.contains(disk));
        new.disks.extend(self.disks);
        (new.digest() == self.digest).then_some(new)
    }
}

impl PartitionTable {
    /// Returns the disks that appear in a row.
    pub fn all_owners(&self) -> BTreeSet<DiskId> {
        self.all_rows().flat_map(|row| row.current.iter().chain(&row.next)).copied().collect()
    }

    /// Returns a hash of the rows and of the locations of their owners.
    pub fn digest(&self) -> u64 {
        let mut bytes = vec![self.replicas];
        for (partition, row) in self.partitions() {
            let numbers = [partition.0, row.current.len() as u32, row.next.len() as u32];
            let owners = row.current.iter().chain(&row.next).map(|disk| disk.0);
            numbers.into_iter().chain(owners).for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()));
        }
        for at in self.all_owners().iter().filter_map(|disk| self.disks.get(disk)) {
            bytes.extend_from_slice(&at.node.0.to_le_bytes());
            bytes.extend_from_slice(&at.address.port().to_le_bytes());
            match at.address.ip() {
                IpAddr::V4(ip) => bytes.extend_from_slice(&ip.octets()),
                IpAddr::V6(ip) => bytes.extend_from_slice(&ip.octets()),
            }
            bytes.extend_from_slice(at.name.as_bytes());
        }
        blake3::hash(&bytes).as_bytes()[..8].iter().fold(0, |digest, byte| (digest << 8) | u64::from(*byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ChunkNodeId, PoolId};

    fn row(disk: u32) -> PartitionRow {
        PartitionRow { current: vec![DiskId(disk)], next: Vec::new() }
    }

    fn location(disk: u32) -> (DiskId, DiskLocation) {
        let address = ([127, 0, 0, 1], disk as u16).into();
        (DiskId(disk), DiskLocation { node: ChunkNodeId(disk), name: format!("c{disk}"), address })
    }

    fn table(epoch: u64, owners: [u32; 2]) -> PartitionTable {
        let (rows, disks) = (owners.map(row).into(), owners.map(location).into());
        PartitionTable { epoch: TableEpoch(epoch), replicas: 1, rows, disks, ..PartitionTable::default() }
    }

    fn changes() -> TableChanges {
        let (rows, disks, digest) = (vec![(PartitionId(1), row(3))], [location(3)].into(), table(2, [1, 3]).digest());
        TableChanges { epoch: TableEpoch(2), rows, disks, digest }
    }

    #[test]
    fn changes_replace_rows_and_drop_the_locations_of_former_owners() {
        assert_eq!(changes().apply_to(&table(1, [1, 2])), Some(table(2, [1, 3])));
    }

    #[test]
    fn a_disk_without_partitions_is_listed_only_while_the_changes_list_it() {
        let mut with_spare = changes();
        with_spare.disks.extend([location(9)]);
        let new = with_spare.apply_to(&table(1, [1, 2])).unwrap();
        assert!(new.disks.contains_key(&DiskId(9)));
        assert_eq!(changes().apply_to(&new), Some(table(2, [1, 3])));
    }

    #[test]
    fn changes_never_yield_a_table_with_parts_of_two_epochs() {
        assert_eq!(changes().apply_to(&table(1, [4, 2])), None, "another row");
        let mut moved = table(1, [1, 2]);
        moved.disks.insert(DiskId(1), location(7).1);
        assert_eq!(changes().apply_to(&moved), None, "another location");
        assert_eq!(changes().apply_to(&PartitionTable::default()), None, "no rows");
        let other_pool = PartitionId(0).in_pool(PoolId::with_replicas(2));
        assert_eq!(TableChanges { rows: vec![(other_pool, row(3))], ..changes() }.apply_to(&table(1, [1, 2])), None);
    }
}
