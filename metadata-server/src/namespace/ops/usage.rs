//! Keeps the usage records in step with the directory tree, counts the inodes from before feature level 6, and sets
//! quotas. The charge of a file follows its inode record ([`State::put_inode`]).

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::quotas::Quota;

use crate::namespace::ancestry;
use crate::namespace::command::Outcome;
use crate::namespace::keys::{self, Counter, KeyFields, Table, VOLUME};
use crate::namespace::read::{self, Direction};
use crate::namespace::records::{self, Amount, Inode, UsageRow};
use crate::namespace::state::State;
use crate::namespace::usage::rows::{self, Stage};
use crate::storage::StorageError;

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
    if inode.charged_to == Some(from) {
        inode.charged_to = Some(to);
    } else if inode.is_directory()
        && from != to
        && let Some(row) = rows::get(state.view(), id)?
    {
        state.replace_usage(id, Some(row), Some(UsageRow { parent: to, ..row }))?;
        if row.reported != Amount::ZERO {
            state.charges.add(from, -row.reported);
            state.charges.add(to, row.reported);
        }
    }
    Ok(())
}

/// Accounts for a file that has lost a name in `parent` and still exists. The caller then stores the inode. A file
/// without names stays charged to its last directory.
pub(super) fn name_removed(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    parent: InodeId,
) -> Result<(), StorageError> {
    if inode.links > 0
        && inode.charged_to == Some(parent)
        && let Some((other, _)) = ancestry::entries_of(state.view(), id, 1)?.pop()
    {
        inode.charged_to = Some(other);
        state.charges.exempt(other, Amount::of_file(inode.allocated));
    }
    Ok(())
}

/// Accounts for the removal of a directory, and removes its quota.
pub(super) fn directory_removed(state: &mut State<'_, '_>, id: InodeId) -> Result<(), StorageError> {
    let Some(row) = rows::get(state.view(), id)? else { return Ok(()) };
    if state.usage_stage()? < Stage::Inodes {
        return state.replace_usage(id, Some(row), None);
    }
    state.charges.add(id, Amount::ZERO);
    state.replace_usage(id, Some(row), Some(UsageRow { is_removed: true, quota: Quota::default(), ..row }))
}

/// Returns whether a full quota rules out the exclusive lease on an inode. A client has already acknowledged the
/// operations of a batch, so they get their leases, and the leader recalls these afterwards.
pub(super) fn forbids_lease(state: &State<'_, '_>, id: InodeId) -> Result<bool, StorageError> {
    if state.is_in_batch || !rows::is_any_quota_full(state.view())? {
        return Ok(false);
    }
    let inode = read::named_inode(state.view(), id)?;
    rows::payer(id, &inode).map_or(Ok(false), |payer| rows::forbids_lease(state.view(), payer, inode.is_directory()))
}

/// Replaces the quota of a directory. A manager of the directory `manager` can change only the quotas below it.
pub(crate) fn set_quota(
    state: &mut State<'_, '_>,
    directory: InodeId,
    quota: Quota,
    manager: Option<InodeId>,
) -> Result<Outcome, StorageError> {
    let Some(inode) = read::inode(state.view(), directory)?.filter(Inode::is_directory) else {
        return Ok(Outcome::Fenced);
    };
    if state.usage_stage()? == Stage::Off || !ancestry::is_managed_by(state.view(), directory, manager)? {
        return Ok(Outcome::Fenced);
    }
    let before = rows::get(state.view(), directory)?;
    let after = UsageRow { quota, ..before.unwrap_or(UsageRow::new(inode.parent)) };
    state.replace_usage(directory, before, Some(after)).map(|()| Outcome::Done)
}

/// Starts counting when the cluster reaches the feature level that has quotas. A new cluster is counted at once.
pub(super) fn begin_count(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    state.set_usage_stage(Stage::Directories);
    if read::counter(state.view(), Counter::Inodes, 0)? == 1 {
        count_old_inodes(state, 1)?;
        count_old_inodes(state, 1)?;
    }
    Ok(())
}

/// Lets at most `limit` directories report to their parents, and examines at most `limit` old inodes.
pub(crate) fn count(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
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
    count_old_inodes(state, limit)
}

fn count_old_inodes(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    let stage = state.usage_stage()?;
    // The directory of a file is found in the index of directory entries.
    if matches!(stage, Stage::Off | Stage::Complete) || !ancestry::names_are_indexed(state.view())? {
        return Ok(());
    }
    let from = keys::inode(InodeId(read::counter(state.view(), Counter::UsageCursor, 0)?));
    let (mut inodes, mut next) = (Vec::new(), None);
    read::scan(
        state.view(),
        (from, keys::table_range(Table::Inode, VOLUME).1),
        Direction::Forward,
        &mut |key, value| {
            let id = InodeId(KeyFields::of(key).u64()?);
            if inodes.len() == limit {
                next = Some(id.0);
                return Ok(ControlFlow::Break(()));
            }
            inodes.push((id, records::decode_versioned::<Inode>(value)?));
            Ok(ControlFlow::Continue(()))
        },
    )?;
    for (id, (written, inode)) in inodes {
        match (stage, inode.is_directory()) {
            (Stage::Directories, true) if rows::get(state.view(), id)?.is_none() => {
                state.replace_usage(id, None, Some(UsageRow::new(inode.parent)))?;
            }
            (Stage::Inodes, true) => state.charges.add(id, Amount::ZERO),
            (Stage::Inodes, false) if inode.charged_to.is_none() => {
                // The last directory of an old file without names is unknown.
                let directory = ancestry::entries_of(state.view(), id, 1)?.pop().map_or(InodeId::ROOT, |(at, _)| at);
                let charged = Inode { charged_to: Some(directory), ..inode };
                state.charges.replace(None, Some(&charged));
                // Clients and snapshots see no difference, so this is no new version of the inode.
                state.put_as_of(keys::inode(id), written, &charged);
            }
            _ => {}
        }
    }
    state.set_counter(Counter::UsageCursor, next.unwrap_or(0));
    if next.is_none() {
        state.set_usage_stage(if stage == Stage::Directories { Stage::Inodes } else { Stage::Complete });
    }
    Ok(())
}
