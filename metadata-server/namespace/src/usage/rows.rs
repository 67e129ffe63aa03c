//! Reads and writes the usage records of directories, and walks from one record to those of its ancestors.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;

use crate::ancestry::{self, MAX_DEPTH, Search, Step};
use crate::fault::corrupt;
use crate::keys::{self, Counter, Table, VOLUME};
use crate::read;
use crate::records::{self, Amount, Inode, Marker, Number, Recount, UsageRow};
use crate::storage::{ReadView, StorageError, Transaction};

/// How far the cluster has counted the inodes from before feature level 6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The feature level is too low, and there are no records.
    Off = 0,
    /// A scan gives every directory a record. Nothing is charged yet.
    Directories = 1,
    /// Every directory has a record, and new inodes are charged. A second scan charges the old ones.
    Inodes = 2,
    /// Every inode is charged.
    Complete = 3,
}

pub(crate) fn stage(view: &dyn ReadView) -> Result<Stage, StorageError> {
    let number = read::counter(view, Counter::UsageStage, 0)?;
    let stages = [Stage::Off, Stage::Directories, Stage::Inodes, Stage::Complete];
    stages.into_iter().find(|stage| *stage as u64 == number).ok_or_else(|| corrupt("unknown stage of the usage count"))
}

/// Returns the state of the count that begins at feature level 7, or `None` below that level.
pub(crate) fn recount(view: &dyn ReadView) -> Result<Option<Recount>, StorageError> {
    read::plain(view, &keys::usage_recount())
}

/// Returns what an inode other than a directory adds to the directory that it is charged to.
pub(crate) fn amount(recount: &Recount, id: InodeId, inode: &Inode) -> Amount {
    let recounted = if recount.has_passed(&keys::inode(id)) { recount.of_inode(id, inode) } else { Amount::ZERO };
    Amount::of_file(inode.allocated) + Amount::of_bytes(inode.xattr_bytes) + recounted
}

pub(crate) fn get(view: &dyn ReadView, directory: InodeId) -> Result<Option<UsageRow>, StorageError> {
    read::plain(view, &keys::usage(directory))
}

/// Replaces the record `before` with `after`, and updates the index and the counters of quotas.
pub(crate) fn replace(
    tx: &mut Transaction<'_>,
    directory: InodeId,
    before: Option<UsageRow>,
    after: Option<UsageRow>,
) -> Result<(), StorageError> {
    match &after {
        _ if after == before => return Ok(()),
        Some(row) => tx.put(keys::usage(directory), records::encode(row)),
        None => tx.delete(keys::usage(directory)),
    }
    let [had_quota, has_quota] = [before, after].map(|row| row.is_some_and(|row| row.quota.is_set()));
    if had_quota != has_quota {
        count(tx, Counter::Quotas, has_quota)?;
        match has_quota {
            true => tx.put(keys::quota(directory), records::encode(&Marker)),
            false => tx.delete(keys::quota(directory)),
        }
    }
    let [was_full, is_full] = [before, after].map(|row| row.is_some_and(|row| row.is_full()));
    if was_full == is_full { Ok(()) } else { count(tx, Counter::FullQuotas, is_full) }
}

fn count(tx: &mut Transaction<'_>, counter: Counter, is_up: bool) -> Result<(), StorageError> {
    let next = read::counter(tx, counter, 0)?.checked_add_signed(if is_up { 1 } else { -1 });
    let next = next.ok_or_else(|| corrupt(format!("the counter {counter:?} is out of range")))?;
    tx.put(keys::counter(counter), records::encode(&Number(next)));
    Ok(())
}

/// Visits the directories with a quota among `directory` and its ancestors, nearest first. Returns whether the visitor
/// ended the walk.
pub(crate) fn quotas_above(
    view: &dyn ReadView,
    directory: InodeId,
    mut visit: impl FnMut(InodeId, &UsageRow) -> ControlFlow<()>,
) -> Result<bool, StorageError> {
    let end = ancestry::walk(directory, MAX_DEPTH, |at| {
        let Some(row) = get(view, at)? else { return Ok(Step::End) };
        Ok(if row.quota.is_set() && visit(at, &row).is_break() { Step::Found(()) } else { Step::Up(row.parent) })
    })?;
    Ok(end == Search::Found(()))
}

/// Returns the nearest directory whose quota applies to what an inode grows by.
pub(crate) fn payer(id: InodeId, inode: &Inode) -> Option<InodeId> {
    if inode.is_directory() { Some(id) } else { inode.charged_to }
}

pub(crate) fn has_quotas(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(read::counter(view, Counter::Quotas, 0)? > 0)
}

/// Returns whether the cluster has a quota, and follows the rules of feature level 7.
pub(crate) fn has_strict_quotas(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(has_quotas(view)? && recount(view)?.is_some())
}

/// Returns whether the parent of any directory may lack a part of the directory's total.
pub(crate) fn is_any_unreported(view: &dyn ReadView) -> Result<bool, StorageError> {
    read::any(view, keys::table_range(Table::UnreportedUsage, VOLUME))
}

/// Returns whether the quotas may rule out any exclusive lease. Apart from a full quota, the cause can be a directory
/// that lies too deep. Every change in such a directory stays unreported at first.
pub(crate) fn may_forbid_leases(view: &dyn ReadView) -> Result<bool, StorageError> {
    if !has_quotas(view)? {
        return Ok(false);
    }
    Ok(read::counter(view, Counter::FullQuotas, 0)? > 0 || (is_any_unreported(view)? && recount(view)?.is_some()))
}
