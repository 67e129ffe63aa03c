//! Read-only queries about the names that locked files have lost. Programs agree on a lock by its path, so a lock on the
//! file that takes such a name is a use of the same lock (`docs/design/acknowledged-changes.md`).

use std::collections::BTreeSet;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;

use super::ancestry::Search;
use super::keys::{self, ClaimKind, KeyFields};
use super::records::{Claim, FormerNames, Number, Session};
use super::{ancestry, read};
use crate::storage::{ReadView, StorageError};

/// The number of a file's hard links that are compared with the former names.
const LINKS_MAX: usize = 64;

/// A session, and a file that it has locked.
pub(super) type Holder = (SessionId, InodeId);

pub(super) fn of(view: &dyn ReadView, (session, id): Holder) -> Result<Option<FormerNames>, StorageError> {
    read::plain(view, &keys::former_names(session, id))
}

/// Returns the files of a session that have a record.
pub(super) fn files_of(view: &dyn ReadView, session: SessionId) -> Result<Vec<InodeId>, StorageError> {
    let file = |key: &Vec<u8>| {
        let mut fields = KeyFields::of(key);
        fields.u8().and_then(|_| fields.u64()).and_then(|_| fields.u64()).map(InodeId)
    };
    read::keys_of(view, keys::all_former_names(session))?.iter().map(file).collect()
}

/// Returns the holders whose files had this name, and whose locks nobody has used yet.
pub(super) fn holders_of_name(view: &dyn ReadView, parent: InodeId, name: &[u8]) -> Result<Vec<Holder>, StorageError> {
    let mut holders = Vec::new();
    for key in read::keys_of(view, keys::former_owners(name))? {
        let mut fields = KeyFields::of(&key);
        fields.u8().and_then(|_| fields.u64())?;
        let holder = (SessionId(fields.u64()?), InodeId(fields.u64()?));
        let names = of(view, holder)?.unwrap_or_default().names;
        if names.iter().any(|(directory, former)| *directory == parent && former.as_bytes() == name) {
            holders.push(holder);
        }
    }
    Ok(holders)
}

/// Returns the holders whose locks a session would use by locking this file. Normally this costs one read.
pub(super) fn predecessors(
    view: &dyn ReadView,
    session: SessionId,
    id: InodeId,
) -> Result<BTreeSet<Holder>, StorageError> {
    let mut holders = BTreeSet::new();
    if read::any(view, keys::claim_records(ClaimKind::FormerOwner))? {
        for (parent, cookie) in ancestry::entries_of(view, id, LINKS_MAX)? {
            holders.extend(holders_of_name(view, parent, &ancestry::name_at(view, parent, cookie)?)?);
        }
    }
    holders.retain(|(holder, file)| *holder != session && *file != id);
    Ok(holders)
}

/// Returns the files that now have the former names of a session's files, with the other sessions that have their
/// exclusive leases. Such a session may have granted a lock locally before its file got the name.
pub fn leased_successors(view: &dyn ReadView, session: SessionId) -> Result<Vec<(InodeId, SessionId)>, StorageError> {
    let mut found = Vec::new();
    for id in files_of(view, session)? {
        let former = of(view, (session, id))?.filter(|former| !former.was_used);
        for (parent, name) in former.unwrap_or_default().names {
            let Some(entry) = read::entry(view, parent, name.as_bytes())? else { continue };
            let holder = read::exclusive_holder(view, entry.inode)?.filter(|holder| *holder != session);
            found.extend(holder.map(|holder| (entry.inode, holder)));
        }
    }
    Ok(found)
}

/// Returns whether a file is deleted, and no other session can have used a session's locks on it.
pub fn are_locks_unused(view: &dyn ReadView, session: SessionId, id: InodeId) -> Result<bool, StorageError> {
    let claim = read::plain::<Claim>(view, &keys::claim(session, id))?;
    let is_intact = claim.is_some_and(|claim| !claim.was_locked && !claim.was_leased);
    let former = of(view, (session, id))?.filter(|former| is_intact && !former.was_used);
    let (Some(former), Some(record)) = (former, read::plain::<Session>(view, &keys::session(session))?) else {
        return Ok(false);
    };
    for (directory, _) in former.names {
        if may_have_left_its_path(view, directory, record.opened)? {
            return Ok(false);
        }
    }
    Ok(read::inode(view, id)?.is_none())
}

/// Returns whether a directory is gone, or whether it or an ancestor has been renamed since a time. Another directory
/// may then have had its path, and nothing records the locks in that one.
fn may_have_left_its_path(view: &dyn ReadView, directory: InodeId, since: Timestamp) -> Result<bool, StorageError> {
    if read::inode(view, directory)?.is_none() {
        return Ok(true);
    }
    let renamed = ancestry::search(view, directory, |at| {
        let time = read::plain::<Number>(view, &keys::rename_time(at))?;
        Ok(time.filter(|time| time.0 as i64 >= since.seconds).map(drop))
    })?;
    Ok(renamed != Search::NotFound)
}

/// Returns the first name that another session has removed from a file that a session had locked.
pub fn first(view: &dyn ReadView, session: SessionId, id: InodeId) -> Result<Option<(InodeId, Name)>, StorageError> {
    Ok(of(view, (session, id))?.and_then(|former| former.names.into_iter().next()))
}

/// Returns the type of an inode that has a name in the subtree of `top`.
pub fn kind_within(view: &dyn ReadView, id: InodeId, top: InodeId) -> Result<Option<NodeKind>, StorageError> {
    let Some(inode) = read::inode(view, id)?.filter(|inode| inode.links > 0) else { return Ok(None) };
    Ok(ancestry::lies_within(view, id, top)?.then_some(inode.kind))
}
