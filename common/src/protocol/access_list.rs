//! The access list on the wire: the cluster's records of keys, revocations and grants, which metadata servers distribute to
//! all other programs. Since `cairn/3`. [`crate::identity::AccessList`] has the rules that apply them.

use serde::{Deserialize, Serialize};

use super::Role;
use super::access::Grant;
use crate::clock::Timestamp;
use crate::identity::Revocation;
use crate::ids::KeyId;

/// A key, with the role and the name that its certificate gives it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NamedKey {
    /// The role.
    pub role: Role,
    /// The name.
    pub name: String,
    /// The hash of the public key.
    pub key: KeyId,
}

/// What the cluster has recorded about a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRecord {
    /// The key.
    pub key: NamedKey,
    /// A revoked key is never admitted again.
    pub is_revoked: bool,
    /// When the key was recorded.
    pub since: Timestamp,
}

/// Whether a certificate of the joining authority needs a [`KeyRecord`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordPolicy {
    /// The list has only revocations, because the cluster or its leader is too old to provide more.
    #[default]
    RevocationsOnly,
    /// The cluster is below feature level 6 and cannot record keys.
    NotRecorded,
    /// Machines may have joined before feature level 6. The first key that appears under a name is recorded.
    FirstUse,
    /// A key without a record is refused.
    Required,
}

/// One item of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessEntry {
    /// A name was revoked.
    Revocation(Revocation),
    /// A key is admitted or revoked.
    Key(KeyRecord),
    /// The mounts with this name have a grant. None means that they may access nothing.
    Grant(String, Option<Grant>),
    /// A chunk server with this name is registered and has not been removed.
    ChunkServer(String),
}

impl AccessEntry {
    /// Returns the role and the name that the entry is about.
    pub fn holder(&self) -> (Role, &str) {
        match self {
            Self::Revocation(revocation) => (revocation.role, &revocation.name),
            Self::Key(record) => (record.key.role, &record.key.name),
            Self::Grant(name, _) => (Role::Mount, name),
            Self::ChunkServer(name) => (Role::Chunk, name),
        }
    }
}

/// Identifies the content of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessVersion {
    /// Grows with each restore or recovery of the metadata servers. A group of an earlier lineage was superseded.
    pub lineage: u64,
    /// From feature level 6 on, this grows with each change of a key, a revocation or a grant.
    pub changes: u64,
    /// A hash of the policy and the entries.
    pub digest: u64,
}

/// A part of the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessPage {
    /// The version of the whole list. A reader starts again when it differs between two pages.
    pub version: AccessVersion,
    /// The server has confirmed that it is the leader, so the list is current.
    pub is_current: bool,
    /// The policy for keys without a record.
    pub policy: RecordPolicy,
    /// The entries of this page.
    pub entries: Vec<AccessEntry>,
    /// Further pages follow.
    pub more: bool,
}

/// A part of the list for an administrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identities {
    /// The entries.
    pub page: AccessPage,
    /// With the first page: names that are in use, and that the list may lack.
    pub other_names: Vec<(Role, String)>,
}

/// What the status report says about the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessStatus {
    /// The policy for keys without a record.
    pub policy: RecordPolicy,
    /// Servers of the cluster that were revoked and have no new certificate.
    pub revoked_servers: Vec<(Role, String)>,
}
