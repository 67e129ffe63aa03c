//! Finds the records of the trash, its totals, and the entries that expire next.

use std::ops::ControlFlow;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::{TrashKey, TrashPeriod, TrashSummary};

use crate::fault::corrupt;
use crate::keys::{self, KeyFields, NO_INODE};
use crate::ops::new_inode;
use crate::read::{self, Direction};
use crate::records::{self, Cluster, Inode, Opaque, Removal, TrashTotals, TrashedInode, TrashedName};
use crate::storage::{ReadView, StorageError};

/// Anything but a directory is short-lived if it is removed less than this many seconds after its creation. The value
/// affects the replicated state.
pub const SHORT_LIFE_S: u64 = 60;
/// The longest retention time of a short-lived file that a later version has superseded, in seconds. Below
/// `Rule::LastVersions`, it applies to every short-lived file. The value affects the replicated state.
pub const SHORT_KEEP_S: u64 = 3600;

fn is_young(inode: &Inode, removed: Timestamp) -> bool {
    (inode.btime..inode.btime.plus(Duration::from_secs(SHORT_LIFE_S))).contains(&removed)
}

pub(crate) fn is_short_lived(inode: &Inode, removed: Timestamp) -> bool {
    !inode.is_directory() && is_young(inode, removed)
}

/// Returns whether an entry has a short-lived inode, or a directory that was as young.
pub(super) fn was_young(view: &dyn ReadView, entry: &TrashedName) -> Result<bool, StorageError> {
    Ok(entry.inode != NO_INODE && is_young(&inode_of(view, entry)?.1, entry.removed))
}

pub(crate) fn entry(view: &dyn ReadView, key: &TrashKey) -> Result<Option<TrashedName>, StorageError> {
    read::plain(view, &keys::trash_entry(key))
}

/// Returns an entry unless it has expired early.
pub(crate) fn with_inode(view: &dyn ReadView, key: &TrashKey) -> Result<Option<TrashedName>, StorageError> {
    Ok(entry(view, key)?.filter(|entry| entry.inode != NO_INODE))
}

/// Returns whether the trash has an entry.
pub fn exists(view: &dyn ReadView, key: &TrashKey) -> Result<bool, StorageError> {
    Ok(entry(view, key)?.is_some())
}

/// Returns the first entry in a range of `TrashEntry`.
pub(crate) fn first(
    view: &dyn ReadView,
    range: (Vec<u8>, Vec<u8>),
) -> Result<Option<(TrashKey, TrashedName)>, StorageError> {
    outermost(view, range, Direction::Forward)
}

/// Returns the last entry in a range of `TrashEntry`.
pub(super) fn last(
    view: &dyn ReadView,
    range: (Vec<u8>, Vec<u8>),
) -> Result<Option<(TrashKey, TrashedName)>, StorageError> {
    outermost(view, range, Direction::Reverse)
}

/// Returns the latest entry of a name.
pub(crate) fn last_version(
    view: &dyn ReadView,
    parent: InodeId,
    name: &Name,
) -> Result<Option<(TrashKey, TrashedName)>, StorageError> {
    last(view, keys::trash_versions(parent, name))
}

/// Returns whether the name of an entry has a later entry.
pub(crate) fn is_superseded(view: &dyn ReadView, key: &TrashKey) -> Result<bool, StorageError> {
    Ok(last_version(view, key.parent, &key.name)?.is_some_and(|(last, _)| last.id > key.id))
}

fn outermost(
    view: &dyn ReadView,
    range: (Vec<u8>, Vec<u8>),
    direction: Direction,
) -> Result<Option<(TrashKey, TrashedName)>, StorageError> {
    let mut found = None;
    read::scan(view, range, direction, &mut |key, value| {
        found = Some((KeyFields::of(key).trash_entry()?, records::decode(value)?));
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

pub(crate) fn trashed(view: &dyn ReadView, id: InodeId) -> Result<Option<TrashedInode>, StorageError> {
    read::plain(view, &keys::trash_inode(id))
}

/// Returns whether an inode is deleted, but is kept in the trash.
pub fn holds(view: &dyn ReadView, id: InodeId) -> Result<bool, StorageError> {
    Ok(trashed(view, id)?.is_some_and(|trashed| trashed.saved.is_some()))
}

/// Returns what the trash records about the inode of an entry, and the saved or the surviving inode. An empty file
/// stands in for one that has expired early.
pub(crate) fn inode_of(view: &dyn ReadView, entry: &TrashedName) -> Result<(TrashedInode, Inode), StorageError> {
    let id = entry.inode;
    if id == NO_INODE {
        let inode = new_inode(NodeKind::File, 0, 0, 0, Timestamp::default());
        let (was_excluded, settings, stamps) = Default::default();
        let (complete, saved) = (Some(inode.data_version), Some(inode.clone()));
        return Ok((
            TrashedInode { entries: 1, last_parent: id, complete, was_excluded, settings, saved, stamps },
            inode,
        ));
    }
    record_and_inode(view, id)?.ok_or_else(|| corrupt(format!("the trash lacks the record of inode {id}")))
}

/// Works like [`inode_of`] for an inode that may have no entry.
pub(super) fn record_and_inode(
    view: &dyn ReadView,
    id: InodeId,
) -> Result<Option<(TrashedInode, Inode)>, StorageError> {
    let Some(trashed) = trashed(view, id)? else { return Ok(None) };
    let inode = trashed.saved.clone().map_or_else(|| read::named_inode(view, id), Ok)?;
    Ok(Some((trashed, inode)))
}

/// Returns an existing directory, or a removed one with its removal if that is recorded.
pub(super) fn directory(view: &dyn ReadView, id: InodeId) -> Result<Option<(Inode, Option<Removal>)>, StorageError> {
    let found = match read::inode(view, id)? {
        Some(live) => Some((live, None)),
        None => trashed(view, id)?.and_then(|of| Some((of.saved?, of.stamps.map(|stamps| stamps.last)))),
    };
    Ok(found.filter(|(inode, _)| inode.is_directory()))
}

pub(crate) fn totals(view: &dyn ReadView) -> Result<TrashTotals, StorageError> {
    Ok(read::plain(view, &keys::trash_totals())?.unwrap_or_default())
}

pub(crate) fn keep_s(view: &dyn ReadView) -> Result<u64, StorageError> {
    Ok(read::plain::<Cluster>(view, &keys::cluster())?.and_then(|cluster| cluster.trash_keep_s).unwrap_or(0))
}

fn seconds(time: Timestamp) -> u64 {
    u64::try_from(time.seconds).unwrap_or(0)
}

/// Returns the key of an entry in `TrashOrder`.
pub(crate) fn order_key(key: &TrashKey, entry: &TrashedName) -> Vec<u8> {
    keys::trash_order(entry.is_short_lived, seconds(entry.removed), key.id)
}

/// Returns the first `limit` entries of both queues in the order of their expiry, each with whether it is due.
pub(crate) fn next_to_expire(
    view: &dyn ReadView,
    now: Timestamp,
    limit: usize,
) -> Result<Vec<(TrashKey, bool)>, StorageError> {
    let (keep_s, mut found) = (keep_s(view)?, Vec::<(u64, TrashKey)>::new());
    for (is_short_lived, keep_s) in [(false, keep_s), (true, keep_s.min(SHORT_KEEP_S))] {
        let before = found.len();
        read::scan(view, keys::trash_queue(is_short_lived), Direction::Forward, &mut |key, value| {
            let mut fields = KeyFields::of(key);
            fields.u8()?;
            let Opaque(entry) = records::decode(value)?;
            found.push((fields.u64()?.saturating_add(keep_s), KeyFields::of(&entry).trash_entry()?));
            Ok(if found.len() - before < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
    }
    found.sort_by_key(|(last_s, key)| (*last_s, key.id));
    Ok(found.into_iter().map(|(last_s, key)| (key, keep_s == 0 || last_s < seconds(now))).collect())
}

/// Returns whether any entry has outlasted its retention time.
pub fn is_due(view: &dyn ReadView, now: Timestamp) -> Result<bool, StorageError> {
    Ok(next_to_expire(view, now, 1)?.iter().any(|(_, is_due)| *is_due))
}

/// Returns what the trash holds. The cost does not depend on its size.
pub fn summary(view: &dyn ReadView, now: Timestamp) -> Result<TrashSummary, StorageError> {
    let TrashTotals { entries, bytes, enabled, expired, short_lived_expired, early_expiry, .. } = totals(view)?;
    let mut times = Vec::new();
    if entries > 0 {
        for (key, _) in next_to_expire(view, now, 1)? {
            times.extend(entry(view, &key)?.map(|entry| entry.removed));
        }
    }
    Ok(TrashSummary {
        period: TrashPeriod { now, keep_s: keep_s(view)?, enabled, expired, short_lived_expired },
        entries,
        bytes: u64::try_from(bytes).unwrap_or(u64::MAX),
        oldest: times.into_iter().min(),
        early_expiry,
    })
}
