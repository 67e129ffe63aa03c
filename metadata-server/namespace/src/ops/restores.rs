//! Exempts a session from quotas while it restores a directory, and keeps the settings of removed directories for as
//! long as a rollback can bring these directories back. See `docs/design/restores.md`.

use std::ops::ControlFlow;

use cairn_proto::ids::{CommitSequence, InodeId, SessionId};
use cairn_proto::protocol::quotas::Usage;

use super::{folder_replicas, snapshots, usage};
use crate::command::{Outcome, RestoreChange};
use crate::migrate::rules::Rule;
use crate::records::{DirectorySettings, Restore};
use crate::restores::settings_of;
use crate::state::State;
use crate::storage::{ReadView, StorageError};
use crate::usage::rows;
use crate::{ancestry, keys, read};

/// Applies `Action::ChangeRestore`.
pub(crate) fn change(state: &mut State<'_, '_>, change: &RestoreChange) -> Result<Outcome, StorageError> {
    match *change {
        RestoreChange::Begin { session, directory, granted, growth } => {
            let view = state.view();
            if read::raw(view, &keys::session(session))?.is_none() || !is_directory_within(view, directory, granted)? {
                return Ok(Outcome::NotApplicable);
            }
            let allowance = excess(view, granted, growth)?;
            state.put(keys::restore(session), &Restore { directory, granted, allowance });
        }
        RestoreChange::End { session } => end(state, session)?,
        RestoreChange::AddSettings { directory, granted, settings } => {
            if directory == granted || !is_directory_within(state.view(), directory, granted)? {
                return Ok(Outcome::NotApplicable);
            }
            add_settings(state, directory, settings)?;
        }
    }
    Ok(Outcome::Done)
}

/// Ends the exemption of a session, if it has one.
pub(super) fn end(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    if read::raw(state.view(), &keys::restore(session))?.is_some() {
        state.delete(keys::restore(session));
    }
    Ok(())
}

fn is_directory_within(view: &dyn ReadView, directory: InodeId, top: InodeId) -> Result<bool, StorageError> {
    Ok(read::inode(view, directory)?.is_some_and(|inode| inode.is_directory())
        && ancestry::lies_within(view, directory, top)?)
}

/// Returns the largest amounts by which the quotas on and above a directory would be exceeded after some growth.
fn excess(view: &dyn ReadView, directory: InodeId, growth: Usage) -> Result<Usage, StorageError> {
    let mut most = Usage::default();
    let over =
        |limit: Option<u64>, used: u64, more| limit.map_or(0, |limit| used.saturating_add(more).saturating_sub(limit));
    rows::quotas_above(view, directory, |_, row| {
        let used = row.total.usage();
        most.bytes = most.bytes.max(over(row.quota.bytes, used.bytes, growth.bytes));
        most.inodes = most.inodes.max(over(row.quota.inodes, used.inodes, growth.inodes));
        ControlFlow::Continue(())
    })?;
    Ok(most)
}

/// Returns whether the mutation that has just been performed is a step of the session's restore, and stays within the
/// allowance.
pub(super) fn exempts(state: &State<'_, '_>, session: SessionId) -> Result<bool, StorageError> {
    let view = state.view();
    let Some(restore) = read::plain::<Restore>(view, &keys::restore(session))? else { return Ok(false) };
    for inode in &state.affected.changed {
        if !ancestry::lies_within(view, *inode, restore.directory)? {
            return Ok(false);
        }
    }
    let (mut bytes, mut inodes) = (0, 0);
    for (directory, change) in state.charges.changes() {
        // A new directory has not reported its own inode yet.
        let is_new =
            directory != InodeId::ROOT && rows::get(view, directory)?.is_some_and(|row| row.reported.inodes == 0);
        (bytes, inodes) = (bytes + change.bytes, inodes + change.inodes + i128::from(is_new));
    }
    let [bytes, inodes] = [bytes, inodes].map(|change: i128| u64::try_from(change.max(0)).unwrap_or(u64::MAX));
    let (over, allowed) = (excess(view, restore.granted, Usage { bytes, inodes })?, restore.allowance);
    Ok((bytes == 0 || over.bytes <= allowed.bytes) && (inodes == 0 || over.inodes <= allowed.inodes))
}

/// Puts the settings of a directory that is about to be removed into the histories that contain the directory. They are
/// stored as a version that has always existed, so every snapshot of the directory shows them and retains them.
pub(super) fn remember(state: &mut State<'_, '_>, directory: InodeId) -> Result<(), StorageError> {
    if !state.follows(Rule::Restores)? || state.coverage(directory)?.is_empty() {
        return Ok(());
    }
    let settings = settings_of(state.view(), directory)?;
    if settings == DirectorySettings::default() {
        return Ok(());
    }
    state.put_as_of(keys::removed_directory(directory), CommitSequence(0), &settings);
    state.delete_versioned(keys::removed_directory(directory))
}

/// Applies the settings of which a directory has none of its own.
fn add_settings(state: &mut State<'_, '_>, directory: InodeId, new: DirectorySettings) -> Result<(), StorageError> {
    let own = settings_of(state.view(), directory)?;
    if !own.quota.is_set() && new.quota.is_set() {
        usage::set_quota(state, directory, new.quota, None)?;
    }
    if own.schedule.is_none() && new.schedule.is_some() {
        snapshots::set_schedule(state, directory, new.schedule)?;
    }
    if own.class.is_none() && new.class.is_some() {
        folder_replicas::set_class(state, directory, new.class)?;
    }
    Ok(())
}
