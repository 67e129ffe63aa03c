//! Adds the extents from before format 6 to the defragmentation queue.

use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use crate::defrag::queue;
use crate::file_map;
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Opaque, StoredExtent};
use crate::state::State;
use crate::storage::StorageError;

/// Starts the scan of the extents that were written before the queue existed.
pub(super) fn begin(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    let extents = keys::table_range(Table::Extent, VOLUME);
    if read::any(state.view(), extents.clone())? {
        state.put(keys::defrag_scan(), &Opaque(extents.0.into()));
    }
    Ok(())
}

/// Scans the next extents, and queues the blocks and file ranges that may need defragmentation.
pub(crate) fn step(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    let Some(Opaque(from)) = read::plain::<Opaque>(state.view(), &keys::defrag_scan())? else { return Ok(()) };
    let (mut items, mut left, mut rest) = (Vec::new(), tunables().defrag_step, None);
    let range = (from.to_vec(), keys::table_range(Table::Extent, VOLUME).1);
    read::scan(state.view(), range, Direction::Forward, &mut |key, value| {
        if left == 0 {
            rest = Some(Bytes::copy_from_slice(key));
            return Ok(ControlFlow::Break(()));
        }
        left -= 1;
        let file = InodeId(KeyFields::of(key).u64()?);
        let extent = records::decode_versioned::<StoredExtent>(value)?.1.at(file_map::offset_of(key)?);
        // The extent at offset 0 is treated as the file's only extent. If other short extents follow it in the same
        // range, the scan queues that range when it reaches those extents.
        items.extend(queue::suspects(file, &extent, extent.offset == 0));
        Ok(ControlFlow::Continue(()))
    })?;
    match rest {
        Some(rest) => state.put(keys::defrag_scan(), &Opaque(rest)),
        None => state.delete(keys::defrag_scan()),
    }
    queue::add(state, items)
}
