//! Sets the placement weights of chunk servers and disks and the labels of disks, and removes chunk servers.

use cairn_proto::ids::{ChunkNodeId, DiskId, TableEpoch};
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed};

use crate::command::Outcome;
use crate::keys::{self, Counter};
use crate::read;
use crate::records::{ChunkNode, Marker, Number, Weight};
use crate::state::State;
use crate::storage::StorageError;

/// Sets a placement weight. The weight's record also stores the number of partitions at that time. The progress of
/// draining is shown relative to that number. Setting the same weight again keeps that number, so a caller can repeat
/// the request without resetting the progress.
pub(crate) fn set_weight(
    state: &mut State<'_, '_>,
    of: &Weighed,
    percent: u32,
    partitions: u32,
) -> Result<(), StorageError> {
    let key = keys::weight(of);
    if percent >= FULL_WEIGHT {
        state.delete(key);
    } else if read::plain::<Weight>(state.view(), &key)?.is_none_or(|before| before.percent != percent) {
        state.put(key, &Weight { percent, partitions });
    }
    Ok(())
}

/// Sets or removes the label of disks.
pub(crate) fn label_disks(state: &mut State<'_, '_>, disks: &[DiskId], label: Option<DiskLabel>) {
    for key in disks.iter().map(|disk| keys::disk_label(*disk)) {
        match label {
            Some(label) => state.put(key, &Number(label as u64)),
            None => state.delete(key),
        }
    }
}

/// Removes a chunk server. The server's IDs remain reserved. Otherwise the server could rejoin under its old IDs, and
/// the cluster would assume that the server still has its blocks. The removal also increases the epoch of the partition
/// table. The new epoch invalidates table changes that were computed before the removal, because these changes may
/// still list the server's disks.
pub(crate) fn remove_chunk_server(
    state: &mut State<'_, '_>,
    base: TableEpoch,
    name: &str,
    nodes: &[ChunkNodeId],
) -> Result<Outcome, StorageError> {
    let epoch = read::counter(state.view(), Counter::TableEpoch, 0)?;
    if epoch != base.0 {
        return Ok(Outcome::TableInstalled { epoch: TableEpoch(epoch), installed: false });
    }
    for node in nodes {
        if let Some(record) = read::plain::<ChunkNode>(state.view(), &keys::chunk_node(*node))? {
            record.disks.iter().for_each(|disk| state.delete(keys::weight(&Weighed::Disk(*disk))));
            label_disks(state, &record.disks, None);
            state.put(keys::removed_chunk_node(*node), &Marker);
        }
    }
    state.delete(keys::weight(&Weighed::Server(name.to_owned())));
    let epoch = state.next(Counter::TableEpoch, 0)?;
    Ok(Outcome::TableInstalled { epoch: TableEpoch(epoch), installed: true })
}
