//! Read-only queries for the placement weights of chunk servers and disks, for disk labels, and for removed chunk
//! servers.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_proto::ids::{ChunkNodeId, DiskId, Incarnation};
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed};

use super::fault::corrupt;
use super::keys::{self, CLUSTER_WIDE, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Marker, Number, Weight};
use crate::storage::{ReadView, StorageError};

/// Returns the servers and disks that have a reduced weight. Each item also contains the weight in percent, and the
/// number of partitions that the server or disk had when the weight was set.
pub fn weights(view: &dyn ReadView) -> Result<Vec<(Weighed, u32, u32)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Weight, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        let of = match fields.u8()? {
            1 => {
                let name = String::from_utf8(fields.rest().to_vec());
                Weighed::Server(name.map_err(|error| corrupt(format!("invalid chunk server name: {error}")))?)
            }
            2 => {
                let disk = DiskId(fields.u32()?);
                fields.end()?;
                Weighed::Disk(disk)
            }
            _ => return Err(corrupt(format!("key {key:02x?} identifies neither a server nor a disk"))),
        };
        let Weight { percent, partitions } = records::decode(value)?;
        all.push((of, percent, partitions));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns the percentage of the capacity that placement uses.
pub fn weight_of(view: &dyn ReadView, of: &Weighed) -> Result<u32, StorageError> {
    Ok(read::plain::<Weight>(view, &keys::weight(of))?.map_or(FULL_WEIGHT, |weight| weight.percent))
}

/// Returns the labels of those disks that have one.
pub(super) fn labels(view: &dyn ReadView, disks: &[DiskId]) -> Result<BTreeMap<DiskId, DiskLabel>, StorageError> {
    let mut labels = BTreeMap::new();
    for disk in disks {
        if let Some(Number(number)) = read::plain(view, &keys::disk_label(*disk))? {
            let label = DiskLabel::CHOICES.get(number as usize).copied().flatten();
            labels.insert(*disk, label.ok_or_else(|| corrupt(format!("disk {disk} has the unknown label {number}")))?);
        }
    }
    Ok(labels)
}

/// Returns whether the chunk server with this incarnation was removed permanently.
pub fn was_removed(view: &dyn ReadView, incarnation: Incarnation) -> Result<bool, StorageError> {
    let known = read::plain::<Number>(view, &keys::chunk_node_by_incarnation(incarnation))?;
    let node = known.and_then(|Number(number)| u32::try_from(number).ok());
    node.map_or(Ok(false), |node| is_removed(view, ChunkNodeId(node)))
}

/// Returns whether the chunk server with this ID was removed permanently.
pub(super) fn is_removed(view: &dyn ReadView, node: ChunkNodeId) -> Result<bool, StorageError> {
    Ok(read::plain::<Marker>(view, &keys::removed_chunk_node(node))?.is_some())
}
