//! Read-only queries about the usage of directories and about their quotas.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::quotas::{
    DirectoryUsage, InodeUsage, Limit, MAX_FULLEST, NEARLY_FULL_PERCENT, QuotaReply, QuotaSummary, TightestLimits,
};
use cairn_proto::tunables::tunables;

use super::rows;
use super::walks::Walks;
use crate::ancestry;
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Number, OrderedEntry, UsageRow};
use crate::storage::{ReadView, StorageError};

/// Returns whether `Action::CountUsage` has work to do.
pub fn is_behind(view: &dyn ReadView) -> Result<bool, StorageError> {
    rows::is_any_unreported(view)
}

/// Returns the usage and the limits of an inode, or `None` if the inode does not exist.
pub fn of_inode(view: &dyn ReadView, id: InodeId) -> Result<Option<InodeUsage>, StorageError> {
    let Some(inode) = read::inode(view, id)? else { return Ok(None) };
    let row = rows::get(view, id)?;
    Ok(Some(InodeUsage {
        used: row.map(|row| row.total.usage()),
        quota: row.map(|row| row.quota).unwrap_or_default(),
        tightest: rows::payer(id, &inode).map(|payer| tightest(view, payer)).transpose()?.unwrap_or_default(),
    }))
}

/// Returns the limits that leave the least room in a directory.
pub fn tightest(view: &dyn ReadView, directory: InodeId) -> Result<TightestLimits, StorageError> {
    let mut found = TightestLimits::default();
    if rows::has_quotas(view)? {
        let tighter = |known: Option<Limit>, limit: Option<u64>, used| {
            known.into_iter().chain(limit.map(|limit| Limit { limit, used })).min_by_key(Limit::free)
        };
        rows::quotas_above(view, directory, |_, row| {
            found.bytes = tighter(found.bytes, row.quota.bytes, row.total.usage().bytes);
            found.inodes = tighter(found.inodes, row.quota.inodes, row.total.usage().inodes);
            ControlFlow::Continue(())
        })?;
    }
    Ok(found)
}

/// Describes a directory.
pub fn describe(view: &dyn ReadView, directory: InodeId) -> Result<DirectoryUsage, StorageError> {
    let row = rows::get(view, directory)?.unwrap_or(UsageRow::new(directory));
    let path = ancestry::path_of(view, directory)?.map(|path| if path.is_empty() { b"/".to_vec() } else { path });
    Ok(DirectoryUsage { directory, path, used: row.total.usage(), quota: row.quota })
}

/// Returns a page of the directories that have a quota. The page ends once its paths have `path_bytes` bytes.
pub fn quotas(view: &dyn ReadView, after: u64, path_bytes: usize) -> Result<QuotaReply, StorageError> {
    let range = (keys::end_of(&keys::quota(InodeId(after))), keys::table_range(Table::Quota, VOLUME).1);
    page(view, range, path_bytes, |key, _| KeyFields::of(key).u64().map(|number| (number, Some(InodeId(number)))))
}

/// Returns a page of the subdirectories of a directory. The page ends once its paths have `path_bytes` bytes.
pub fn subdirectories(
    view: &dyn ReadView,
    directory: InodeId,
    after: u64,
    path_bytes: usize,
) -> Result<QuotaReply, StorageError> {
    let beyond = |cookie| keys::end_of(&keys::entry_order(directory, cookie));
    page(view, (beyond(after), beyond(u64::MAX)), path_bytes, |key, value| {
        let (mut fields, (_, entry)) = (KeyFields::of(key), records::decode_versioned::<OrderedEntry>(value)?);
        fields.u64()?;
        Ok((fields.u64()?, (entry.kind == NodeKind::Directory).then_some(entry.inode)))
    })
}

/// Describes the directories in a range of records. `parse` returns the position of a record and its directory.
fn page(
    view: &dyn ReadView,
    range: (Vec<u8>, Vec<u8>),
    path_bytes: usize,
    parse: impl Fn(&[u8], &[u8]) -> Result<(u64, Option<InodeId>), StorageError>,
) -> Result<QuotaReply, StorageError> {
    let (mut directories, mut next, mut examined, mut bytes) = (Vec::new(), None, 0, 0);
    read::scan(view, range, Direction::Forward, &mut |key, value| {
        let (position, directory) = parse(key, value)?;
        if let Some(described) = directory.map(|directory| describe(view, directory)).transpose()? {
            bytes += described.path.as_ref().map_or(0, Vec::len);
            directories.push(described);
        }
        examined += 1;
        next = (examined == tunables().server_page_entries || bytes >= path_bytes).then_some(position);
        Ok(if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(QuotaReply::Page { directories, next })
}

/// Returns the totals over all quotas.
pub fn summary(view: &dyn ReadView) -> Result<QuotaSummary, StorageError> {
    let mut summary = QuotaSummary::default();
    let mut nearly_full = Vec::new();
    read::scan(view, keys::table_range(Table::Quota, VOLUME), Direction::Forward, &mut |key, _| {
        let directory = InodeId(KeyFields::of(key).u64()?);
        let percent = rows::get(view, directory)?.map_or(0, |row| row.quota.used_percent(row.total.usage()));
        summary.quotas += 1;
        summary.full += u64::from(percent >= 100);
        nearly_full.extend((percent >= NEARLY_FULL_PERCENT).then_some((Reverse(percent), directory)));
        Ok(ControlFlow::Continue(()))
    })?;
    summary.nearly_full = nearly_full.len() as u64;
    nearly_full.sort_unstable();
    for (_, directory) in nearly_full.into_iter().take(MAX_FULLEST) {
        summary.fullest.push(describe(view, directory)?);
    }
    Ok(summary)
}

/// Returns false if [`leases_to_withdraw`] would certainly find nothing. This costs a few reads.
pub fn may_forbid_leases(view: &dyn ReadView) -> Result<bool, StorageError> {
    rows::may_forbid_leases(view)
}

/// Returns the exclusive leases with which clients could exceed a full quota further.
pub fn leases_to_withdraw(view: &dyn ReadView) -> Result<Vec<(InodeId, SessionId)>, StorageError> {
    let (mut held, mut walks) = (Vec::new(), Walks::default());
    read::scan(view, keys::table_range(Table::Exclusive, VOLUME), Direction::Forward, &mut |key, value| {
        let id = InodeId(KeyFields::of(key).u64()?);
        if is_lease_forbidden(view, &mut walks, id)? {
            held.push((id, SessionId(records::decode::<Number>(value)?.0)));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(held)
}

/// Returns those of the inodes on which a session holds an exclusive lease that must be withdrawn.
pub fn forbidden_leases_among(
    view: &dyn ReadView,
    session: SessionId,
    inodes: &[InodeId],
) -> Result<Vec<InodeId>, StorageError> {
    let (mut held, mut walks) = (Vec::new(), Walks::default());
    for id in inodes {
        if read::exclusive_holder(view, *id)? == Some(session) && is_lease_forbidden(view, &mut walks, *id)? {
            held.push(*id);
        }
    }
    Ok(held)
}

fn is_lease_forbidden(view: &dyn ReadView, walks: &mut Walks, id: InodeId) -> Result<bool, StorageError> {
    let inode = read::named_inode(view, id)?;
    rows::payer(id, &inode).map_or(Ok(false), |payer| walks.forbids_lease(view, payer, inode.is_directory()))
}
