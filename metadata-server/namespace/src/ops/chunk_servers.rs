//! Registers chunk servers and their disks, and assigns them IDs that are never reused.

use cairn_proto::ids::{ChunkNodeId, DiskId};
use cairn_proto::protocol::chunk_control::{RegisteredDisk, Registration};

use crate::command::Outcome;
use crate::fault::corrupt;
use crate::keys::{self, Counter};
use crate::read;
use crate::records::{ChunkNode, Disk, Number};
use crate::state::State;
use crate::storage::StorageError;

/// Registers a server or updates its record. The epoch of the partition table increases if the location of a known disk
/// changes. This happens when the disk's server has a new name or address, or when the disk has moved to another
/// server.
pub(crate) fn register(state: &mut State<'_, '_>, new: &Registration) -> Result<Outcome, StorageError> {
    let (node, known) = node_of(state, new)?;
    let mut moved = known.is_some_and(|known| known.address != new.address || known.name != new.name);
    let mut disks = Vec::with_capacity(new.disks.len());
    for disk in &new.disks {
        let (id, disk_moved) = register_disk(state, node, disk)?;
        moved |= disk_moved;
        disks.push(id);
    }
    let mut distinct = disks.clone();
    distinct.sort_unstable();
    distinct.dedup();
    let record = ChunkNode {
        incarnation: new.incarnation,
        address: new.address,
        name: new.name.clone(),
        failure_domain: new.failure_domain.clone(),
        disks: distinct,
    };
    state.put(keys::chunk_node(node), &record);
    if moved {
        state.next(Counter::TableEpoch, 0)?;
    }
    Ok(Outcome::Registered { node, disks })
}

/// Returns the server ID that belongs to the incarnation, and the server's previous record. Allocates an ID if the
/// incarnation is new.
fn node_of(state: &mut State<'_, '_>, new: &Registration) -> Result<(ChunkNodeId, Option<ChunkNode>), StorageError> {
    let key = keys::chunk_node_by_incarnation(new.incarnation);
    if let Some(Number(number)) = read::plain(state.view(), &key)? {
        let node = ChunkNodeId(narrow(number)?);
        let known = read::plain::<ChunkNode>(state.view(), &keys::chunk_node(node))?
            .ok_or_else(|| corrupt(format!("chunk server {node} has an incarnation but no record")))?;
        return Ok((node, Some(known)));
    }
    let number = state.next(Counter::LastChunkNode, 0)?;
    state.put(key, &Number(number));
    Ok((ChunkNodeId(narrow(number)?), None))
}

/// Returns the ID of the disk, and whether the disk has moved from another server. Allocates an ID if the disk is new.
fn register_disk(
    state: &mut State<'_, '_>,
    node: ChunkNodeId,
    new: &RegisteredDisk,
) -> Result<(DiskId, bool), StorageError> {
    let key = keys::disk_by_uuid(new.uuid);
    let (id, moved) = match read::plain::<Number>(state.view(), &key)? {
        Some(Number(number)) => {
            let id = DiskId(narrow(number)?);
            let known = read::plain::<Disk>(state.view(), &keys::disk(id))?
                .ok_or_else(|| corrupt(format!("disk {id} has a UUID but no record")))?;
            if known.node != node {
                take_from(state, known.node, id)?;
            }
            (id, known.node != node)
        }
        None => {
            let number = state.next(Counter::LastDisk, 0)?;
            state.put(key, &Number(number));
            (DiskId(narrow(number)?), false)
        }
    };
    state.put(keys::disk(id), &Disk { uuid: new.uuid, node, capacity_bytes: new.capacity_bytes });
    Ok((id, moved))
}

/// Removes a disk from its old server's record after the disk has moved to another server.
fn take_from(state: &mut State<'_, '_>, node: ChunkNodeId, disk: DiskId) -> Result<(), StorageError> {
    let key = keys::chunk_node(node);
    let mut record = read::plain::<ChunkNode>(state.view(), &key)?
        .ok_or_else(|| corrupt(format!("disk {disk} belongs to chunk server {node}, which has no record")))?;
    record.disks.retain(|listed| *listed != disk);
    state.put(key, &record);
    Ok(())
}

fn narrow(number: u64) -> Result<u32, StorageError> {
    u32::try_from(number).map_err(|_| corrupt(format!("number {number} does not fit into 32 bits")))
}
