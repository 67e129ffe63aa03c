//! Read-only queries about which snapshots and schedules exist, and how much history they have.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::ids::{CommitSequence, InodeId, SnapshotId};
use cairn_proto::protocol::snapshots::{Schedule, SnapshotDirectory, SnapshotStatus, SnapshotSummary};

use crate::ancestry;
use crate::keys::{self, ALL_SNAPSHOTS, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Record, Snapshot, SnapshotTotals, Transfers};
use crate::storage::{ReadView, StorageError};

/// Returns a snapshot, if it exists.
pub(crate) fn snapshot(view: &dyn ReadView, id: SnapshotId) -> Result<Option<Snapshot>, StorageError> {
    read::plain(view, &keys::snapshot(ALL_SNAPSHOTS, id.0))
}

/// Returns the snapshots of a directory, oldest first.
pub fn snapshots_of(view: &dyn ReadView, directory: InodeId) -> Result<Vec<SnapshotStatus>, StorageError> {
    let mut all = Vec::new();
    let range = (keys::snapshot(directory, 0), keys::snapshot(directory, u64::MAX));
    read::scan(view, range, Direction::Forward, &mut |key, value| {
        all.push(status_of(id_in(key)?, records::decode(value)?));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

fn status_of(id: SnapshotId, Snapshot { uuid, created, is_scheduled, name, .. }: Snapshot) -> SnapshotStatus {
    SnapshotStatus { id, uuid, name, created, is_scheduled }
}

/// Describes a snapshot, if it exists.
pub fn status(view: &dyn ReadView, id: SnapshotId) -> Result<Option<SnapshotStatus>, StorageError> {
    Ok(snapshot(view, id)?.map(|record| status_of(id, record)))
}

/// Returns the granted directory of the manager that created a snapshot.
pub fn manager_of(view: &dyn ReadView, id: SnapshotId) -> Result<Option<InodeId>, StorageError> {
    Ok(snapshot(view, id)?.and_then(|record| record.manager))
}

/// Returns the first `limit` snapshots after `after` that managers of `granted` have created, with their directories.
pub fn managed_by(
    view: &dyn ReadView,
    granted: InodeId,
    after: SnapshotId,
    limit: usize,
) -> Result<Vec<(InodeId, SnapshotStatus)>, StorageError> {
    let mut own = Vec::new();
    let beyond = |id| keys::end_of(&keys::snapshot(ALL_SNAPSHOTS, id));
    read::scan(view, (beyond(after.0), beyond(u64::MAX)), Direction::Forward, &mut |key, value| {
        let record: Snapshot = records::decode(value)?;
        if record.manager == Some(granted) {
            own.push((record.directory, status_of(id_in(key)?, record)));
        }
        Ok(if own.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(own)
}

/// Returns the oldest snapshot of the whole cluster that follows `after`.
pub fn following(view: &dyn ReadView, after: SnapshotId) -> Result<Option<SnapshotStatus>, StorageError> {
    next_after(view, ALL_SNAPSHOTS, after)?.map_or(Ok(None), |id| status(view, id))
}

/// Returns the newest snapshot of a directory that was created before the command `end`.
pub(crate) fn newest_before(
    view: &dyn ReadView,
    directory: InodeId,
    end: CommitSequence,
) -> Result<Option<SnapshotId>, StorageError> {
    first(view, (keys::snapshot(directory, 0), keys::snapshot(directory, end.0)), Direction::Reverse)
}

/// Returns the oldest snapshot of a directory that follows the snapshot `id`.
pub(crate) fn next_after(
    view: &dyn ReadView,
    directory: InodeId,
    id: SnapshotId,
) -> Result<Option<SnapshotId>, StorageError> {
    let range = (keys::end_of(&keys::snapshot(directory, id.0)), keys::snapshot(directory, u64::MAX));
    first(view, range, Direction::Forward)
}

/// Returns whether a directory has a snapshot at which a version was in force. The command `written` wrote the version,
/// and the command `end` ended it.
pub(crate) fn is_needed(
    view: &dyn ReadView,
    directory: InodeId,
    written: CommitSequence,
    end: CommitSequence,
) -> Result<bool, StorageError> {
    read::any(view, (keys::snapshot(directory, written.0), keys::snapshot(directory, end.0)))
}

fn first(
    view: &dyn ReadView,
    range: (Vec<u8>, Vec<u8>),
    direction: Direction,
) -> Result<Option<SnapshotId>, StorageError> {
    let mut found = None;
    read::scan(view, range, direction, &mut |key, _| {
        found = Some(id_in(key)?);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

fn id_in(key: &[u8]) -> Result<SnapshotId, StorageError> {
    let mut fields = KeyFields::of(key);
    fields.u64()?;
    let id = SnapshotId(fields.u64()?);
    fields.end().map(|()| id)
}

/// Returns the totals of a directory, which are zero if it has neither snapshots nor history.
pub(crate) fn totals(view: &dyn ReadView, directory: InodeId) -> Result<SnapshotTotals, StorageError> {
    Ok(read::plain(view, &keys::snapshot_totals(directory))?.unwrap_or_default())
}

/// Returns the directories among `directory` and its ancestors that have snapshots, nearest first.
pub fn with_snapshots_above(
    view: &dyn ReadView,
    directory: InodeId,
    limit: usize,
) -> Result<Vec<InodeId>, StorageError> {
    let mut found = Vec::new();
    if read::inode(view, directory)?.is_some_and(|inode| inode.is_directory()) {
        ancestry::search(view, directory, |at| {
            found.extend((totals(view, at)?.snapshots > 0).then_some(at));
            Ok((found.len() == limit).then_some(()))
        })?;
    }
    Ok(found)
}

/// Returns whether `Action::ReleaseHistory` has work to do.
pub fn is_releasing(view: &dyn ReadView) -> Result<bool, StorageError> {
    read::any(view, keys::table_range(Table::HistoryRelease, VOLUME))
}

/// Returns the number of searches for snapshots that have reached a limit.
pub fn abandoned_searches(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::AbandonedSearches, 0)
}

/// Returns all schedules.
pub fn schedules(view: &dyn ReadView) -> Result<Vec<(InodeId, Schedule)>, StorageError> {
    by_directory(view, keys::table_range(Table::SnapshotSchedule, VOLUME), usize::MAX)
}

/// Returns the schedule of a directory.
pub fn schedule_of(view: &dyn ReadView, directory: InodeId) -> Result<Option<Schedule>, StorageError> {
    read::plain(view, &keys::snapshot_schedule(directory))
}

fn by_directory<R: Record>(
    view: &dyn ReadView,
    range: (Vec<u8>, Vec<u8>),
    limit: usize,
) -> Result<Vec<(InodeId, R)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, range, Direction::Forward, &mut |key, value| {
        all.push((InodeId(KeyFields::of(key).u64()?), records::decode(value)?));
        Ok(if all.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(all)
}

/// Describes the snapshots of one directory, which may have been removed.
pub fn describe(view: &dyn ReadView, directory: InodeId) -> Result<SnapshotDirectory, StorageError> {
    let SnapshotTotals { snapshots, history } = totals(view, directory)?;
    let path = ancestry::path_of(view, directory)?.map(|path| if path.is_empty() { b"/".to_vec() } else { path });
    let schedule = schedule_of(view, directory)?;
    Ok(SnapshotDirectory { directory, path, snapshots, history, schedule })
}

/// Describes the first `limit` directories after `after` that have snapshots, history or a schedule, or that expect
/// transfers. The page ends earlier once its paths have `path_bytes` bytes.
pub fn page(
    view: &dyn ReadView,
    after: InodeId,
    limit: usize,
    path_bytes: usize,
) -> Result<Vec<SnapshotDirectory>, StorageError> {
    let rest = |table, key: Vec<u8>| (keys::end_of(&key), keys::table_range(table, VOLUME).1);
    let totals =
        by_directory::<SnapshotTotals>(view, rest(Table::SnapshotTotals, keys::snapshot_totals(after)), limit)?;
    let schedules =
        by_directory::<Schedule>(view, rest(Table::SnapshotSchedule, keys::snapshot_schedule(after)), limit)?;
    let mut all: BTreeSet<_> = totals.iter().map(|(id, _)| *id).chain(schedules.iter().map(|(id, _)| *id)).collect();
    let mut expecting = 0;
    read::scan(view, rest(Table::Transfers, keys::transfers(after)), Direction::Forward, &mut |key, value| {
        if records::decode::<Transfers>(value)?.within_s(false).is_some() {
            all.insert(InodeId(KeyFields::of(key).u64()?));
            expecting += 1;
        }
        Ok(if expecting < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    let (mut page, mut bytes) = (Vec::new(), 0);
    for directory in all.into_iter().take(limit) {
        let described = describe(view, directory)?;
        bytes += described.path.as_ref().map_or(0, Vec::len);
        page.push(described);
        if bytes >= path_bytes {
            break;
        }
    }
    Ok(page)
}

/// Returns the totals over all directories.
pub fn summary(view: &dyn ReadView) -> Result<SnapshotSummary, StorageError> {
    let (schedules, is_releasing) = (schedules(view)?.len() as u64, is_releasing(view)?);
    let mut summary = SnapshotSummary { schedules, is_releasing, ..SnapshotSummary::default() };
    let range = keys::table_range(Table::SnapshotTotals, VOLUME);
    for (directory, totals) in by_directory::<SnapshotTotals>(view, range, usize::MAX)? {
        if directory == ALL_SNAPSHOTS {
            summary.snapshots = totals.snapshots;
        } else {
            summary.directories += u64::from(totals.snapshots > 0);
        }
        summary.history.records += totals.history.records;
        summary.history.data_bytes += totals.history.data_bytes;
    }
    Ok(summary)
}
