//! Opens, ends and resumes sessions.

use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{SessionEpoch, SessionId};

use super::{claims, locks, opens, restores};
use crate::claims::inodes;
use crate::command::Outcome;
use crate::keys::{self, ClaimKind, Counter, KeyFields};
use crate::migrate::rules::Rule;
use crate::read::{self, Direction};
use crate::records::{self, ExpiredSession, Marker, Opaque, Session};
use crate::state::State;
use crate::storage::{ReadView, StorageError};

/// The epoch of a new session. Session IDs are never reused, so every session can start at the same epoch.
const FIRST_EPOCH: SessionEpoch = SessionEpoch(1);
/// The time for which an expired session can be resumed at least, in seconds.
const RESUMABLE_SECONDS: i64 = 7 * 24 * 3600;
/// The number of earlier expired sessions that an expiry examines, and removes if they are old enough.
const EXAMINED_PER_EXPIRY: usize = 8;

pub(crate) fn open_session(
    state: &mut State<'_, '_>,
    client: &str,
    slots: u16,
    certificate: Option<&String>,
) -> Result<Outcome, StorageError> {
    let session = SessionId(state.next(Counter::LastSession, 0)?);
    let record =
        Session { epoch: FIRST_EPOCH, slots, opened: state.time, client: client.to_owned(), must_resume: false };
    state.put(keys::session(session), &record);
    if let Some(certificate) = certificate
        && state.follows(Rule::AccessControl)?
    {
        state.put(keys::session_owner(session), &Opaque(Bytes::copy_from_slice(certificate.as_bytes())));
    }
    Ok(Outcome::Session { session, epoch: FIRST_EPOCH })
}

/// Removes a session with its locks, open files, claims and stored mutation results. Also deletes the unlinked files
/// that no other session keeps open. The cost grows with the amount of the session's state, not with the size of the
/// namespace.
pub(crate) fn end_session(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    if state.view().get(&keys::expired_session(session))?.is_some() {
        state.delete(keys::expired_session(session));
    } else if read::plain::<Session>(state.view(), &keys::session(session))?.is_some() {
        release_all(state, session)?;
    } else {
        return Ok(());
    }
    claims::remove_all(state, session)?;
    super::former_names::remove_all(state, session)?;
    restores::end(state, session)?;
    for key in read::keys_of(state.view(), keys::slots(session))? {
        state.delete(key);
    }
    state.delete(keys::session_owner(session));
    state.delete(keys::reserved_inodes(session));
    Ok(())
}

/// Removes the record of a session and everything that other sessions could wait for.
fn release_all(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    super::holds::end_with_session(state, session)?;
    locks::drop_all(state, session)?;
    for inode in inodes(state.view(), keys::session_opens(session), None, usize::MAX)? {
        opens::close(state, session, inode)?;
    }
    state.delete(keys::session(session));
    state.delete(keys::idle_session(session));
    Ok(())
}

/// Ends a session, but keeps its owner, its request slots and its reserved inode numbers, and gives it claims in place
/// of its exclusive leases and locks.
pub(crate) fn expire_session(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    let Some(record) = read::plain::<Session>(state.view(), &keys::session(session))? else { return Ok(()) };
    for (old, expired) in expired_sessions(state.view(), EXAMINED_PER_EXPIRY)? {
        if state.time.seconds.saturating_sub(expired.seconds) > RESUMABLE_SECONDS {
            end_session(state, old)?;
        }
    }
    replace_with_claims(state, session)?;
    release_all(state, session)?;
    let record = Session { must_resume: false, ..record };
    state.put(keys::expired_session(session), &ExpiredSession { expired: state.time, session: record });
    Ok(())
}

/// Takes from a session only what other sessions wait for. Its client learns of that as it does of an expiry.
pub(crate) fn expire_locks(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    let Some(record) = read::served_session(state.view(), session)? else { return Ok(()) };
    replace_with_claims(state, session)?;
    state.delete(keys::idle_session(session));
    state.put(keys::session(session), &Session { must_resume: true, ..record });
    Ok(())
}

/// Gives a session claims in place of its exclusive leases and its locks.
fn replace_with_claims(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    let used = inodes(state.view(), keys::session_opens(session), None, usize::MAX)?;
    opens::revoke(state, session, &used)?;
    for inode in inodes(state.view(), keys::session_locks(session), None, usize::MAX)? {
        claims::add_locks(state, session, inode)?;
    }
    locks::drop_all(state, session)
}

/// Returns up to `limit` expired sessions in the order of their IDs, each with the time of its expiry.
pub(crate) fn expired_sessions(view: &dyn ReadView, limit: usize) -> Result<Vec<(SessionId, Timestamp)>, StorageError> {
    let mut found = Vec::new();
    read::scan(view, keys::claim_records(ClaimKind::Expired), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        fields.u8()?;
        found.push((SessionId(fields.u64()?), records::decode::<ExpiredSession>(value)?.expired));
        Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}

/// Continues a session in the epoch after `epoch`. Mutations of earlier epochs are rejected from now on.
pub(crate) fn resume_session(
    state: &mut State<'_, '_>,
    session: SessionId,
    epoch: SessionEpoch,
) -> Result<Outcome, StorageError> {
    let expired = read::plain::<ExpiredSession>(state.view(), &keys::expired_session(session))?;
    let record = read::plain::<Session>(state.view(), &keys::session(session))?.or(expired.map(|old| old.session));
    let (Some(record), Some(next)) = (record, epoch.0.checked_add(1).map(SessionEpoch)) else {
        return Ok(Outcome::NotApplicable);
    };
    if ![epoch, next].contains(&record.epoch) {
        return Ok(Outcome::NotApplicable);
    }
    state.delete(keys::expired_session(session));
    state.delete(keys::idle_session(session));
    state.put(keys::session(session), &Session { epoch: next, must_resume: false, ..record });
    Ok(Outcome::Session { session, epoch: next })
}

/// Records whether a session is idle.
pub(crate) fn set_idle(
    state: &mut State<'_, '_>,
    session: SessionId,
    epoch: SessionEpoch,
    is_idle: bool,
) -> Result<Outcome, StorageError> {
    if read::served_session(state.view(), session)?.is_none_or(|record| record.epoch != epoch) {
        return Ok(Outcome::NotApplicable);
    }
    match is_idle {
        true => state.put(keys::idle_session(session), &Marker),
        false => state.delete(keys::idle_session(session)),
    }
    Ok(Outcome::Done)
}
