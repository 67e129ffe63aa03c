//! Records the keys that belong to the cluster, and revokes them.

use cairn_proto::ids::TokenId;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::{KeyRecord, NamedKey};

use crate::command::Outcome;
use crate::keys::{self, Counter};
use crate::records::RecordedKey;
use crate::state::State;
use crate::storage::StorageError;
use crate::{access, access_list, read};

/// Applies `Action::RecordKeys`.
pub(crate) fn record_keys(
    state: &mut State<'_, '_>,
    base: u64,
    new: &[NamedKey],
    token: Option<TokenId>,
) -> Result<Outcome, StorageError> {
    if access::revocation_count(state.view())? != base {
        return Ok(Outcome::BadSequence);
    }
    if let Some(token) = token {
        let mounts: Vec<String> =
            new.iter().filter(|key| key.role == Role::Mount).map(|key| key.name.clone()).collect();
        if super::use_token(state, token, &mounts)? == Outcome::NotApplicable {
            return Ok(Outcome::NotApplicable);
        }
        for key in new {
            revoke_keys(state, key.role, &key.name)?;
        }
    }
    for key in new {
        let since = state.time;
        put_key(state, &KeyRecord { key: key.clone(), is_revoked: false, since })?;
    }
    state.next(Counter::Revocations, 0).map(|_| Outcome::Done)
}

/// Stores a record. A key that was revoked stays revoked.
pub(crate) fn put_key(state: &mut State<'_, '_>, record: &KeyRecord) -> Result<(), StorageError> {
    let key = keys::recorded_key(&record.key);
    let new = RecordedKey { is_revoked: record.is_revoked, since: record.since };
    let old = read::plain::<RecordedKey>(state.view(), &key)?.unwrap_or(new);
    state.put(key, &RecordedKey { is_revoked: old.is_revoked || new.is_revoked, since: old.since });
    Ok(())
}

/// Revokes all recorded keys of a role and a name.
pub(super) fn revoke_keys(state: &mut State<'_, '_>, role: Role, name: &str) -> Result<(), StorageError> {
    let records = access_list::key_records(state.view(), keys::recorded_keys_of(role, name))?;
    records.into_iter().try_for_each(|record| put_key(state, &KeyRecord { is_revoked: true, ..record }))
}

/// Requires a key record for every certificate from the joining CA from now on.
pub(crate) fn require_records(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    state.delete(keys::counter(Counter::AdmitsFirstUse));
    state.next(Counter::Revocations, 0).map(drop)
}
