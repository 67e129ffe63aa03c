//! Checks that claims are recorded both by session and by inode, and that they belong to sessions that can still use
//! them.

use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SessionId};

use super::Findings;
use crate::claims;
use crate::keys::{self, ClaimKind, KeyFields};
use crate::read::{self, Direction};
use crate::records::{self, Claim, Claimants, ExpiredSession, FormerNames, Lapse, Marker, Record, Session};
use crate::storage::{ReadView, StorageError};

/// Returns a session that exists, or that has expired and can be resumed.
pub(super) fn resumable(view: &dyn ReadView, session: SessionId) -> Result<Option<Session>, StorageError> {
    let expired = read::plain::<ExpiredSession>(view, &keys::expired_session(session))?;
    Ok(read::plain(view, &keys::session(session))?.or(expired.map(|expired| expired.session)))
}

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each(view, ClaimKind::Lapse, |mut key, _: Lapse| {
        let session = SessionId(key.u64()?);
        findings.expect(resumable(view, session)?.is_some(), || format!("session {session} has ended but has a lapse"));
        key.end()
    })?;
    each(view, ClaimKind::Claim, |mut key, _: Claim| {
        let (session, id) = (SessionId(key.u64()?), InodeId(key.u64()?));
        let subject = || format!("the claim of session {session} on inode {id}");
        findings.expect(claims::has_any(view, session)?, || format!("{} belongs to no lapse", subject()));
        let Claimants(sessions) = read::plain(view, &keys::claimants(id))?.unwrap_or_default();
        findings.expect(sessions.contains(&session), || format!("{} is not recorded for the inode", subject()));
        let is_leased = read::exclusive_holder(view, id)? == Some(session);
        findings.expect(!is_leased, || format!("{} exists beside its exclusive lease", subject()));
        key.end()
    })?;
    each(view, ClaimKind::Claimants, |mut key, Claimants(sessions)| {
        let id = InodeId(key.u64()?);
        findings.expect(!sessions.is_empty(), || format!("inode {id} has an empty list of claimants"));
        for session in sessions {
            let exists = claims::is_held(view, session, id)?;
            findings.expect(exists, || format!("inode {id} lists session {session}, which has no claim on it"));
        }
        key.end()
    })?;
    each(view, ClaimKind::OwnCommand, |mut key, _: Marker| {
        let (session, sequence) = (SessionId(key.u64()?), key.u64()?);
        let has_lapse = claims::has_any(view, session)?;
        findings.expect(has_lapse, || format!("command {sequence} is recorded for session {session} without a lapse"));
        key.end()
    })?;
    each(view, ClaimKind::FormerNames, |mut key, former: FormerNames| {
        let (session, id) = (SessionId(key.u64()?), InodeId(key.u64()?));
        let subject = || format!("the former names of inode {id} for session {session}");
        findings.expect(resumable(view, session)?.is_some(), || format!("{} outlast the session", subject()));
        for (_, name) in &former.names {
            let is_indexed = view.get(&keys::former_owner(name.as_bytes(), session, id))?.is_some();
            findings.expect(is_indexed != former.was_used, || format!("{} do not match their index", subject()));
        }
        key.end()
    })?;
    each(view, ClaimKind::FormerOwner, |mut key, _: Marker| {
        let (_, session, id) = (key.u64()?, SessionId(key.u64()?), InodeId(key.u64()?));
        let exists = view.get(&keys::former_names(session, id))?.is_some();
        findings.expect(exists, || format!("inode {id} has an indexed former name, but session {session} has no list"));
        key.end()
    })?;
    each(view, ClaimKind::Expired, |mut key, _: ExpiredSession| {
        let session = SessionId(key.u64()?);
        let exists = view.get(&keys::session(session))?.is_some();
        findings.expect(!exists, || format!("session {session} has expired but still exists"));
        key.end()
    })
}

/// Visits all records of one kind, each with the fields of its key that follow the kind.
fn each<R: Record>(
    view: &dyn ReadView,
    kind: ClaimKind,
    mut visit: impl FnMut(KeyFields<'_>, R) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    read::scan(view, keys::claim_records(kind), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        fields.u8()?;
        visit(fields, records::decode(value)?).map(ControlFlow::Continue)
    })
}
