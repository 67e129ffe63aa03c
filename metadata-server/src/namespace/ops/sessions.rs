//! Opens and ends sessions.

use bytes::Bytes;
use cairn_proto::ids::{InodeId, SessionEpoch, SessionId};

use super::{locks, opens};
use crate::namespace::command::Outcome;
use crate::namespace::feature_level::Feature;
use crate::namespace::keys::{self, Counter, KeyFields};
use crate::namespace::read;
use crate::namespace::records::{Opaque, Session};
use crate::namespace::state::State;
use crate::storage::StorageError;

/// The epoch of a new session. Session IDs are never reused, so every session can start at the same epoch. No command
/// currently increases a session's epoch.
const FIRST_EPOCH: SessionEpoch = SessionEpoch(1);

pub(crate) fn open_session(
    state: &mut State<'_, '_>,
    client: &str,
    slots: u16,
    certificate: Option<&String>,
) -> Result<Outcome, StorageError> {
    let session = SessionId(state.next(Counter::LastSession, 0)?);
    let record = Session { epoch: FIRST_EPOCH, slots, opened: state.time, client: client.to_owned() };
    state.put(keys::session(session), &record);
    if let Some(certificate) = certificate
        && state.features()?.has(Feature::AccessControl)
    {
        state.put(keys::session_owner(session), &Opaque(Bytes::copy_from_slice(certificate.as_bytes())));
    }
    Ok(Outcome::Session { session, epoch: FIRST_EPOCH })
}

/// Removes a session with its locks, open files and stored mutation results. Also deletes the unlinked files that no
/// other session keeps open. The cost grows with the amount of the session's state, not with the size of the namespace.
pub(crate) fn end_session(state: &mut State<'_, '_>, session: SessionId) -> Result<(), StorageError> {
    if read::plain::<Session>(state.view(), &keys::session(session))?.is_none() {
        return Ok(());
    }
    locks::drop_all(state, session)?;
    for key in read::keys_of(state.view(), keys::session_opens(session))? {
        let mut fields = KeyFields::of(&key);
        fields.u64()?;
        let inode = InodeId(fields.u64()?);
        fields.end()?;
        opens::close(state, session, inode)?;
    }
    for key in read::keys_of(state.view(), keys::slots(session))? {
        state.delete(key);
    }
    state.delete(keys::session_owner(session));
    state.delete(keys::reserved_inodes(session));
    state.delete(keys::session(session));
    Ok(())
}
