//! Decides whether a certificate is admitted. No other module makes this decision. Every Cairn process applies these
//! rules to both incoming and outgoing connections. The rules are pure functions that read no clock, and
//! `docs/security.md` explains them.

mod changes;

use std::collections::{HashMap, HashSet};

use crate::codec;
use crate::ids::{ClusterId, KeyId};
use crate::protocol::Role;
use crate::protocol::access::Grant;
use crate::protocol::access_list::{AccessEntry, AccessPage, AccessVersion, NamedKey, RecordPolicy};

/// A certificate that a peer has presented.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownCertificate {
    /// The cluster that the certificate belongs to.
    pub cluster: ClusterId,
    /// The key, role and name in the certificate.
    pub key: NamedKey,
    /// The start of the certificate's validity, in seconds since 1970.
    pub valid_from_s: i64,
    /// Whether the certificate was signed by the joining CA, whose key is on the metadata servers.
    pub is_delegated: bool,
}

/// Why a certificate with a valid signature is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// The certificate was revoked.
    #[error("it was revoked")]
    Revoked,
    /// The joining CA signed the certificate, but the access list has no record of the certificate. A newer list may
    /// contain the record.
    #[error(
        "the cluster has no record of it. Join the machine again with a new token, or have an administrator run \
         `cairnctl certificate admit` with the certificate's file"
    )]
    Unrecorded,
}

/// The cluster's records of keys, revocations, grants and chunk servers. The default list admits every certificate.
#[derive(Debug, Default)]
pub struct AccessList {
    version: AccessVersion,
    policy: RecordPolicy,
    entries: Vec<AccessEntry>,
    names: HashMap<Role, HashMap<String, Records>>,
    grants: HashMap<String, Option<Grant>>,
    chunk_servers: HashSet<String>,
}

/// The records of one role and name.
#[derive(Debug, Default)]
struct Records {
    revoked_until_s: Option<i64>,
    /// The recorded keys, each with a flag that says whether the key is revoked.
    keys: HashMap<KeyId, bool>,
}

impl AccessList {
    /// Builds a list. `changes` is [`AccessVersion::changes`].
    pub fn new(changes: u64, policy: RecordPolicy, entries: Vec<AccessEntry>) -> Self {
        let mut list = Self { policy, ..Self::default() };
        let mut hasher = blake3::Hasher::new();
        hasher.update(&[policy as u8]);
        for entry in &entries {
            // Encoding an entry cannot fail: it has no unsupported type.
            hasher.update(&codec::encode(entry).unwrap_or_default());
            list.index(entry);
        }
        let mut digest = [0; 8];
        digest.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
        Self { version: AccessVersion { lineage: 0, changes, digest: u64::from_be_bytes(digest) }, entries, ..list }
    }

    /// Sets [`AccessVersion::lineage`].
    #[must_use]
    pub fn with_lineage(mut self, lineage: u64) -> Self {
        self.version.lineage = lineage;
        self
    }

    fn index(&mut self, entry: &AccessEntry) {
        match entry {
            AccessEntry::Revocation(revocation) => {
                let records =
                    self.names.entry(revocation.role).or_default().entry(revocation.name.clone()).or_default();
                records.revoked_until_s = records.revoked_until_s.max(Some(revocation.valid_from_s));
            }
            AccessEntry::Key(record) => {
                let NamedKey { role, name, key } = &record.key;
                let records = self.names.entry(*role).or_default().entry(name.clone()).or_default();
                *records.keys.entry(*key).or_default() |= record.is_revoked;
            }
            AccessEntry::Grant(name, grant) => {
                self.grants.insert(name.clone(), *grant);
            }
            AccessEntry::ChunkServer(name) => {
                self.chunk_servers.insert(name.clone());
            }
            AccessEntry::Permit(_) | AccessEntry::Catalog(_) => {}
        }
    }

    /// Decides whether a peer with this certificate is admitted.
    pub fn admit(&self, shown: &ShownCertificate) -> Result<(), NotAdmitted> {
        let records = self.records(shown.key.role, &shown.key.name);
        // Check the record of this key before any revocation by date. The decision about a recorded key then never
        // depends on the certificate's dates, which may come from a wrong clock.
        match records.and_then(|records| records.keys.get(&shown.key.key)) {
            Some(true) => return Err(NotAdmitted::Revoked),
            Some(false) => return Ok(()),
            None => {}
        }
        if records.and_then(|records| records.revoked_until_s).is_some_and(|until_s| shown.valid_from_s <= until_s) {
            return Err(NotAdmitted::Revoked);
        }
        // A certificate that the joining CA did not sign was issued offline with the root CA. Only an administrator has
        // the root CA's key, so such a certificate is admitted without a record.
        if !shown.is_delegated {
            return Ok(());
        }
        let is_plausible = match self.policy {
            RecordPolicy::RevocationsOnly => true,
            // The key has no record. Admit the key only if the peer could have joined normally with a token. That
            // requires two things. First, the peer's name must have no records, because a new member never gets a
            // revoked name. Second, if the peer is a client, it must have a grant, because every version of Cairn gives
            // a grant to each client that joins.
            RecordPolicy::NotRecorded | RecordPolicy::FirstUse => {
                records.is_none() && (shown.key.role != Role::Mount || self.grants.contains_key(&shown.key.name))
            }
            RecordPolicy::Required => false,
        };
        if is_plausible { Ok(()) } else { Err(NotAdmitted::Unrecorded) }
    }

    /// Returns whether the list has a record of this key, revoked or not.
    pub fn has_record(&self, key: &NamedKey) -> bool {
        self.records(key.role, &key.name).is_some_and(|records| records.keys.contains_key(&key.key))
    }

    /// Returns whether the list has a key or a revocation for this name.
    pub fn has_name(&self, role: Role, name: &str) -> bool {
        self.records(role, name).is_some()
    }

    /// Returns the grant (access rule) of the clients with this name, or `None` if these clients have no access.
    pub fn grant_of(&self, name: &str) -> Option<Grant> {
        self.grants.get(name).copied().unwrap_or(Some(Grant::ALL))
    }

    /// Returns whether a chunk server with this name belongs to the cluster, as far as the list can tell.
    pub fn is_chunk_server(&self, name: &str) -> bool {
        self.policy == RecordPolicy::RevocationsOnly || self.chunk_servers.contains(name)
    }

    /// Returns the part of the list that a client needs, which is the records of servers. The result reveals nothing
    /// about other clients.
    pub fn of_servers(&self) -> Self {
        let is_server = |role| matches!(role, Role::Metadata | Role::Chunk);
        let entries = self.entries.iter().filter(|entry| match entry {
            AccessEntry::Revocation(revocation) => is_server(revocation.role),
            AccessEntry::Key(record) => is_server(record.key.role),
            AccessEntry::Grant(..) | AccessEntry::ChunkServer(_) | AccessEntry::Permit(_) | AccessEntry::Catalog(_) => {
                false
            }
        });
        Self::new(self.version.changes, self.policy, entries.cloned().collect()).with_lineage(self.version.lineage)
    }

    /// Returns at most `limit` entries, starting at the index `from`.
    pub fn page(&self, from: usize, limit: usize, is_current: bool) -> AccessPage {
        let rest = self.entries.get(from..).unwrap_or_default();
        let entries = rest.iter().take(limit).cloned().collect();
        AccessPage { version: self.version, is_current, policy: self.policy, entries, more: rest.len() > limit }
    }

    /// Returns the version, which identifies the content of the list.
    pub fn version(&self) -> AccessVersion {
        self.version
    }

    /// Returns the policy for keys without a record.
    pub fn policy(&self) -> RecordPolicy {
        self.policy
    }

    /// Returns all entries.
    pub fn entries(&self) -> &[AccessEntry] {
        &self.entries
    }

    fn records(&self, role: Role, name: &str) -> Option<&Records> {
        self.names.get(&role)?.get(name)
    }
}

#[cfg(test)]
mod tests {
    use super::NotAdmitted::{Revoked, Unrecorded};
    use super::RecordPolicy::{FirstUse, NotRecorded, Required, RevocationsOnly};
    use super::*;
    use crate::clock::Timestamp;
    use crate::protocol::access_list::KeyRecord;
    use crate::protocol::revocation::Revocation;

    const POLICIES: [RecordPolicy; 4] = [RevocationsOnly, NotRecorded, FirstUse, Required];

    fn named(role: Role, key: u128) -> NamedKey {
        NamedKey { role, name: "a".into(), key: KeyId(key) }
    }

    fn shown(role: Role, key: u128, valid_from_s: i64, is_delegated: bool) -> ShownCertificate {
        ShownCertificate { cluster: ClusterId(1), key: named(role, key), valid_from_s, is_delegated }
    }

    fn record(role: Role, key: u128, is_revoked: bool) -> AccessEntry {
        AccessEntry::Key(KeyRecord { key: named(role, key), is_revoked, since: Timestamp::default() })
    }

    fn revocation(role: Role, valid_from_s: i64) -> AccessEntry {
        AccessEntry::Revocation(Revocation { role, name: "a".into(), valid_from_s })
    }

    #[test]
    fn the_record_of_a_key_decides_whatever_the_dates_say() {
        let entries = vec![revocation(Role::Admin, 100), record(Role::Admin, 1, true), record(Role::Admin, 2, false)];
        for policy in POLICIES {
            let list = AccessList::new(1, policy, entries.clone());
            for (from_s, is_delegated) in [(i64::MIN, true), (i64::MIN, false), (i64::MAX, true), (i64::MAX, false)] {
                assert_eq!(list.admit(&shown(Role::Admin, 1, from_s, is_delegated)), Err(Revoked));
                assert_eq!(list.admit(&shown(Role::Admin, 2, from_s, is_delegated)), Ok(()));
            }
        }
    }

    #[test]
    fn an_unknown_key_of_a_revoked_name_is_admitted_only_if_it_was_issued_by_hand_later() {
        for policy in [NotRecorded, FirstUse, Required] {
            let list = AccessList::new(1, policy, vec![revocation(Role::Admin, 100)]);
            assert_eq!(list.admit(&shown(Role::Admin, 1, 100, false)), Err(Revoked));
            assert_eq!(list.admit(&shown(Role::Admin, 1, 101, false)), Ok(()));
            assert_eq!(list.admit(&shown(Role::Admin, 1, 101, true)), Err(Unrecorded));
            assert_eq!(list.admit(&shown(Role::Mount, 1, 100, false)), Ok(()), "another role");
        }
    }

    #[test]
    fn the_joining_authority_alone_makes_no_identity() {
        let entries = vec![record(Role::Admin, 1, false), AccessEntry::Grant("a".into(), Some(Grant::ALL))];
        let list = AccessList::new(1, Required, entries);
        for role in [Role::Metadata, Role::Chunk, Role::Mount, Role::Admin] {
            assert_eq!(list.admit(&shown(role, 2, 0, true)), Err(Unrecorded), "{role:?}");
        }
        assert_eq!(list.admit(&shown(Role::Chunk, 1, 0, true)), Err(Unrecorded), "a recorded key in another role");
    }

    #[test]
    fn machines_that_joined_before_keys_were_recorded_are_admitted_once_for_each_name() {
        for policy in [NotRecorded, FirstUse] {
            let admit = |entries, role| AccessList::new(1, policy, entries).admit(&shown(role, 2, 0, true));
            assert_eq!(admit(vec![], Role::Admin), Ok(()));
            assert_eq!(admit(vec![record(Role::Admin, 1, false)], Role::Admin), Err(Unrecorded));
            assert_eq!(admit(vec![AccessEntry::Grant("a".into(), Some(Grant::ALL))], Role::Mount), Ok(()));
            assert_eq!(admit(vec![], Role::Mount), Err(Unrecorded), "it joined after the backup that was restored");
        }
    }

    #[test]
    fn mounts_learn_about_servers_only() {
        let of_servers = vec![record(Role::Chunk, 1, true), revocation(Role::Metadata, 1)];
        let (grant, permit) = (AccessEntry::Grant("a".into(), None), AccessEntry::Permit(1));
        let of_users = [record(Role::Mount, 1, false), revocation(Role::Admin, 1), grant, permit];
        let whole = AccessList::new(7, Required, [&of_servers[..], &of_users].concat());
        assert_eq!(whole.of_servers().entries(), of_servers);
        assert_eq!(whole.of_servers().version().digest, AccessList::new(6, Required, of_servers).version().digest);
        assert_ne!(whole.of_servers().version().digest, whole.version().digest);
    }
}
