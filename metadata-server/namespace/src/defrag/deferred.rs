//! The file ranges that cannot be merged while a snapshot shares them. They wait outside the queue, under the ID of that
//! snapshot, so that the leader does not examine them again until the snapshot is deleted.

use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::tunables::tunables;

use super::queue;
use crate::command::{DefragItem, SharedRange};
use crate::keys::{self, ALL_SNAPSHOTS, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{Marker, Number};
use crate::snapshots::catalog;
use crate::state::State;
use crate::storage::{ReadView, StorageError};

/// Takes ranges out of the queue, except for those that were queued again or whose snapshot is gone.
pub(crate) fn defer(state: &mut State<'_, '_>, ranges: &[SharedRange]) -> Result<(), StorageError> {
    for &SharedRange { file, from, mark, snapshot } in ranges {
        let key = keys::defrag_range(file, from);
        if read::plain(state.view(), &key)? == Some(Number(mark))
            && catalog::snapshot(state.view(), snapshot)?.is_some()
        {
            state.delete(key);
            state.put(keys::deferred_range(snapshot, file, from), &Marker);
        }
    }
    Ok(())
}

/// Returns the next ranges that have waited for a snapshot to the queue.
pub(crate) fn resume(state: &mut State<'_, '_>, snapshot: SnapshotId) -> Result<(), StorageError> {
    let mut ranges = Vec::new();
    read::scan(
        state.view(),
        keys::prefix_range(keys::deferred_ranges(snapshot)),
        Direction::Forward,
        &mut |key, _| {
            let mut fields = KeyFields::of(key);
            fields.u64()?;
            ranges.push((InodeId(fields.u64()?), fields.u64()?));
            Ok(if ranges.len() < tunables().defrag_step { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        },
    )?;
    for (file, from) in &ranges {
        state.delete(keys::deferred_range(snapshot, *file, *from));
    }
    queue::add(state, ranges.into_iter().map(|(file, from)| DefragItem::Range { file, from }))
}

/// Counts the waiting ranges up to `limit`. A range that was rewritten between two snapshots may count twice.
pub fn count(view: &dyn ReadView, limit: u64) -> Result<u64, StorageError> {
    let mut count = 0;
    read::scan(view, keys::table_range(Table::DeferredDefrag, VOLUME), Direction::Forward, &mut |_, _| {
        count += 1;
        Ok(if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(count)
}

/// Finds the deleted snapshots for which ranges still wait. Start with a new value whenever ranges are deferred, because
/// their snapshot may have been created and deleted between two searches.
#[derive(Clone, Copy, Default)]
pub struct Deletions {
    /// The number of snapshots and the newest one at the last search that found nothing. IDs only increase, so no
    /// snapshot has been deleted while both stay the same.
    searched: Option<(u64, u64)>,
}

impl Deletions {
    /// Returns such a snapshot, if there is one.
    pub fn find(&mut self, view: &dyn ReadView) -> Result<Option<SnapshotId>, StorageError> {
        let snapshots = catalog::totals(view, ALL_SNAPSHOTS)?.snapshots;
        let current = Some((snapshots, read::counter(view, Counter::NewestSnapshot, 0)?));
        if current == self.searched {
            return Ok(None);
        }
        let (mut from, end) = keys::table_range(Table::DeferredDefrag, VOLUME);
        loop {
            let mut next = None;
            read::scan(view, (from, end.clone()), Direction::Forward, &mut |key, _| {
                next = Some(SnapshotId(KeyFields::of(key).u64()?));
                Ok(ControlFlow::Break(()))
            })?;
            let Some(snapshot) = next else { break };
            if catalog::snapshot(view, snapshot)?.is_none() {
                return Ok(Some(snapshot));
            }
            from = keys::end_of(&keys::deferred_ranges(snapshot));
        }
        self.searched = current;
        Ok(None)
    }
}
