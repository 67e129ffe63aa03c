//! Keeps the usage records in step with the directory tree, and sets quotas. The charge of a file follows its inode
//! record ([`State::put_inode`]).

use std::ops::ControlFlow;

use cairn_proto::charge;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::quotas::Quota;

use super::payers;
use crate::ancestry;
use crate::command::Outcome;
use crate::fault::corrupt;
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{Amount, Inode, Opaque, UsageRow};
use crate::state::State;
use crate::storage::StorageError;
use crate::usage::charges::Move;
use crate::usage::rows::{self, Stage};

/// Accounts for a new inode in a directory. The caller then stores the inode.
pub(super) fn created(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    parent: InodeId,
) -> Result<(), StorageError> {
    let stage = state.usage_stage()?;
    if inode.is_directory() && stage > Stage::Off {
        state.replace_usage(id, None, Some(UsageRow::new(parent)))?;
    }
    if stage >= Stage::Inodes {
        match inode.is_directory() {
            true => state.charges.add(id, Amount::ZERO),
            false => inode.charged_to = Some(parent),
        }
    }
    Ok(())
}

/// Accounts for an inode that has moved to another directory. The caller then stores the inode.
pub(super) fn moved(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    (from, to): (InodeId, InodeId),
) -> Result<(), StorageError> {
    if from == to {
        return Ok(());
    }
    if !inode.is_directory() {
        return payers::name_moved(state, id, inode, (from, to));
    }
    let Some(row) = rows::get(state.view(), id)? else { return Ok(()) };
    state.replace_usage(id, Some(row), Some(UsageRow { parent: to, ..row }))?;
    let (charges, view) = state.charges_and_view();
    if row.reported != Amount::ZERO {
        charges.add(from, -row.reported);
        charges.add(to, row.reported);
    }
    let splits_links = row.total.links != 0 && charges.recount(view)?.is_complete();
    charges.note_move(Move { from, to, is_directory: true, splits_links });
    Ok(())
}

/// Accounts for a directory entry that is added or removed.
pub(super) fn entry_changed(
    state: &mut State<'_, '_>,
    (id, kind): (InodeId, NodeKind),
    (parent, cookie): (InodeId, u64),
    is_added: bool,
) -> Result<(), StorageError> {
    let (charges, view) = state.charges_and_view();
    let recount = charges.recount(view)?;
    if kind != NodeKind::Directory && recount.has_passed(&keys::name(id, parent, cookie)) {
        let amount = recount.of_name(id);
        charges.add(parent, if is_added { amount } else { -amount });
    }
    Ok(())
}

/// Stores or removes an extended attribute, and accounts for its size. The caller then stores the inode.
pub(super) fn replace_xattr(
    state: &mut State<'_, '_>,
    (id, inode): (InodeId, &mut Inode),
    name: &[u8],
    value: Option<Opaque>,
) -> Result<(), StorageError> {
    super::stamps::before_xattr(state, id, inode, name, value.as_ref())?;
    let (key, (charges, view)) = (keys::xattr(id, name), state.charges_and_view());
    if charges.recount(view)?.has_passed(&key) {
        let bytes = |value: Option<&Opaque>| value.map_or(0, |value| charge::of_xattr(name, value.0.len()));
        let old = read::latest::<Opaque>(view, &key)?.map(|(_, old)| old);
        let (before, after) = (bytes(old.as_ref()), bytes(value.as_ref()));
        let others = inode.xattr_bytes.checked_sub(before);
        inode.xattr_bytes =
            after + others.ok_or_else(|| corrupt(format!("inode {id} has larger attributes than it records")))?;
        if inode.is_directory() {
            charges.add(id, Amount::of_bytes(after) + -Amount::of_bytes(before));
        }
    }
    match value {
        Some(value) => state.put_versioned(key, &value),
        None => state.delete_versioned(key),
    }
}

/// Accounts for the removal of a directory, and removes its quota.
pub(super) fn directory_removed(state: &mut State<'_, '_>, id: InodeId) -> Result<(), StorageError> {
    let Some(row) = rows::get(state.view(), id)? else { return Ok(()) };
    if state.usage_stage()? < Stage::Inodes {
        return state.replace_usage(id, Some(row), None);
    }
    let attributes = Amount::of_bytes(read::named_inode(state.view(), id)?.xattr_bytes);
    state.charges.add(id, -attributes);
    state.replace_usage(id, Some(row), Some(UsageRow { is_removed: true, quota: Quota::default(), ..row }))
}

/// Returns whether a full quota rules out the exclusive lease on an inode. A client has already acknowledged the
/// operations of a batch, so they get their leases, and the leader recalls these afterwards.
pub(super) fn forbids_lease(state: &mut State<'_, '_>, id: InodeId) -> Result<bool, StorageError> {
    if state.is_in_batch || !rows::may_forbid_leases(state.view())? {
        return Ok(false);
    }
    let inode = read::named_inode(state.view(), id)?;
    let Some(payer) = rows::payer(id, &inode) else { return Ok(false) };
    let (charges, view) = state.charges_and_view();
    charges.lease_walks.forbids_lease(view, payer, inode.is_directory())
}

/// Replaces the quota of a directory. A manager of the directory `manager` can change only the quotas below it.
pub(crate) fn set_quota(
    state: &mut State<'_, '_>,
    directory: InodeId,
    quota: Quota,
    manager: Option<InodeId>,
) -> Result<Outcome, StorageError> {
    let Some(inode) = read::inode(state.view(), directory)?.filter(Inode::is_directory) else {
        return Ok(Outcome::NotApplicable);
    };
    if !ancestry::is_managed_by(state.view(), directory, manager)? {
        return Ok(Outcome::NotApplicable);
    }
    let before = rows::get(state.view(), directory)?;
    let after = UsageRow { quota, ..before.unwrap_or(UsageRow::new(inode.parent)) };
    state.replace_usage(directory, before, Some(after)).map(|()| Outcome::Done)
}

/// Lets at most `limit` directories report to their parents.
pub(crate) fn report(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    let mut queued = Vec::new();
    read::scan(state.view(), keys::table_range(Table::UnreportedUsage, VOLUME), Direction::Forward, &mut |key, _| {
        if queued.len() == limit {
            return Ok(ControlFlow::Break(()));
        }
        queued.push(InodeId(KeyFields::of(key).u64()?));
        Ok(ControlFlow::Continue(()))
    })?;
    for directory in queued {
        state.delete(keys::unreported_usage(directory));
        if rows::get(state.view(), directory)?.is_some() {
            state.charges.add(directory, Amount::ZERO);
        }
    }
    Ok(())
}
