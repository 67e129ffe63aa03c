//! The wire format of the access list. The list contains the cluster's records of keys, revocations and grants, and the
//! metadata servers distribute it to all other programs.
//! `cairn_net::identity::AccessList` contains the rules that apply these records.

use serde::{Deserialize, Serialize};

use super::Role;
use super::access::Grant;
use crate::clock::Timestamp;
use crate::ids::KeyId;
use crate::protocol::revocation::Revocation;

/// A key, together with the role and the name in the key's certificate.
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
    /// Whether the key is revoked. A revoked key is never admitted again.
    pub is_revoked: bool,
    /// When the key was recorded.
    pub since: Timestamp,
}

/// Whether a certificate signed by the joining CA needs a [`KeyRecord`]. Servers store the policy with their copy of
/// the list, whose digest depends on the position of the variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordPolicy {
    /// The list contains only revocations. The empty list, with which a process starts, has this policy.
    #[default]
    RevocationsOnly,
    /// The list was stored before feature level 6, when keys were not recorded.
    NotRecorded,
    /// The first key that appears under a name is admitted and recorded. This policy exists for machines that joined
    /// before feature level 6, when keys were not recorded.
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
    /// The grant of the clients with this name. `None` means that these clients may not access anything.
    Grant(String, Option<Grant>),
    /// A chunk server with this name is registered and has not been removed.
    ChunkServer(String),
    /// The hash of a right that is in force: an S3 access key, a setting of a bucket, or the appointment of a manager
    /// or a gateway. A restore withdraws the rights whose hashes a later list lacks.
    Permit(u128),
    /// The number of changes to the S3 access keys and buckets. A list without this entry says nothing about them.
    Catalog(u64),
}

impl AccessEntry {
    /// Returns the role and the name that the entry is about, if it is about a certificate.
    pub fn holder(&self) -> Option<(Role, &str)> {
        match self {
            Self::Revocation(revocation) => Some((revocation.role, &revocation.name)),
            Self::Key(record) => Some((record.key.role, &record.key.name)),
            Self::Grant(name, _) => Some((Role::Mount, name)),
            Self::ChunkServer(name) => Some((Role::Chunk, name)),
            Self::Permit(_) | Self::Catalog(_) => None,
        }
    }
}

/// Identifies the content of a list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessVersion {
    /// A counter that increases with each restore or recovery of the metadata servers. A Raft group with a lower
    /// lineage has been superseded.
    pub lineage: u64,
    /// A counter that increases with each change to a key, a revocation or a grant.
    pub changes: u64,
    /// A hash of the policy and the entries.
    pub digest: u64,
}

/// A page of the access list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessPage {
    /// The version of the whole list. If the version differs between two pages, the reader starts again from the first
    /// page.
    pub version: AccessVersion,
    /// Whether the responding server has confirmed that it is the leader, which means that the list is current.
    pub is_current: bool,
    /// The policy for keys without a record.
    pub policy: RecordPolicy,
    /// The entries of this page.
    pub entries: Vec<AccessEntry>,
    /// Further pages follow.
    pub more: bool,
}

/// One change of the list's entries. Both lists of indexes are in ascending order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessEdit {
    /// The indexes that the removed entries had.
    pub removed: Vec<u32>,
    /// The new entries, each with its index in the result.
    pub added: Vec<(u32, AccessEntry)>,
}

/// What turns an older list into the leader's current list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessChanges {
    /// The version of the current list.
    pub version: AccessVersion,
    /// The policy of the current list.
    pub policy: RecordPolicy,
    /// The edits, oldest first. They are empty if the leader does not remember the older list. The caller notices from
    /// the version that the result is not the current list, and fetches the pages.
    pub edits: Vec<AccessEdit>,
}

/// A page of the access list for an administrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identities {
    /// The entries.
    pub page: AccessPage,
    /// Names that are in use but may be missing from the list. Only the first page includes these names.
    pub other_names: Vec<(Role, String)>,
}

/// What the status report says about the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessStatus {
    /// The policy for keys without a record.
    pub policy: RecordPolicy,
    /// The servers of the cluster whose certificates were revoked and have not been replaced.
    pub revoked_servers: Vec<(Role, String)>,
}
