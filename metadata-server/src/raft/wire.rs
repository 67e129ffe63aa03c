//! Messages between the metadata servers (`Service::Raft`), wire version 1. Entries and snapshot data
//! travel as raw payload: an append's payload is a run of `{length u32, little-endian}{entry}`.
//!
//! Each message names both incarnations (with the node id) of both ends. A receiver refuses what is
//! not meant for its own incarnation, and what comes from one that its configuration contradicts: a
//! server that was wiped does not answer for what it promised before.

use std::net::SocketAddr;

use bytes::{BufMut, Bytes};
use cairn_common::codec;
use cairn_common::ids::{ClusterId, Incarnation, MetadataNodeId};
use cairn_common::protocol::admin::MetadataMember;
use cairn_common::protocol::{Versioned, WireVersion};
use serde::{Deserialize, Serialize};

use super::records::{
    AppendAnswer, Candidacy, Handover, HandoverAnswer, MembersAt, Position, Recorded, SnapshotAnswer, SnapshotRecord,
    VoteAnswer, VoteRecord,
};
use super::types::Entry;

/// Largest piece of a snapshot in one request, in bytes.
pub(super) const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;

/// One incarnation of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberIncarnation {
    /// Its number.
    pub node: MetadataNodeId,
    /// The incarnation of its data folder.
    pub incarnation: Incarnation,
}

impl MemberIncarnation {
    /// Whoever listens at an address: only for an introduction.
    pub const ANYONE: Self = Self { node: MetadataNodeId(0), incarnation: Incarnation(0) };

    /// The incarnation of a member.
    pub fn of(member: &MetadataMember) -> Self {
        Self { node: member.node, incarnation: member.incarnation }
    }
}

/// A request with its ends.
#[derive(Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The cluster of both.
    pub cluster: ClusterId,
    /// Who asks.
    pub from: MemberIncarnation,
    /// Who is asked.
    pub to: MemberIncarnation,
    /// What.
    pub request: RaftRequest,
}

impl Versioned for Envelope {
    fn wire_version(&self) -> WireVersion {
        match self.request {
            RaftRequest::Introduce | RaftRequest::Fitness | RaftRequest::Moved(_) => WireVersion::V2,
            _ => WireVersion::V1,
        }
    }
}

/// A request of the leader or a candidate.
#[derive(Debug, Serialize, Deserialize)]
pub enum RaftRequest {
    /// Entries, in the payload; or a heartbeat. Answer: `Append`.
    Append {
        /// The leader's vote.
        vote: VoteRecord,
        /// What precedes the entries.
        previous: Option<Position>,
        /// What is committed.
        committed: Option<Position>,
        /// How many entries.
        entries: u32,
    },
    /// A candidate asks for a vote. Answer: `Vote`.
    Vote(Candidacy),
    /// Asks whether a vote would be given, changes nothing. Answer: `Vote`.
    PreVote(Candidacy),
    /// The leader asks the receiver to stand for election. Answer: `TransferLeader`.
    TransferLeader(Handover),
    /// A snapshot begins; an unfinished one before it is forgotten. Answer: `Ready`.
    SnapshotBegin {
        /// Names this transfer.
        transfer: u128,
        /// What it covers.
        meta: SnapshotRecord,
        /// Names and lengths of its files.
        files: Vec<(String, u64)>,
    },
    /// A piece of a file, in the payload. May be repeated. Answer: `Ready`.
    SnapshotPiece {
        /// The transfer.
        transfer: u128,
        /// Which file of the list.
        file: u32,
        /// Where in the file.
        offset: u64,
        /// BLAKE3 of the piece.
        hash: [u8; 32],
    },
    /// All pieces are sent: install it. Answer: `SnapshotInstalled`.
    SnapshotInstall {
        /// The transfer.
        transfer: u128,
        /// The leader's vote.
        vote: VoteRecord,
    },
    // From here on: cairn/2.
    /// A server that has just started asks what the receiver knows of it. Answer: `Acquaintance`.
    Introduce,
    /// The leader asks whether the receiver would do better. Answer: `Fitness`.
    Fitness,
    /// The sender has this address from now on (leader only). Answer: `Ready`.
    Moved(SocketAddr),
}

impl RaftRequest {
    /// Returns the sender's term, if the request carries it.
    pub(super) fn term(&self) -> Option<u64> {
        match self {
            Self::Append { vote, .. } | Self::SnapshotInstall { vote, .. } => Some(vote.term),
            Self::Vote(candidacy) | Self::PreVote(candidacy) => Some(candidacy.vote.term),
            Self::TransferLeader(handover) => Some(handover.from.term),
            Self::SnapshotBegin { .. }
            | Self::SnapshotPiece { .. }
            | Self::Introduce
            | Self::Fitness
            | Self::Moved(_) => None,
        }
    }
}

/// Answer to a [`RaftRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub enum RaftReply {
    /// To entries and heartbeats.
    Append(AppendAnswer),
    /// To votes and pre-votes.
    Vote(VoteAnswer),
    /// To a transfer of leadership.
    TransferLeader(HandoverAnswer),
    /// The snapshot goes on, or the address is noted.
    Ready,
    /// The snapshot is installed, or refused because of a newer vote.
    SnapshotInstalled(SnapshotAnswer),
    // From here on: cairn/2.
    /// To an introduction.
    Acquaintance(Box<Acquaintance>),
    /// How well the server would lead.
    Fitness(Fitness),
}

/// What decides how well a server leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitness {
    /// Of a thousand parts of its time, it sleeps so many when it should run.
    pub late_permille: u32,
    /// Round trips to the other members, in microseconds, as far as they are known.
    pub distances: Vec<(MetadataNodeId, u32)>,
}

/// What a server knows of another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquaintance {
    /// Who answers.
    pub member: MetadataMember,
    /// It has entries of a leader.
    pub has_past: bool,
    /// `known` is complete.
    pub remembers: bool,
    /// With whom it has exchanged entries and votes.
    pub known: Vec<MemberIncarnation>,
    /// The last committed entry that the asker is known to have had.
    pub held: Option<u64>,
    /// The newest configuration that it has.
    pub members: MembersAt,
}

/// Entries as payload.
pub(super) fn encode_entries(entries: &[Entry]) -> Result<Vec<Bytes>, codec::CodecError> {
    let encode = |entry: &Entry| {
        let body = codec::encode(&entry.record())?;
        let mut out = Vec::with_capacity(4 + body.len());
        out.put_u32_le(body.len() as u32);
        out.put_slice(&body);
        Ok(out.into())
    };
    entries.iter().map(encode).collect()
}

/// Exactly `count` entries of a payload.
pub(super) fn decode_entries(count: u32, payload: &Bytes) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    let mut rest = &payload[..];
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = u32::from_le_bytes(*length) as usize;
        let (body, after) = after.split_at_checked(length).ok_or("an entry is cut short")?;
        let record = codec::decode(body).map_err(|e| e.to_string())?;
        entries.push(Recorded::restore(record).map_err(|e| e.to_string())?);
        rest = after;
    }
    if !rest.is_empty() || entries.len() != count as usize {
        return Err(format!("{count} entries were announced, {} came, {} bytes follow", entries.len(), rest.len()));
    }
    Ok(entries)
}
