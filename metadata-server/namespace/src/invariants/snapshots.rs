//! Checks the snapshots and their history: the indexes and totals must match, every old extent must retain its block,
//! every old version must be needed or queued for release, and every hold must have its snapshot and its session.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_proto::ids::{CommitSequence, InodeId};

use super::{Findings, each};
use crate::access;
use crate::keys::{self, ALL_SNAPSHOTS, CLUSTER_WIDE, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Number, OldVersion, Release, Snapshot, SnapshotTotals, StoredHold};
use crate::snapshots::catalog;
use crate::snapshots::history::Data;
use crate::storage::{ReadView, StorageError};

type Totals = BTreeMap<InodeId, SnapshotTotals>;

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let mut counted = Totals::new();
    check_snapshots(view, findings, &mut counted)?;
    check_versions(view, findings, &mut counted)?;
    check_listings(view, findings)?;
    check_holds(view, findings)?;
    let mut recorded = Totals::new();
    each::<SnapshotTotals>(view, Table::SnapshotTotals, &mut |mut key, totals| {
        recorded.insert(InodeId(key.u64()?), totals);
        key.end()
    })?;
    for directory in counted.keys().chain(recorded.keys()) {
        let (recorded, counted) = (recorded.get(directory), counted.get(directory));
        findings
            .expect(recorded == counted, || format!("directory {directory} records {recorded:?} but has {counted:?}"));
    }
    for (directory, _) in catalog::schedules(view)? {
        let exists = read::inode(view, directory)?.is_some_and(|inode| inode.is_directory());
        findings.expect(exists, || format!("directory {directory} has a snapshot schedule but does not exist"));
    }
    Ok(())
}

fn check_snapshots(view: &dyn ReadView, findings: &mut Findings, counted: &mut Totals) -> Result<(), StorageError> {
    let mut newest = 0;
    each::<Snapshot>(view, Table::Snapshot, &mut |mut key, snapshot| {
        let (owner, id) = (InodeId(key.u64()?), key.u64()?);
        counted.entry(owner).or_default().snapshots += 1;
        newest = newest.max(id);
        let other = if owner == snapshot.directory { ALL_SNAPSHOTS } else { snapshot.directory };
        let is_indexed = read::plain(view, &keys::snapshot(other, id))?.as_ref() == Some(&snapshot);
        findings.expect(is_indexed, || format!("the two records of snapshot {id} do not match"));
        key.end()
    })?;
    let (noted, last) =
        (read::counter(view, Counter::NewestSnapshot, 0)?, read::counter(view, Counter::CommitSequence, 0)?);
    findings.expect(newest == noted && newest <= last, || {
        format!("the newest snapshot is {newest}, but the recorded one is {noted} and the last command is {last}")
    });
    Ok(())
}

fn check_holds(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each::<StoredHold>(view, Table::Hold, &mut |key, _| {
        let id = key.hold()?;
        let directory = catalog::snapshot(view, id.snapshot)?.map(|snapshot| Number(snapshot.directory.0));
        findings.expect(directory.is_some(), || format!("the snapshot of {id:?} does not exist"));
        let is_indexed = read::plain::<Number>(view, &keys::hold_by_holder(&id))? == directory;
        findings.expect(is_indexed, || format!("{id:?} is not listed under its holder with its directory"));
        if let Some(session) = id.session {
            let is_open = read::raw(view, &keys::session(session))?.is_some();
            let is_own = access::session_owner(view, session)?.as_ref() == Some(&id.holder.name);
            findings.expect(is_open && is_own, || format!("{id:?} does not belong to an open session of its holder"));
        }
        Ok(())
    })?;
    each::<Number>(view, Table::HoldByHolder, &mut |key, _| {
        let id = key.hold_by_holder()?;
        let exists = read::raw(view, &keys::hold(&id))?.is_some();
        findings.expect(exists, || format!("{id:?} is listed under its holder but does not exist"));
        Ok(())
    })
}

fn check_versions(view: &dyn ReadView, findings: &mut Findings, counted: &mut Totals) -> Result<(), StorageError> {
    let is_listed = |directory, end: u64, key: &[u8], written: u64| {
        Ok::<_, StorageError>(read::plain(view, &keys::history_by_end(directory, end, key))? == Some(Number(written)))
    };
    let mut references = 0_u64;
    read::scan(view, keys::table_range(Table::History, VOLUME), Direction::Forward, &mut |stored, value| {
        let directory = InodeId(KeyFields::of(stored).u64()?);
        let ((key, written), OldVersion { end, value }) = (keys::parse_history(stored)?, records::decode(value)?);
        let is_valid = keys::is_versioned(key) && records::sequence_of(&value)? == written && written < end;
        findings.expect(is_valid && is_listed(directory, end.0, key, written.0)?, || {
            format!("the old version {stored:02x?} is invalid or is not listed by its end")
        });
        let data = Data::of(view, directory, key, &OldVersion { end, value })?;
        let size = &mut counted.entry(directory).or_default().history;
        size.records += 1;
        size.data_bytes += data.bytes;
        if let Some((block, backref)) = data.block {
            references += 1;
            let is_retained = read::raw(view, &backref)?.is_some();
            findings.expect(is_retained, || format!("the old version {stored:02x?} does not retain {block}"));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let mut backrefs = 0;
    read::scan(view, keys::table_range(Table::Backref, CLUSTER_WIDE), Direction::Forward, &mut |key, _| {
        backrefs += u64::from(keys::is_history_backref(key));
        Ok(ControlFlow::Continue(()))
    })?;
    findings.expect(backrefs == references, || {
        format!("{references} old extents reference blocks, but there are {backrefs} back-references to old extents")
    });
    each::<Number>(view, Table::FormerDirectory, &mut |mut key, Number(end)| {
        let (inode, directory) = (InodeId(key.u64()?), InodeId(key.u64()?));
        findings.expect(is_listed(directory, end, &keys::former_directory(inode, directory), 0)?, || {
            format!("the departure of inode {inode} from directory {directory} is not listed by its end")
        });
        key.end()
    })
}

fn check_listings(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let mut queued: BTreeMap<InodeId, Vec<Release>> = BTreeMap::new();
    each::<Release>(view, Table::HistoryRelease, &mut |mut key, release| {
        queued.entry(InodeId(key.u64()?)).or_default().push(release);
        Ok(())
    })?;
    read::scan(view, keys::table_range(Table::HistoryByEnd, VOLUME), Direction::Forward, &mut |listing, value| {
        let (directory, (end, key)) = (InodeId(KeyFields::of(listing).u64()?), keys::parse_history_by_end(listing)?);
        let written = CommitSequence(records::decode::<Number>(value)?.0);
        let stored_end = match keys::is_in(Table::FormerDirectory, key) {
            true => read::plain::<Number>(view, key)?.map(|end| end.0),
            false => read::plain::<OldVersion>(view, &keys::history(directory, key, written.0))?.map(|old| old.end.0),
        };
        findings.expect(stored_end == Some(end.0), || format!("the listed version {listing:02x?} does not exist"));
        let mut releases = queued.get(&directory).into_iter().flatten();
        let is_queued = releases.any(|release| *release.from <= *listing && end <= release.last_end);
        findings.expect(is_queued || catalog::is_needed(view, directory, written, end)?, || {
            format!("no snapshot needs the listed version {listing:02x?}, but it is not queued for release")
        });
        Ok(ControlFlow::Continue(()))
    })
}
