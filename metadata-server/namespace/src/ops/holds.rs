//! Places and releases the holds on snapshots. A command reads at most the holds of one holder, which are limited.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::{InodeId, SessionId, SnapshotId};
use cairn_proto::protocol::holds::{HoldError, HoldId, HoldMode, Holder, NewHolds};
use cairn_proto::tunables::tunables;

use crate::command::Outcome;
use crate::keys::{self, KeyFields};
use crate::records::{Number, StoredHold};
use crate::snapshots::catalog;
use crate::state::State;
use crate::storage::{ReadView, StorageError};
use crate::{access, holds, read};

/// The holds of one holder, each with the directory of its snapshot.
type Holds = BTreeMap<HoldId, InodeId>;

/// Applies `Action::PlaceHolds`. The limits apply to the result, so a holder at a limit can still exchange its holds.
pub(crate) fn place(
    state: &mut State<'_, '_>,
    holder: &Holder,
    sender: Option<SessionId>,
    new: &NewHolds,
) -> Result<Outcome, StorageError> {
    let ends_with_session = new.mode == HoldMode::ReplaceInSession;
    let is_valid = match sender {
        Some(session) => holder_of(state.view(), session)?.as_ref() == Some(holder),
        None => !ends_with_session,
    };
    if !is_valid {
        return Ok(Outcome::NotApplicable);
    }
    let session = sender.filter(|_| ends_with_session);
    let before = Holds::from_iter(holds::of_holder(state.view(), holder)?);
    let mut after = before.clone();
    after.retain(|id, _| new.mode == HoldMode::Add || id.session != session || id.tag != new.tag);
    for &snapshot in &new.snapshots {
        let Some(record) = catalog::snapshot(state.view(), snapshot)? else {
            return Ok(Outcome::Holds(Err(HoldError::NoSnapshot(snapshot))));
        };
        after.insert(HoldId { snapshot, holder: holder.clone(), session, tag: new.tag.clone() }, record.directory);
    }
    if let Err(error) = check_limits(holder, &after) {
        return Ok(Outcome::Holds(Err(error)));
    }
    before.keys().filter(|id| !after.contains_key(id)).for_each(|id| remove(state, id));
    let record = StoredHold { since: state.time, description: new.description.clone() };
    for (id, directory) in after.iter().filter(|(id, _)| !before.contains_key(id)) {
        state.put(keys::hold(id), &record);
        state.put(keys::hold_by_holder(id), &Number(directory.0));
    }
    Ok(Outcome::Holds(Ok(())))
}

fn check_limits(holder: &Holder, holds: &Holds) -> Result<(), HoldError> {
    let limit = tunables().holds_per_holder;
    if holds.len() as u64 > limit {
        return Err(HoldError::TooMany { limit });
    }
    let mut held: BTreeMap<InodeId, BTreeSet<SnapshotId>> = BTreeMap::new();
    for (id, directory) in holds {
        held.entry(*directory).or_default().insert(id.snapshot);
    }
    // An administrator could fill the directory with manual snapshots anyway.
    let limit = tunables().held_snapshots_per_directory;
    match !holder.is_administrator && held.values().any(|snapshots| snapshots.len() as u64 > limit) {
        true => Err(HoldError::TooManyInDirectory { limit }),
        false => Ok(()),
    }
}

/// Applies `Action::ReleaseHolds`.
pub(crate) fn release(state: &mut State<'_, '_>, holds: &[HoldId]) -> Result<(), StorageError> {
    for id in holds {
        if read::raw(state.view(), &keys::hold(id))?.is_some() {
            remove(state, id);
        }
    }
    Ok(())
}

/// Releases the holds that end with a session. The record of the session must still exist.
pub(super) fn end_with_session(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    let Some(holder) = holder_of(state.view(), session)? else { return Ok(()) };
    for key in read::keys_of(state.view(), keys::holds_of_session(&holder, session))? {
        remove(state, &KeyFields::of(&key).hold_by_holder()?);
    }
    Ok(())
}

/// Returns the client that owns a session, unless the session has ended or expired.
fn holder_of(view: &dyn ReadView, session: SessionId) -> Result<Option<Holder>, StorageError> {
    if read::raw(view, &keys::session(session))?.is_none() {
        return Ok(None);
    }
    Ok(access::session_owner(view, session)?.map(|name| Holder { is_administrator: false, name }))
}

fn remove(state: &mut State<'_, '_>, id: &HoldId) {
    state.delete(keys::hold(id));
    state.delete(keys::hold_by_holder(id));
}
