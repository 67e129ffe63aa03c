//! Describes inodes as far as a grant allows, for `cairnctl top` and `cairnctl info`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::grant_rules::Need;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::inspection::{HIDDEN_SESSION, MAX_LISTED, StoredDetails};
use cairn_proto::protocol::quotas::DirectoryUsage;
use cairn_proto::protocol::snapshots::SnapshotStatus;

use super::snapshots::{SnapshotView, catalog};
use super::usage::{reports, rows};
use super::{access, ancestry, folder_pools, read};
use crate::storage::{ReadView, StorageError};

/// A longer path is not shown, so that all paths of a response fit into one message.
const PATH_MAX_BYTES: usize = 4096;

/// The newest snapshots, each with the path of its directory if that is visible, and the number of all snapshots.
type Listed = (Vec<(Option<Vec<u8>>, SnapshotStatus)>, u64);

/// Returns whether the permissions of an inode allow an access under a grant.
pub fn allows(view: &dyn ReadView, grant: &Grant, inode: InodeId, need: Need) -> Result<bool, StorageError> {
    Ok(grant.has_root() || access::facts(view, HIDDEN_SESSION, inode)?.is_some_and(|facts| facts.allow(grant, need)))
}

/// Returns a live session that has lost its exclusive lease on an inode, and may still have changes or locks.
pub fn silent_holder(view: &dyn ReadView, inode: InodeId) -> Result<Option<SessionId>, StorageError> {
    for session in read::claimants(view, inode)? {
        if read::is_served(view, session)? {
            return Ok(Some(session));
        }
    }
    Ok(None)
}

/// Returns a path of an inode from the granted directory, if a client could find it by listing directories. Only the
/// first [`MAX_LISTED`] hard links are tried.
pub fn visible_path(view: &dyn ReadView, grant: &Grant, inode: InodeId) -> Result<Option<Vec<u8>>, StorageError> {
    if inode == grant.folder {
        return Ok(Some(b"/".to_vec()));
    }
    for (parent, cookie) in ancestry::entries_of(view, inode, MAX_LISTED)? {
        if let Some(path) = path_through(view, grant, inode, (parent, ancestry::name_at(view, parent, cookie)?))? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Returns the path of one directory entry of an inode, if it is visible.
fn path_through(
    view: &dyn ReadView,
    grant: &Grant,
    inode: InodeId,
    link: (InodeId, Bytes),
) -> Result<Option<Vec<u8>>, StorageError> {
    let mut bytes = 0;
    let (top, path) = ancestry::path(inode, usize::MAX, |at| {
        let entry = if at == inode { Some(link.clone()) } else { ancestry::indexed_entry(view, at)? };
        let Some((parent, name)) = entry.filter(|_| at != grant.folder) else { return Ok(None) };
        bytes += 1 + name.len();
        let is_shown = bytes <= PATH_MAX_BYTES
            && allows(view, grant, parent, Need::Read)?
            && allows(view, grant, parent, Need::Search)?;
        Ok::<_, StorageError>(is_shown.then_some((parent, name)))
    })?;
    Ok((top == grant.folder).then_some(path))
}

/// Describes an inode within the granted directory, if it exists.
pub fn details(view: &dyn ReadView, grant: &Grant, id: InodeId) -> Result<Option<StoredDetails>, StorageError> {
    let Some((inode, usage)) = read::inode(view, id)?.zip(reports::of_inode(view, id)?) else { return Ok(None) };
    let directories = if inode.is_directory() { vec![id] } else { ancestry::parents_of(view, id, usize::MAX)? };
    let (snapshots, snapshot_count) =
        snapshots_where(view, grant, directories, |past| past.is_visible(id, grant.folder))?;
    Ok(Some(StoredDetails {
        attributes: inode.attributes(id),
        flags: read::flags(view, id)?,
        class: folder_pools::class_of(view, id)?,
        usage,
        quotas: rows::payer(id, &inode).map_or(Ok(Vec::new()), |payer| quotas(view, grant, payer))?,
        snapshots,
        snapshot_count,
    }))
}

/// Returns the snapshots that have an inode other than `id` at its path, as after an editor has saved a file. `steps`
/// lead from the granted directory to `id`, and each consists of a directory and a name in it.
pub fn replaced(
    view: &dyn ReadView,
    grant: &Grant,
    steps: &[(InodeId, Name)],
    id: InodeId,
) -> Result<Listed, StorageError> {
    snapshots_where(view, grant, Vec::from_iter(steps.last().map(|(parent, _)| *parent)), |past| {
        let first = steps.iter().position(|(directory, _)| *directory == past.directory()).unwrap_or(0);
        let mut at = steps[first].0;
        if !past.is_visible(at, grant.folder)? {
            return Ok(false);
        }
        for (_, name) in &steps[first..] {
            match access::named_by(past, at, name)? {
                Some(next) if allows(past, grant, at, Need::Search)? => at = next,
                _ => return Ok(false),
            }
        }
        Ok(at != id)
    })
}

fn quotas(view: &dyn ReadView, grant: &Grant, payer: InodeId) -> Result<Vec<DirectoryUsage>, StorageError> {
    let mut quotas = Vec::new();
    rows::quotas_above(view, payer, |directory, row| {
        quotas.push(DirectoryUsage { directory, path: None, used: row.total.usage(), quota: row.quota });
        if quotas.len() < MAX_LISTED { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    for quota in &mut quotas {
        quota.path = visible_path(view, grant, quota.directory)?;
    }
    quotas.retain(|quota| quota.path.is_some());
    Ok(quotas)
}

/// Returns the snapshots on and above these directories that `is_wanted` accepts.
fn snapshots_where(
    view: &dyn ReadView,
    grant: &Grant,
    directories: Vec<InodeId>,
    is_wanted: impl Fn(&SnapshotView<'_>) -> Result<bool, StorageError>,
) -> Result<Listed, StorageError> {
    let (mut owners, mut found) = (BTreeSet::new(), Vec::new());
    for directory in BTreeSet::from_iter(directories) {
        if ancestry::lies_within(view, directory, grant.folder)? {
            owners.extend(catalog::with_snapshots_above(view, directory, usize::MAX)?);
        }
    }
    for owner in owners {
        let is_above = ancestry::lies_within(view, grant.folder, owner)?;
        if !is_above && !allows(view, grant, owner, Need::Search)? {
            continue;
        }
        for snapshot in catalog::snapshots_of(view, owner)? {
            if let Some(past) = SnapshotView::open(view, snapshot.id)?
                && is_wanted(&past)?
            {
                found.push((owner, snapshot));
            }
        }
    }
    found.sort_by_key(|(_, snapshot)| Reverse(snapshot.id));
    let with_path =
        |(owner, snapshot): &(InodeId, SnapshotStatus)| Ok((visible_path(view, grant, *owner)?, snapshot.clone()));
    Ok((found.iter().take(MAX_LISTED).map(with_path).collect::<Result<_, StorageError>>()?, found.len() as u64))
}
