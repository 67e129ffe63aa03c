//! The records on disk: positions, votes, configurations, entries, and the metadata of snapshots and of the state.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::admin::MetadataMember;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Serialize};

use super::{InvalidRecord, Recorded};
use crate::state_store::Applied;
use crate::types::{CommandBatch, Entry, LeaderId, LogId, Member, SnapshotMeta, StoredMembership, Vote};

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

/// The candidate that a server has voted for, or the leader that it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The term.
    pub term: u64,
    /// The candidate. This is always set.
    pub candidate: Option<u64>,
    /// Whether a majority has voted for the candidate, which makes it the leader.
    pub elected: bool,
}

/// A configuration of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The voters: one set, or two sets during a configuration change.
    pub voters: Vec<BTreeSet<u64>>,
    /// All members by ID, including the members that do not vote.
    pub nodes: BTreeMap<u64, MetadataMember>,
}

/// A configuration and the entry that introduced it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersAt {
    /// The entry.
    pub at: Option<Position>,
    /// The configuration.
    pub members: Members,
}

/// The metadata of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRecord {
    /// The last entry that the snapshot includes.
    pub last: Option<Position>,
    /// The last configuration.
    pub members: MembersAt,
    /// Always empty.
    pub unused: String,
}

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRecord {
    /// The position of the entry.
    pub at: Position,
    /// The content of the entry.
    pub content: Content,
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// No content. This is the first entry of a new leader.
    Nothing,
    /// Encoded commands.
    Commands(Bytes),
    /// A configuration.
    Members(Members),
}

/// Describes how much of the log has been applied to the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedRecord {
    /// The last entry that is part of the state.
    pub last: Option<Position>,
    /// The last configuration in the applied entries.
    pub members: MembersAt,
    /// The latest timestamp of the applied commands.
    pub time: Timestamp,
}

impl Recorded for LogId {
    type Record = Position;

    fn record(&self) -> Position {
        Position { term: self.leader_id.term, index: self.index }
    }

    fn restore(record: Position) -> Result<Self, InvalidRecord> {
        // A log position contains only the term, so the ID of that term's leader is irrelevant.
        let leader = LeaderId { term: record.term, voted_for: 0 };
        Ok(Self::new(leader.to_committed(), record.index))
    }
}

impl Recorded for Vote {
    type Record = VoteRecord;

    fn record(&self) -> VoteRecord {
        let LeaderId { term, voted_for } = self.leader_id;
        VoteRecord { term, candidate: Some(voted_for), elected: self.committed }
    }

    fn restore(record: VoteRecord) -> Result<Self, InvalidRecord> {
        let VoteRecord { term, candidate, elected } = record;
        let voted_for = candidate.ok_or_else(|| InvalidRecord(format!("the vote of term {term} has no candidate")))?;
        Ok(Self { leader_id: LeaderId { term, voted_for }, committed: elected })
    }
}

/// openraft's type for a configuration.
type Configuration = Membership<u64, Member>;

impl Recorded for Configuration {
    type Record = Members;

    fn record(&self) -> Members {
        Members {
            voters: self.get_joint_config().clone(),
            nodes: self.nodes().map(|(node, Member(member))| (*node, member.clone())).collect(),
        }
    }

    fn restore(record: Members) -> Result<Self, InvalidRecord> {
        let nodes: BTreeMap<u64, Member> = record.nodes.into_iter().map(|(node, m)| (node, Member(m))).collect();
        Self::new(record.voters, nodes).map_err(|error| InvalidRecord(error.to_string()))
    }
}

impl Recorded for StoredMembership {
    type Record = MembersAt;

    fn record(&self) -> MembersAt {
        MembersAt { at: self.log_id().record(), members: self.membership().record() }
    }

    fn restore(record: MembersAt) -> Result<Self, InvalidRecord> {
        Ok(Self::new(Recorded::restore(record.at)?, Recorded::restore(record.members)?))
    }
}

impl Recorded for SnapshotMeta {
    type Record = SnapshotRecord;

    fn record(&self) -> SnapshotRecord {
        let (last, members) = (self.last_log_id.record(), self.last_membership.record());
        SnapshotRecord { last, members, unused: String::new() }
    }

    fn restore(record: SnapshotRecord) -> Result<Self, InvalidRecord> {
        let (last_log_id, last_membership) = (Recorded::restore(record.last)?, Recorded::restore(record.members)?);
        Ok(Self { last_log_id, last_membership })
    }
}

impl Recorded for Entry {
    type Record = EntryRecord;

    fn record(&self) -> EntryRecord {
        let content = match &self.payload {
            EntryPayload::Blank => Content::Nothing,
            EntryPayload::Normal(batch) => Content::Commands(batch.encoded().clone()),
            EntryPayload::Membership(members) => Content::Members(members.record()),
        };
        EntryRecord { at: self.log_id.record(), content }
    }

    fn restore(record: EntryRecord) -> Result<Self, InvalidRecord> {
        let payload = match record.content {
            Content::Nothing => EntryPayload::Blank,
            Content::Commands(encoded) => EntryPayload::Normal(CommandBatch::encoded_as(encoded)),
            Content::Members(members) => EntryPayload::Membership(Recorded::restore(members)?),
        };
        Ok(Self { log_id: Recorded::restore(record.at)?, payload })
    }
}

impl Recorded for Applied {
    type Record = AppliedRecord;

    fn record(&self) -> AppliedRecord {
        AppliedRecord { last: self.last.record(), members: self.membership.record(), time: self.time }
    }

    fn restore(record: AppliedRecord) -> Result<Self, InvalidRecord> {
        let (last, membership) = (Recorded::restore(record.last)?, Recorded::restore(record.members)?);
        Ok(Self { last, membership, time: record.time })
    }
}
