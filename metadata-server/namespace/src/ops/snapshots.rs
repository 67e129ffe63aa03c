//! Creates, renames, schedules and deletes snapshots, and releases the history that no snapshot needs. None of these
//! operations changes a versioned record, so none can harm a live file.

use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::ids::{CommitSequence, InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::snapshots::Schedule;
use cairn_proto::tunables::tunables;

use crate::command::{NewSnapshot, Outcome};
use crate::fault::{Fault, corrupt};
use crate::keys::{self, ALL_SNAPSHOTS, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Number, OldVersion, Release, Snapshot, SnapshotTotals};
use crate::snapshots::catalog;
use crate::snapshots::history::{self, Data};
use crate::state::State;
use crate::storage::StorageError;
use crate::{ancestry, holds, kept_blocks};

pub(crate) fn create(state: &mut State<'_, '_>, new: &NewSnapshot) -> Result<Outcome, StorageError> {
    Fault::split(try_to_create(state, new)).map(Outcome::Snapshot)
}

fn try_to_create(state: &mut State<'_, '_>, new: &NewSnapshot) -> Result<SnapshotId, Fault> {
    let NewSnapshot { directory, name, uuid, is_scheduled, manager } = new.clone();
    let existing = catalog::snapshots_of(state.view(), directory)?;
    let other = existing.iter().find(|other| other.name == name);
    if let Some(other) = other
        && catalog::manager_of(state.view(), other.id)? == manager
        && (manager.is_some() || other.uuid == uuid)
    {
        return Ok(other.id);
    }
    if !ancestry::is_managed_by(state.view(), directory, manager)? {
        return Err(FsError::NotFound.into());
    }
    if other.is_some() {
        return Err(FsError::Exists.into());
    }
    read::directory(state.view(), directory)?;
    if existing.len() as u64 >= tunables().snapshots_per_directory {
        return Err(FsError::NoSpace.into());
    }
    let id = SnapshotId(state.use_sequence().0);
    let record = Snapshot { directory, uuid, created: state.time, is_scheduled, manager, name };
    for owner in [directory, ALL_SNAPSHOTS] {
        state.put(keys::snapshot(owner, id.0), &record);
        let totals = catalog::totals(state.view(), owner)?;
        put_totals(state, owner, SnapshotTotals { snapshots: totals.snapshots + 1, ..totals });
    }
    state.set_counter(Counter::NewestSnapshot, id.0);
    Ok(id)
}

pub(crate) fn rename(
    state: &mut State<'_, '_>,
    id: SnapshotId,
    name: &str,
    uuid: SnapshotUuid,
) -> Result<Outcome, StorageError> {
    let Some(old) = catalog::snapshot(state.view(), id)? else { return Ok(Outcome::Snapshot(Err(FsError::Stale))) };
    if catalog::snapshots_of(state.view(), old.directory)?.iter().any(|other| other.name == name && other.id != id) {
        return Ok(Outcome::Snapshot(Err(FsError::Exists)));
    }
    let new = Snapshot { name: name.to_owned(), uuid, ..old };
    for owner in [new.directory, ALL_SNAPSHOTS] {
        state.put(keys::snapshot(owner, id.0), &new);
    }
    super::transfers::record(state, new.directory, id)?;
    Ok(Outcome::Snapshot(Ok(id)))
}

/// Deletes a snapshot unless it is held, and queues the old versions that ended between this snapshot and the next one.
/// Any version that ended later is also in force at the next snapshot.
pub(crate) fn delete(state: &mut State<'_, '_>, id: SnapshotId) -> Result<Outcome, StorageError> {
    let Some(Snapshot { directory, .. }) = catalog::snapshot(state.view(), id)? else { return Ok(Outcome::Done) };
    if holds::is_held(state.view(), id)? {
        return Ok(Outcome::Held);
    }
    for owner in [directory, ALL_SNAPSHOTS] {
        state.delete(keys::snapshot(owner, id.0));
        let totals = catalog::totals(state.view(), owner)?;
        let snapshots =
            totals.snapshots.checked_sub(1).ok_or_else(|| corrupt(format!("snapshot {id} is uncounted")))?;
        put_totals(state, owner, SnapshotTotals { snapshots, ..totals });
        let last_end =
            catalog::next_after(state.view(), owner, id)?.map_or(state.sequence, |next| CommitSequence(next.0));
        let release = Release { from: keys::history_by_end(owner, id.0 + 1, &[]).into(), last_end };
        if read::any(state.view(), range_of(owner, &release))? {
            state.put(keys::history_release(owner, id), &release);
        }
    }
    let newest = catalog::newest_before(state.view(), ALL_SNAPSHOTS, state.sequence)?;
    state.set_counter(Counter::NewestSnapshot, newest.map_or(0, |newest| newest.0));
    Ok(Outcome::Done)
}

fn range_of(directory: InodeId, release: &Release) -> (Vec<u8>, Vec<u8>) {
    (release.from.to_vec(), keys::history_by_end(directory, release.last_end.0 + 1, &[]))
}

fn put_totals(state: &mut State<'_, '_>, directory: InodeId, totals: SnapshotTotals) {
    match totals == SnapshotTotals::default() {
        true => state.delete(keys::snapshot_totals(directory)),
        false => state.put(keys::snapshot_totals(directory), &totals),
    }
}

/// Examines at most `limit` of the queued old versions, and removes those that no snapshot needs.
pub(crate) fn release(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    let mut left = limit;
    while left > 0 {
        let Some((queue_key, release)) = first_release(state)? else { break };
        let directory = InodeId(KeyFields::of(&queue_key).u64()?);
        let (mut listed, mut rest) = (Vec::new(), None);
        read::scan(state.view(), range_of(directory, &release), Direction::Forward, &mut |key, value| {
            if listed.len() == left {
                rest = Some(Bytes::copy_from_slice(key));
                return Ok(ControlFlow::Break(()));
            }
            listed.push((key.to_vec(), CommitSequence(records::decode::<Number>(value)?.0)));
            Ok(ControlFlow::Continue(()))
        })?;
        left -= listed.len().max(1);
        let mut totals = catalog::totals(state.view(), directory)?;
        for (listing, written) in listed {
            let (end, key) = keys::parse_history_by_end(&listing)?;
            if !catalog::is_needed(state.view(), directory, written, end)? {
                remove(state, (directory, &mut totals), key, written)?;
                state.delete(listing);
            }
        }
        put_totals(state, directory, totals);
        match rest {
            Some(from) => state.put(queue_key, &Release { from, ..release }),
            None => state.delete(queue_key),
        }
    }
    Ok(())
}

fn first_release(state: &State<'_, '_>) -> Result<Option<(Vec<u8>, Release)>, StorageError> {
    let mut first = None;
    read::scan(
        state.view(),
        keys::table_range(Table::HistoryRelease, VOLUME),
        Direction::Forward,
        &mut |key, value| {
            first = Some((key.to_vec(), records::decode(value)?));
            Ok(ControlFlow::Break(()))
        },
    )?;
    Ok(first)
}

/// Removes an old version with its back-reference, or the record of a former directory.
fn remove(
    state: &mut State<'_, '_>,
    (directory, totals): (InodeId, &mut SnapshotTotals),
    key: &[u8],
    written: CommitSequence,
) -> Result<(), StorageError> {
    if keys::is_in(Table::FormerDirectory, key) {
        state.delete(key.to_vec());
        return Ok(());
    }
    let stored = keys::history(directory, key, written.0);
    let old: OldVersion = read::plain(state.view(), &stored)?
        .ok_or_else(|| corrupt(format!("the listed version {stored:02x?} does not exist")))?;
    state.delete(stored);
    let data = Data::of(state.view(), directory, key, &old)?;
    history::subtract(totals, &data)?;
    data.block.map_or(Ok(()), |(block, backref)| kept_blocks::drop_reference(state, &block, backref, written))
}

/// Sets or removes the schedule of a directory.
pub(crate) fn set_schedule(
    state: &mut State<'_, '_>,
    directory: InodeId,
    schedule: Option<Schedule>,
) -> Result<(), StorageError> {
    let is_directory = read::inode(state.view(), directory)?.is_some_and(|inode| inode.is_directory());
    match schedule.filter(|schedule| is_directory && schedule.check().is_ok()) {
        Some(schedule) => state.put(keys::snapshot_schedule(directory), &schedule),
        None => state.delete(keys::snapshot_schedule(directory)),
    }
    Ok(())
}

/// Removes the schedule and the record of transfers of a directory that is being removed. Its snapshots stay.
pub(super) fn forget_schedule(state: &mut State<'_, '_>, directory: InodeId) -> Result<(), StorageError> {
    if read::raw(state.view(), &keys::snapshot_schedule(directory))?.is_some() {
        state.delete(keys::snapshot_schedule(directory));
    }
    super::transfers::forget(state, directory)
}
