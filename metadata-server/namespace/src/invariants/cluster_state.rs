//! Checks the chunk servers, the disks, the partition table and the repair queue.

use cairn_proto::block::BlockId;
use cairn_proto::ids::{ChunkNodeId, DiskId, PoolId};

use super::{Findings, each};
use crate::keys::{self, Counter, ROWS_PER_CHUNK, Table};
use crate::records::{ChunkNode, Cluster, Disk, Number, OwnedRow, PartitionRows, Repair};
use crate::storage::{ReadView, StorageError};
use crate::weights::is_removed;
use crate::{folder_pools, read};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    check_servers(view, findings)?;
    check_rows(view, findings)?;
    check_repairs(view, findings)
}

fn check_servers(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each::<ChunkNode>(view, Table::ChunkNode, &mut |mut key, record| {
        let node = ChunkNodeId(key.u32()?);
        key.end()?;
        let index = read::plain::<Number>(view, &keys::chunk_node_by_incarnation(record.incarnation))?;
        findings.expect(index == Some(Number(u64::from(node.0))), || {
            format!("chunk server {node} is not indexed by its incarnation")
        });
        for disk in &record.disks {
            let known = read::plain::<Disk>(view, &keys::disk(*disk))?;
            findings.expect(known.is_some_and(|known| known.node == node), || {
                format!("disk {disk} of chunk server {node} is unknown or belongs to another server")
            });
        }
        Ok(())
    })?;
    each::<Number>(view, Table::ChunkNodeByIncarnation, &mut |mut key, Number(number)| {
        let incarnation = key.u128()?;
        key.end()?;
        let known = match u32::try_from(number) {
            Ok(number) => read::plain::<ChunkNode>(view, &keys::chunk_node(ChunkNodeId(number)))?,
            Err(_) => None,
        };
        findings.expect(known.is_some_and(|known| known.incarnation.0 == incarnation), || {
            format!("incarnation {incarnation:032x} maps to chunk server {number}, which has a different incarnation")
        });
        Ok(())
    })?;
    each::<Disk>(view, Table::Disk, &mut |mut key, record| {
        let disk = DiskId(key.u32()?);
        key.end()?;
        let index = read::plain::<Number>(view, &keys::disk_by_uuid(record.uuid))?;
        findings.expect(index == Some(Number(u64::from(disk.0))), || format!("disk {disk} is not indexed by its UUID"));
        let server = read::plain::<ChunkNode>(view, &keys::chunk_node(record.node))?.is_some();
        findings.expect(server, || format!("disk {disk} belongs to unknown chunk server {}", record.node));
        Ok(())
    })?;
    each::<Number>(view, Table::DiskByUuid, &mut |mut key, Number(number)| {
        let uuid = key.u128()?;
        key.end()?;
        let known = match u32::try_from(number) {
            Ok(number) => read::plain::<Disk>(view, &keys::disk(DiskId(number)))?,
            Err(_) => None,
        };
        findings.expect(known.is_some_and(|known| known.uuid.0 == uuid), || {
            format!("UUID {uuid:032x} maps to disk {number}, which has a different UUID")
        });
        Ok(())
    })
}

fn check_rows(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let cluster = read::plain::<Cluster>(view, &keys::cluster())?;
    let partitions = cluster.map_or(0, |cluster| cluster.partitions);
    each::<PartitionRows>(view, Table::PartitionRows, &mut |mut key, rows| {
        let (pool, chunk) = (PoolId(key.u16()?), key.u32()?);
        key.end()?;
        let partitions = pool.partitions(partitions).len() as u32;
        let exists = pool == PoolId::DEFAULT || folder_pools::pools(view)?.contains(&pool.whole());
        let expected = ROWS_PER_CHUNK.min(partitions.saturating_sub(chunk.saturating_mul(ROWS_PER_CHUNK)));
        findings.expect(exists && rows.0.len() == expected as usize, || {
            format!("partition chunk {chunk} of pool {pool} has {} rows instead of {expected}", rows.0.len())
        });
        for OwnedRow { row, .. } in &rows.0 {
            for disk in row.current.iter().chain(&row.next) {
                let known = read::plain::<Disk>(view, &keys::disk(*disk))?;
                let is_there = known.map_or(Ok(false), |known| is_removed(view, known.node).map(|removed| !removed))?;
                findings.expect(is_there, || {
                    format!("partition chunk {chunk} references disk {disk}, which is unknown or removed")
                });
            }
        }
        Ok(())
    })
}

fn check_repairs(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let (mut blocks, mut last): (u64, Option<BlockId>) = (0, None);
    each::<Repair>(view, Table::Repair, &mut |mut key, _| {
        let block = key.block()?;
        key.u32()?;
        key.end()?;
        blocks += u64::from(last != Some(block));
        last = Some(block);
        Ok(())
    })?;
    let counted = read::counter(view, Counter::UnderReplicatedBlocks, 0)?;
    findings
        .expect(blocks == counted, || format!("{blocks} blocks are in the repair queue, but the counter is {counted}"));
    Ok(())
}
