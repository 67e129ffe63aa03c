//! Checks the usage records against a recount of the inodes, and checks the index and the counters of quotas.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_proto::charge;
use cairn_proto::ids::InodeId;

use super::{Findings, each, each_versioned};
use crate::ancestry;
use crate::keys::{self, Counter, Table};
use crate::read::{self, Direction};
use crate::records::{self, Amount, Inode, Marker, Opaque, Recount, UsageRow};
use crate::storage::{ReadView, StorageError};
use crate::usage::charges::UNCHARGED;
use crate::usage::rows::{self, Stage};

type Rows = BTreeMap<InodeId, UsageRow>;

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let (stage, mut rows) = (rows::stage(view)?, Rows::new());
    each::<UsageRow>(view, Table::Usage, &mut |mut key, row| {
        rows.insert(InodeId(key.u64()?), row);
        key.end()
    })?;
    let mut counted = recount(view, findings, stage, &rows)?;
    counted.remove(&UNCHARGED);
    for (id, row) in rows.iter().filter(|(id, _)| **id != InodeId::ROOT) {
        *counted.entry(row.parent).or_default() += row.reported;
        let is_queued = read::raw(view, &keys::unreported_usage(*id))?.is_some();
        let is_uncounted = stage < Stage::Complete && row.reported == Amount::ZERO;
        findings.expect(row.reported == row.due() || is_queued || is_uncounted, || {
            format!("directory {id} has not reported its usage, and is not queued: {row:?}")
        });
        let exists = read::inode(view, *id)?.is_some_and(|inode| inode.is_directory());
        findings.expect(exists != row.is_removed && (exists || row.reported != Amount::ZERO), || {
            format!("the usage record of directory {id} is obsolete or wrongly marked as removed")
        });
    }
    for id in counted.keys().chain(rows.keys()) {
        let (recorded, counted) = (rows.get(id).map(|row| row.total), counted.get(id).copied().unwrap_or_default());
        findings.expect(recorded.unwrap_or_default() == counted, || {
            format!("directory {id} records the usage {recorded:?} but has {counted:?}")
        });
    }
    check_quotas(view, findings, &rows)
}

/// Returns what each directory has itself: its attributes, its names, and the files that are charged to it.
fn recount(
    view: &dyn ReadView,
    findings: &mut Findings,
    stage: Stage,
    rows: &Rows,
) -> Result<BTreeMap<InodeId, Amount>, StorageError> {
    let (mut counted, progress) = (BTreeMap::<InodeId, Amount>::new(), rows::recount(view)?.unwrap_or_default());
    each_versioned::<Inode>(view, Table::Inode, &mut |mut key, _, inode| {
        let id = InodeId(key.u64()?);
        let bytes = xattr_bytes(view, &progress, id)?;
        findings.expect(bytes == inode.xattr_bytes, || {
            format!("inode {id} records {} bytes of extended attributes but has {bytes}", inode.xattr_bytes)
        });
        let is_right = match inode.charged_to {
            None if inode.is_directory() => {
                *counted.entry(id).or_default() += Amount::of_bytes(bytes);
                rows.get(&id).map_or(stage < Stage::Inodes, |row| row.parent == inode.parent)
            }
            None => stage < Stage::Complete,
            Some(directory) => {
                *counted.entry(directory).or_default() += rows::amount(&progress, id, &inode);
                let names = ancestry::entries_of(view, id, usize::MAX)?;
                for (parent, _) in
                    names.iter().filter(|(at, cookie)| progress.has_passed(&keys::name(id, *at, *cookie)))
                {
                    *counted.entry(*parent).or_default() += progress.of_name(id);
                }
                inode.links == 0 || names.iter().any(|(parent, _)| *parent == directory)
            }
        };
        findings.expect(is_right, || format!("inode {id} is not charged to a directory that contains it"));
        key.end()
    })?;
    Ok(counted)
}

/// Returns the size of those extended attributes of an inode that have been counted.
fn xattr_bytes(view: &dyn ReadView, progress: &Recount, id: InodeId) -> Result<u64, StorageError> {
    let (mut bytes, prefix) = (0, keys::xattrs(id).0.len());
    read::scan(view, keys::xattrs(id), Direction::Forward, &mut |key, value| {
        if progress.has_passed(key) {
            bytes += charge::of_xattr(&key[prefix..], records::decode_versioned::<Opaque>(value)?.1.0.len());
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(bytes)
}

fn check_quotas(view: &dyn ReadView, findings: &mut Findings, rows: &Rows) -> Result<(), StorageError> {
    let mut indexed = BTreeSet::new();
    each::<Marker>(view, Table::Quota, &mut |mut key, _| {
        indexed.insert(InodeId(key.u64()?));
        key.end()
    })?;
    let set: BTreeSet<_> = rows.iter().filter(|(_, row)| row.quota.is_set()).map(|(id, _)| *id).collect();
    findings.expect(indexed == set, || "the index of quotas does not match the usage records".to_owned());
    let full = rows.values().filter(|row| row.is_full()).count();
    for (counter, expected) in [(Counter::Quotas, set.len()), (Counter::FullQuotas, full)] {
        let recorded = read::counter(view, counter, 0)?;
        findings
            .expect(recorded == expected as u64, || format!("the counter {counter:?} is {recorded}, not {expected}"));
    }
    Ok(())
}
