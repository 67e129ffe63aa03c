//! The commands that suspend access after a recovery, merge the access lists that other servers have kept, and end the
//! suspension. Like all commands, they are only ever appended.

use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::access_list::{AccessEntry, NamedKey};
use serde::{Deserialize, Serialize};

/// Orders access lists from the oldest to the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListPosition {
    /// The lineage of the group that made the list.
    pub lineage: u64,
    /// The number of changes to keys, revocations and grants.
    pub changes: u64,
    /// The number of changes to S3 access keys and buckets, or 0 if the list does not say.
    pub catalog: u64,
}

/// The grant of a certificate, with its further rights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedGrant {
    /// The name in the certificate.
    pub certificate: String,
    /// The grant. `None` authorizes nothing.
    pub grant: Option<Grant>,
    /// Whether the certificate is a manager.
    pub is_manager: bool,
    /// Whether the certificate is an S3 gateway.
    pub is_gateway: bool,
}

/// A step from a restore or a recovery back to normal service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuspensionChange {
    /// Suspends access after a recovery, and removes all tokens. It applies in every format.
    Begin {
        /// The lineage of the group that the recovery replaces.
        lineage: u64,
    },
    /// Stores revocations and the records of keys. Other entries are ignored.
    AddRecords(Vec<AccessEntry>),
    /// Replaces grants.
    SetGrants(Vec<ListedGrant>),
    /// Completes the merge of one list.
    Merged {
        /// The server that has kept the list.
        server: String,
        /// The key with which that server has offered it.
        key: Option<NamedKey>,
        /// How new the list is.
        position: ListPosition,
        /// The chunk servers that it names.
        chunk_servers: Vec<String>,
    },
    /// Ends the suspension.
    End {
        /// The chunk servers whose lists have been merged.
        heard: Vec<String>,
    },
}
