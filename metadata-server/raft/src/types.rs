//! The types that openraft is instantiated with. A Raft entry carries a [`CommandBatch`]; applying
//! it gives an [`OutcomeBatch`].
//!
//! Node IDs are plain integers here, because openraft's test suite creates them from integers. The public interface of
//! this module uses `MetadataNodeId` instead. There is at most one leader per term, as in the Raft paper.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::codec::{self, CodecError};
use cairn_proto::ids::{Incarnation, MetadataNodeId};
use cairn_proto::limits::MAX_ENTRY_BYTES;
use cairn_proto::protocol::admin::MetadataMember;
use openraft::impls::leader_id_std;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use cairn_meta_namespace::command::{Command, Outcome};

openraft::declare_raft_types!(
    /// The openraft type configuration of the metadata group.
    pub TypeConfig:
        D = CommandBatch,
        R = OutcomeBatch,
        NodeId = u64,
        Node = Member,
        LeaderId = leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

/// An entry of the log.
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// Term and index of an entry.
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// Term and candidate of a vote.
pub type LeaderId = leader_id_std::LeaderId<u64, u64>;
/// A vote.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// A configuration of the group and the entry that introduced it.
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// The metadata of a snapshot.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// A member in Raft's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member(pub MetadataMember);

/// A placeholder member, which only openraft's test suite needs.
impl Default for Member {
    fn default() -> Self {
        Self(MetadataMember {
            node: MetadataNodeId(0),
            incarnation: Incarnation(0),
            name: String::new(),
            address: SocketAddr::from(([0, 0, 0, 0], 0)),
        })
    }
}

/// The upper bound on the decoded size of an entry. The factor is 16 because an integer takes at least 1 byte when
/// encoded and at most 16 bytes when decoded. The usual size limit for messages cannot be used here, because a full
/// entry can exceed it.
const MAX_DECODED_ENTRY_BYTES: usize = 16 * MAX_ENTRY_BYTES;

/// The commands of one entry. The proposer encodes them once, and they are decoded only when they are applied. The log
/// and the network therefore only copy bytes.
#[derive(Clone)]
pub struct CommandBatch {
    encoded: Bytes,
    decoded: Arc<OnceLock<Vec<Command>>>,
}

impl CommandBatch {
    /// Encodes the commands.
    pub fn new(commands: Vec<Command>) -> Result<Self, CodecError> {
        let encoded = codec::encode(&commands)?.into();
        let decoded = Arc::new(OnceLock::from(commands));
        Ok(Self { encoded, decoded })
    }

    /// Returns the decoded commands. An error means that the entry is corrupt.
    pub fn commands(&self) -> Result<&[Command], CodecError> {
        if let Some(commands) = self.decoded.get() {
            return Ok(commands);
        }
        let commands = codec::decode_within::<MAX_DECODED_ENTRY_BYTES, _>(&self.encoded)?;
        Ok(self.decoded.get_or_init(|| commands))
    }

    /// Wraps commands in their log encoding. They are decoded on first use.
    pub(super) fn encoded_as(encoded: Bytes) -> Self {
        Self { encoded, decoded: Arc::default() }
    }

    /// Returns the commands in their log encoding.
    pub(super) fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Returns the encoded size, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        self.encoded.len()
    }
}

impl PartialEq for CommandBatch {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for CommandBatch {}

impl fmt::Debug for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CommandBatch({} bytes)", self.encoded.len())
    }
}

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Serialize for CommandBatch {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encoded.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for CommandBatch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::encoded_as(Bytes::deserialize(deserializer)?))
    }
}

/// Outcomes of the commands of one entry, in their order, each with the time to apply and write it. They are neither
/// stored nor sent to other members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutcomeBatch(pub Vec<(Outcome, Duration)>);
