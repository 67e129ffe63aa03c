//! Read-only queries for a client that restores a directory: whether quotas lie below it, and what belongs to the
//! directories that a rollback creates again. See `docs/design/restores.md`.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::protocol::restores::{Attachments, Survey};
use cairn_proto::tunables::tunables;

use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::DirectorySettings;
use super::snapshots::{self, SnapshotView};
use super::usage::rows;
use super::{access, ancestry, catalog, folder_pools};
use crate::storage::{ReadView, StorageError};

/// Examines at most one page of quotas. If the cluster has more, any of them may lie below the directory.
pub fn survey(view: &dyn ReadView, directory: InodeId) -> Result<Survey, StorageError> {
    let (mut has_nested_quotas, mut examined) = (false, 0);
    read::scan(view, keys::table_range(Table::Quota, VOLUME), Direction::Forward, &mut |key, _| {
        let limited = InodeId(KeyFields::of(key).u64()?);
        examined += 1;
        has_nested_quotas = examined > tunables().server_page_entries
            || limited != directory && ancestry::lies_within(view, limited, directory)?;
        Ok(if has_nested_quotas { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(Survey { has_nested_quotas })
}

/// Returns the settings of a directory that exists.
pub(super) fn settings_of(view: &dyn ReadView, directory: InodeId) -> Result<DirectorySettings, StorageError> {
    Ok(DirectorySettings {
        quota: rows::get(view, directory)?.map(|row| row.quota).unwrap_or_default(),
        schedule: snapshots::catalog::schedule_of(view, directory)?,
        class: folder_pools::own_class(view, directory)?,
        is_bucket: catalog::bucket_of(view, directory)?.is_some(),
    })
}

/// Returns the present settings of a directory in a snapshot, or those that it had when it was removed. Returns `None`
/// if the snapshot does not show the directory to a client that is confined to `granted`.
pub fn last_settings(
    live: &dyn ReadView,
    granted: InodeId,
    snapshot: SnapshotId,
    directory: InodeId,
) -> Result<Option<DirectorySettings>, StorageError> {
    match SnapshotView::open(live, snapshot)? {
        Some(past) if past.is_visible(directory, granted)? => last_in(live, &past, directory).map(Some),
        _ => Ok(None),
    }
}

fn last_in(live: &dyn ReadView, past: &dyn ReadView, directory: InodeId) -> Result<DirectorySettings, StorageError> {
    if read::inode(live, directory)?.is_some() {
        return settings_of(live, directory);
    }
    Ok(read::latest(past, &keys::removed_directory(directory))?.map(|(_, settings)| settings).unwrap_or_default())
}

/// Describes those of some directories in a snapshot that have any attachment. Returns `None` without the snapshot.
pub fn attachments(
    live: &dyn ReadView,
    granted: InodeId,
    snapshot: SnapshotId,
    directories: &[InodeId],
) -> Result<Option<Vec<Attachments>>, StorageError> {
    let Some(past) = SnapshotView::open(live, snapshot)? else { return Ok(None) };
    let grants = access::grants(live)?.into_iter().filter_map(|(_, grant, _)| grant);
    let (with_grants, mut found) = (BTreeSet::from_iter(grants.map(|grant| grant.folder)), Vec::new());
    for directory in directories.iter().copied() {
        let DirectorySettings { quota, schedule, class, is_bucket: bucket } = last_in(live, &past, directory)?;
        let settings = quota.is_set() || schedule.is_some() || class.is_some();
        let snapshots = snapshots::catalog::totals(live, directory)?.snapshots > 0;
        let grants = with_grants.contains(&directory);
        if (settings || snapshots || grants || bucket) && past.is_visible(directory, granted)? {
            found.push(Attachments { directory, settings, snapshots, grants, bucket });
        }
    }
    Ok(Some(found))
}
