//! A chunk of consecutive rows of the partition table: 256 rows, or all rows of a smaller table.

use cairn_proto::ids::{DiskId, TableEpoch};
use cairn_proto::partition_table::PartitionRow;

use super::Record;
use super::wire::{Reader, Writer};
use crate::storage::StorageError;

/// A row of the partition table, with the table epoch at which the row got its owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnedRow {
    pub(crate) row: PartitionRow,
    /// The oldest table epoch that is still valid for storing a block of this partition. If the client reached a write
    /// quorum using the table of this epoch or a later epoch, the block is also on a write quorum of the partition's
    /// present owners.
    pub(crate) since: TableEpoch,
}

impl OwnedRow {
    /// Replaces the row. `epoch` is the epoch of the table that contains the new row.
    pub(crate) fn install(&mut self, row: &PartitionRow, epoch: TableEpoch) {
        // Completing or cancelling a move does not change `since`. During the move, every write needed a quorum of the
        // old owners and also a quorum of the new owners. These writes therefore remain valid whichever set of owners
        // is kept.
        let had = |owners: &Vec<DiskId>| owners.is_empty() || *owners == self.row.current || *owners == self.row.next;
        if !had(&row.current) || !had(&row.next) {
            self.since = epoch;
        }
        self.row = row.clone();
    }
}

/// Consecutive rows. A row that was never installed is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionRows(pub(crate) Vec<OwnedRow>);

impl PartitionRows {
    /// Decodes one row of an encoded chunk without decoding the others.
    pub(crate) fn row(value: &[u8], index: usize) -> Result<OwnedRow, StorageError> {
        let mut input = Reader::new(value);
        let row = match input.u8() {
            Some(1) => v1::read_row(&mut input, index),
            Some(2) => v2::read_row(&mut input, index),
            _ => None,
        };
        row.ok_or_else(|| StorageError::Corrupt(format!("unreadable {}, row {index}", Self::NAME)))
    }
}

impl Record for PartitionRows {
    const NAME: &'static str = "partition rows";
    const VERSION: u8 = 2;

    fn write(&self, out: &mut Writer) {
        v2::write(self, out);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => v1::read(input),
            2 => v2::read(input),
            _ => None,
        }
    }
}

fn write_disks(disks: &[DiskId], out: &mut Writer) {
    out.u8(disks.len() as u8);
    for disk in disks {
        out.u32(disk.0);
    }
}

fn read_disks(input: &mut Reader<'_>) -> Option<Vec<DiskId>> {
    (0..input.u8()?).map(|_| input.u32().map(DiskId)).collect()
}

fn read_disk_lists(input: &mut Reader<'_>) -> Option<PartitionRow> {
    Some(PartitionRow { current: read_disks(input)?, next: read_disks(input)? })
}

fn skip_disks(input: &mut Reader<'_>) -> Option<()> {
    let count = input.u8()?;
    input.skip(usize::from(count) * 4)
}

/// Version 1 is encoded as `{rows u16}`, followed for each row by `{current u8}{disk u32}…{next u8}{disk u32}…`. This
/// version has no `since` field.
mod v1 {
    use super::*;

    fn read_one(input: &mut Reader<'_>) -> Option<OwnedRow> {
        Some(OwnedRow { row: read_disk_lists(input)?, since: TableEpoch::default() })
    }

    pub(super) fn read_row(input: &mut Reader<'_>, index: usize) -> Option<OwnedRow> {
        if usize::from(input.u16()?) <= index {
            return None;
        }
        for _ in 0..2 * index {
            skip_disks(input)?;
        }
        read_one(input)
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Option<PartitionRows> {
        (0..input.u16()?).map(|_| read_one(input)).collect::<Option<_>>().map(PartitionRows)
    }
}

/// Version 2 is `{rows u16}`, followed for each row by `{since u64}{current u8}{disk u32}…{next u8}{disk u32}…`.
mod v2 {
    use super::*;

    fn read_one(input: &mut Reader<'_>) -> Option<OwnedRow> {
        let since = TableEpoch(input.u64()?);
        Some(OwnedRow { since, row: read_disk_lists(input)? })
    }

    pub(super) fn read_row(input: &mut Reader<'_>, index: usize) -> Option<OwnedRow> {
        if usize::from(input.u16()?) <= index {
            return None;
        }
        for _ in 0..index {
            input.skip(8)?;
            skip_disks(input)?;
            skip_disks(input)?;
        }
        read_one(input)
    }

    pub(super) fn write(rows: &PartitionRows, out: &mut Writer) {
        out.u16(rows.0.len() as u16);
        for OwnedRow { row, since } in &rows.0 {
            out.u64(since.0);
            write_disks(&row.current, out);
            write_disks(&row.next, out);
        }
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Option<PartitionRows> {
        (0..input.u16()?).map(|_| read_one(input)).collect::<Option<_>>().map(PartitionRows)
    }
}
