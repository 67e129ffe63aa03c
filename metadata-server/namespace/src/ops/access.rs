//! Revokes certificates and sets their grants.

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::revocation::Revocation;

use super::key_records::{require_records, revoke_keys};
use super::stamps;
use crate::command::Outcome;
use crate::keys::{self, Counter};
use crate::migrate::rules::Rule;
use crate::records::{Granted, RevokedCertificates, Stamp};
use crate::state::State;
use crate::storage::StorageError;
use crate::{access, read};

/// Revokes certificates. If the same name was revoked before, the certificates that were already revoked stay revoked.
pub(crate) fn revoke(state: &mut State<'_, '_>, revocation: &Revocation) -> Result<(), StorageError> {
    if state.follows(Rule::KeyRecords)? {
        revoke_keys(state, revocation.role, &revocation.name)?;
        // A revoked metadata server still has the key of the joining CA, and could issue certificates with it. From now
        // on, a signature by that CA is therefore not enough to admit a new key.
        if revocation.role == Role::Metadata {
            require_records(state)?;
        }
    }
    revoke_by_date(state, revocation)
}

/// Revokes the certificates that have no key record and were issued up to the date of the revocation.
pub(crate) fn revoke_by_date(state: &mut State<'_, '_>, revocation: &Revocation) -> Result<(), StorageError> {
    let key = keys::revoked(revocation.role, &revocation.name);
    let before = read::plain::<RevokedCertificates>(state.view(), &key)?.map_or(i64::MIN, |before| before.valid_from_s);
    let valid_from_s = revocation.valid_from_s.max(before);
    state.put(key, &RevokedCertificates { valid_from_s, at: state.time });
    state.next(Counter::Revocations, 0).map(drop)
}

/// Sets what a certificate authorizes. `None` authorizes nothing.
pub(crate) fn grant(state: &mut State<'_, '_>, certificate: &str, grant: Option<Grant>) -> Result<(), StorageError> {
    let at = state.time;
    put_grant(state, certificate, grant, at)
}

/// Extends the grant of a certificate. The grant keeps its time, so that no session becomes older than it.
pub(crate) fn extend_grant(state: &mut State<'_, '_>, certificate: &str, new: Grant) -> Result<Outcome, StorageError> {
    if !access::is_extension(access::grant_of(state.view(), certificate)?, &new) {
        return Ok(Outcome::NotApplicable);
    }
    let at = read::plain::<Granted>(state.view(), &keys::granted(certificate))?.map(|granted| granted.at);
    put_grant(state, certificate, Some(new), at.unwrap_or_default()).map(|()| Outcome::Done)
}

fn put_grant(
    state: &mut State<'_, '_>,
    certificate: &str,
    grant: Option<Grant>,
    at: Timestamp,
) -> Result<(), StorageError> {
    let since = beginning(state, certificate, grant)?;
    state.put(keys::granted(certificate), &Granted { grant, at, is_manager: false, is_gateway: false, since });
    if state.follows(Rule::KeyRecords)? {
        state.next(Counter::Revocations, 0)?;
    }
    Ok(())
}

/// Returns from when on a new grant opens the trash. It continues the previous one if that had the same directory, and
/// all of its users.
fn beginning(state: &mut State<'_, '_>, certificate: &str, new: Option<Grant>) -> Result<Option<Stamp>, StorageError> {
    let (Some(new), true) = (new, state.follows(Rule::Stamps)?) else { return Ok(None) };
    let includes = |old: Grant| old.folder == new.folder && old.users.0 <= new.users.0 && new.users.1 <= old.users.1;
    match read::plain::<Granted>(state.view(), &keys::granted(certificate))? {
        Some(previous) if previous.grant.is_some_and(includes) => Ok(previous.since),
        _ => stamps::now(state).map(Some),
    }
}

/// Makes a certificate the manager of its granted directory, until its grant changes.
pub(crate) fn appoint_manager(state: &mut State<'_, '_>, certificate: &str) -> Result<Outcome, StorageError> {
    let key = keys::granted(certificate);
    let may_manage = |granted: &Granted| granted.grant.is_some_and(|grant| grant.has_root() && !grant.read_only);
    match read::plain::<Granted>(state.view(), &key)?.filter(may_manage) {
        Some(granted) if state.follows(Rule::Quotas)? => {
            state.put(key, &Granted { is_manager: true, ..granted });
            publish_appointment(state).map(|()| Outcome::Done)
        }
        _ => Ok(Outcome::NotApplicable),
    }
}

/// Makes a certificate a gateway, until its grant changes. Returns false if the certificate has no recorded grant that
/// authorizes any access.
pub(super) fn appoint_gateway(state: &mut State<'_, '_>, certificate: &str) -> Result<bool, StorageError> {
    let key = keys::granted(certificate);
    let granted = read::plain::<Granted>(state.view(), &key)?.filter(|granted| granted.grant.is_some());
    let Some(granted) = granted else { return Ok(false) };
    state.put(key, &Granted { is_gateway: true, ..granted });
    publish_appointment(state).map(|()| true)
}

/// Gives the access list a new version.
fn publish_appointment(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    if state.follows(Rule::ListedAppointments)? {
        state.next(Counter::Revocations, 0)?;
    }
    Ok(())
}
