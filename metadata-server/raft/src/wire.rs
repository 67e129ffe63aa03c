//! The messages between metadata servers (`Service::Raft`). Entries and snapshot data are sent as raw payload. The
//! payload of an append is a sequence of `{length u32, little-endian}{entry}`.
//!
//! Each message carries the node ID and the incarnation (the ID of the data directory) of both the sender and the
//! receiver. A receiver rejects a message that is addressed to another incarnation of itself. It also rejects a message
//! if its configuration lists another incarnation for the sender. A wiped server has forgotten its votes and
//! acknowledgements, and these checks keep the wiped server from being mistaken for its earlier incarnation.

use std::net::SocketAddr;

use bytes::{BufMut, Bytes};
use cairn_proto::codec;
use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::MetadataMember;
use serde::{Deserialize, Serialize};

use super::records::{
    AppendAnswer, Candidacy, Handover, HandoverAnswer, MembersAt, Position, Recorded, SnapshotAnswer, SnapshotRecord,
    VoteAnswer, VoteRecord,
};
use super::types::Entry;

/// The maximum size of a snapshot piece in one request, in bytes.
pub(super) const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;

/// One incarnation of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberIncarnation {
    /// The node ID of the member.
    pub node: MetadataNodeId,
    /// The incarnation of the member's data directory.
    pub incarnation: Incarnation,
}

impl MemberIncarnation {
    /// A wildcard for any server that listens at an address. It is valid only in an introduction.
    pub const ANYONE: Self = Self { node: MetadataNodeId(0), incarnation: Incarnation(0) };

    /// Returns the incarnation of a member.
    pub fn of(member: &MetadataMember) -> Self {
        Self { node: member.node, incarnation: member.incarnation }
    }
}

/// A request with its sender and receiver.
#[derive(Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The cluster of the sender and the receiver.
    pub cluster: ClusterId,
    /// The sender.
    pub from: MemberIncarnation,
    /// The intended receiver.
    pub to: MemberIncarnation,
    /// The request.
    pub request: RaftRequest,
}

/// A request from one member to another.
#[derive(Debug, Serialize, Deserialize)]
pub enum RaftRequest {
    /// Appends the entries in the payload, or is a heartbeat if there are none.
    Append {
        /// The leader's vote.
        vote: VoteRecord,
        /// The position of the entry that precedes the new entries.
        previous: Option<Position>,
        /// The position of the last committed entry.
        committed: Option<Position>,
        /// The number of entries in the payload.
        entries: u32,
    },
    /// A candidate requests a vote.
    Vote(Candidacy),
    /// Asks whether the receiver would grant a vote, without changing anything.
    PreVote(Candidacy),
    /// The leader asks the receiver to stand for election.
    TransferLeader(Handover),
    /// Begins a snapshot transfer and ends any unfinished one.
    SnapshotBegin {
        /// The ID of this transfer.
        transfer: u128,
        /// The metadata of the snapshot.
        meta: SnapshotRecord,
        /// The names and lengths of the snapshot's files.
        files: Vec<(String, u64)>,
    },
    /// Sends a piece of a file in the payload. The request may be repeated.
    SnapshotPiece {
        /// The ID of the transfer.
        transfer: u128,
        /// The index of the file in the list of files.
        file: u32,
        /// The offset of the piece in the file.
        offset: u64,
        /// The BLAKE3 hash of the piece.
        hash: [u8; 32],
    },
    /// Installs the snapshot after all pieces have been sent.
    SnapshotInstall {
        /// The ID of the transfer.
        transfer: u128,
        /// The leader's vote.
        vote: VoteRecord,
    },
    /// A server that has just started asks what the receiver has recorded about the sender.
    Introduce,
    /// The leader asks how suitable the receiver is as a leader.
    Fitness,
    /// Announces the sender's new address. Only the leader accepts this request.
    Moved(SocketAddr),
    /// Asks which of the transfer's files the receiver may already have, judging by their names and lengths.
    SnapshotCandidates {
        /// The ID of the transfer.
        transfer: u128,
    },
    /// Asks the receiver to use its earlier file if the contents are the same.
    SnapshotReuse {
        /// The ID of the transfer.
        transfer: u128,
        /// The index of the file in the list of files.
        file: u32,
        /// The BLAKE3 hash of the sender's whole file.
        hash: [u8; 32],
    },
    /// Asks whether the receiver is stopped and ready for a [rollback](super::roll_back).
    RollBack {
        /// Whether the sender has decided.
        is_decided: bool,
    },
}

cairn_proto::requests! {
    RaftRequest => RaftReply;
    Append -> AppendAnswer: { Append(answer) => answer }
    Vote | PreVote -> VoteAnswer: { Vote(answer) => answer }
    TransferLeader -> HandoverAnswer: { TransferLeader(answer) => answer }
    SnapshotBegin | SnapshotPiece -> (): { Ready => () }
    SnapshotInstall -> SnapshotAnswer: { SnapshotInstalled(answer) => answer }
    Introduce -> Acquaintance: { Acquaintance(acquaintance) => *acquaintance }
    Fitness -> Fitness: { Fitness(fitness) => fitness }
    Moved -> (): { Ready => () }
    SnapshotCandidates -> Vec<u32>: { Candidates(files) => files }
    SnapshotReuse -> bool: { Reused(is_reused) => is_reused }
    RollBack -> bool: { RollBack(is_decided) => is_decided }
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
            | Self::SnapshotCandidates { .. }
            | Self::SnapshotReuse { .. }
            | Self::Introduce
            | Self::Fitness
            | Self::Moved(_)
            | Self::RollBack { .. } => None,
        }
    }
}

/// The response to a [`RaftRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub enum RaftReply {
    /// The response to entries or a heartbeat.
    Append(AppendAnswer),
    /// The response to a vote or pre-vote request.
    Vote(VoteAnswer),
    /// The response to a leadership transfer.
    TransferLeader(HandoverAnswer),
    /// The snapshot transfer may continue, or the new address was recorded.
    Ready,
    /// The snapshot was installed, or was rejected because of a newer vote.
    SnapshotInstalled(SnapshotAnswer),
    /// The response to an introduction.
    Acquaintance(Box<Acquaintance>),
    /// The response to a fitness request.
    Fitness(Fitness),
    /// The indexes of the files that the receiver may already have.
    Candidates(Vec<u32>),
    /// Whether the receiver now has the whole file. If not, the sender must send its pieces.
    Reused(bool),
    /// The receiver is ready for a rollback. The value says whether it has decided.
    RollBack(bool),
}

/// The measurements that show how suitable a server is as a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitness {
    /// The total delay of the server's scheduled wake-ups, in thousandths of the elapsed time.
    pub late_permille: u32,
    /// The known round-trip times to the other members, in microseconds.
    pub distances: Vec<(MetadataNodeId, u32)>,
}

/// What the responding server knows about the server that sent an `Introduce` request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acquaintance {
    /// The responding server.
    pub member: MetadataMember,
    /// Whether the responding server has received entries from a leader.
    pub has_past: bool,
    /// The peers with which the responding server has exchanged entries and votes.
    pub known: Vec<MemberIncarnation>,
    /// The last committed entry that the requesting server is known to have had.
    pub held: Option<u64>,
    /// The newest configuration that the responding server has.
    pub members: MembersAt,
}

/// Encodes entries as a payload.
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

/// Decodes a payload, which must contain exactly `count` entries.
pub(super) fn decode_entries(count: u32, payload: &Bytes) -> Result<Vec<Entry>, String> {
    let mut entries = Vec::new();
    let mut rest = &payload[..];
    while let Some((length, after)) = rest.split_first_chunk() {
        let length = u32::from_le_bytes(*length) as usize;
        let (body, after) = after.split_at_checked(length).ok_or("an entry is truncated")?;
        let record = codec::decode(body).map_err(|e| e.to_string())?;
        entries.push(Recorded::restore(record).map_err(|e| e.to_string())?);
        rest = after;
    }
    if !rest.is_empty() || entries.len() != count as usize {
        return Err(format!(
            "the message announces {count} entries, but contains {} entries and {} trailing bytes",
            entries.len(),
            rest.len()
        ));
    }
    Ok(entries)
}
