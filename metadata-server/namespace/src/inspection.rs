//! Describes inodes as far as a grant allows, for `cairnctl top` and `cairnctl info`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::grant_rules::Need;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::inspection::{HIDDEN_SESSION, MAX_LISTED, StoredDetails};
use cairn_proto::protocol::quotas::DirectoryUsage;
use cairn_proto::protocol::snapshots::SnapshotStatus;

use super::snapshots::{SnapshotView, catalog};
use super::usage::{reports, rows};
use super::{access, ancestry, cluster, folder_pools, read};
use crate::storage::{ReadView, StorageError};

/// A longer path is not shown, so that all paths of a response fit into one message.
const PATH_MAX_BYTES: usize = 4096;

/// Returns whether the permissions of an inode allow an access under a grant.
pub fn allows(view: &dyn ReadView, grant: &Grant, inode: InodeId, need: Need) -> Result<bool, StorageError> {
    Ok(grant.has_root() || access::facts(view, HIDDEN_SESSION, inode)?.is_some_and(|facts| facts.allow(grant, need)))
}

/// Returns a live session that has lost its exclusive lease on an inode, and may still have changes or locks.
pub fn silent_holder(view: &dyn ReadView, inode: InodeId) -> Result<Option<SessionId>, StorageError> {
    for session in read::claimants(view, inode)? {
        if cluster::session(view, session)?.is_some() {
            return Ok(Some(session));
        }
    }
    Ok(None)
}

/// Returns the path of an inode from the granted directory, if a client could find it by listing directories.
pub fn visible_path(view: &dyn ReadView, grant: &Grant, inode: InodeId) -> Result<Option<Vec<u8>>, StorageError> {
    let mut bytes = 0;
    let (top, path) = ancestry::path(inode, usize::MAX, |at| {
        let Some((parent, name)) = ancestry::indexed_entry(view, at)?.filter(|_| at != grant.folder) else {
            return Ok(None);
        };
        bytes += 1 + name.len();
        let is_shown = bytes <= PATH_MAX_BYTES
            && allows(view, grant, parent, Need::Read)?
            && allows(view, grant, parent, Need::Search)?;
        Ok::<_, StorageError>(is_shown.then_some((parent, name)))
    })?;
    Ok((top == grant.folder).then(|| if path.is_empty() { b"/".to_vec() } else { path }))
}

/// Describes an inode within the granted directory, if it exists.
pub fn details(view: &dyn ReadView, grant: &Grant, id: InodeId) -> Result<Option<StoredDetails>, StorageError> {
    let Some((inode, usage)) = read::inode(view, id)?.zip(reports::of_inode(view, id)?) else { return Ok(None) };
    let directories = if inode.is_directory() { vec![id] } else { ancestry::parents_of(view, id, usize::MAX)? };
    let all = snapshots_with(view, grant, id, directories)?;
    let with_path =
        |(owner, snapshot): &(InodeId, SnapshotStatus)| Ok((visible_path(view, grant, *owner)?, snapshot.clone()));
    Ok(Some(StoredDetails {
        attributes: inode.attributes(id),
        flags: read::flags(view, id)?,
        class: folder_pools::class_of(view, id)?,
        usage,
        quotas: rows::payer(id, &inode).map_or(Ok(Vec::new()), |payer| quotas(view, grant, payer))?,
        snapshots: all.iter().take(MAX_LISTED).map(with_path).collect::<Result<_, StorageError>>()?,
        snapshot_count: all.len() as u64,
    }))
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

/// Returns the snapshots on and above these directories that contain an inode, newest first, with their directories.
fn snapshots_with(
    view: &dyn ReadView,
    grant: &Grant,
    id: InodeId,
    directories: Vec<InodeId>,
) -> Result<Vec<(InodeId, SnapshotStatus)>, StorageError> {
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
                && past.is_visible(id, grant.folder)?
            {
                found.push((owner, snapshot));
            }
        }
    }
    found.sort_by_key(|(_, snapshot)| Reverse(snapshot.id));
    Ok(found)
}
