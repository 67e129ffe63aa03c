//! The records for openraft's requests and responses, which are sent inside the messages of [`crate::wire`].

use openraft::raft::{
    AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use super::stored::{Position, VoteRecord};
use super::{InvalidRecord, Recorded};
use crate::types::{LogId, TypeConfig, Vote};

/// A candidate's request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidacy {
    /// The requested vote.
    pub vote: VoteRecord,
    /// The last entry of the candidate.
    pub last: Option<Position>,
    /// Whether the leader has asked the candidate to stand for election.
    pub handover: bool,
}

/// The response to a [`Candidacy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteAnswer {
    /// The current vote of the responding server.
    pub vote: VoteRecord,
    /// Whether the server votes for the candidate.
    pub granted: bool,
    /// The last entry of the responding server.
    pub last: Option<Position>,
}

/// The response to a request to append entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendAnswer {
    /// All entries are on stable storage.
    Taken,
    /// The entries up to this position are on stable storage.
    TakenUpTo(Option<Position>),
    /// The receiver does not have the entry that precedes the new entries.
    Gap,
    /// There is a newer leader or candidate.
    Newer(VoteRecord),
}

/// The leader asks another server to stand for election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The leader's vote.
    pub from: VoteRecord,
    /// The server that should become the leader.
    pub to: u64,
    /// The last entry that the server `to` must have.
    pub last: Option<Position>,
}

/// The response to a [`Handover`].
pub type HandoverAnswer = Result<(), HandoverRefusal>;

/// The reason why a server does not stand for election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandoverRefusal {
    /// The server follows another leader or candidate.
    VoteChanged {
        /// The vote of the leader that sent the request.
        expected: VoteRecord,
        /// The server's current vote.
        actual: VoteRecord,
    },
    /// The server is missing entries.
    Behind {
        /// The last entry that the server must have.
        expected: Option<Position>,
        /// The last entry that the server has.
        actual: Option<Position>,
    },
}

/// The response to a completely transferred snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotAnswer {
    /// The vote of the server that received the snapshot.
    pub vote: VoteRecord,
}

impl Candidacy {
    pub(crate) fn of(request: &VoteRequest<TypeConfig>) -> Self {
        let handover = request.leadership_transfer_from.is_some();
        Self { vote: request.vote.record(), last: request.last_log_id.record(), handover }
    }

    /// Returns the request for a voter whose vote is `own`. The record does not name the leader that hands over, but a
    /// successor stands in the term after that leader's, and a term has one leader. A delayed handover therefore cannot
    /// override the voter's promise to a later leader.
    pub(crate) fn request_for(self, own: Vote) -> Result<VoteRequest<TypeConfig>, InvalidRecord> {
        let VoteRecord { term, elected, .. } = own.record();
        let is_from_own_leader = self.handover && elected && term.checked_add(1) == Some(self.vote.term);
        let (vote, last_log_id) = (Recorded::restore(self.vote)?, Recorded::restore(self.last)?);
        Ok(VoteRequest { vote, last_log_id, leadership_transfer_from: is_from_own_leader.then_some(own) })
    }
}

impl Recorded for VoteResponse<TypeConfig> {
    type Record = VoteAnswer;

    fn record(&self) -> VoteAnswer {
        VoteAnswer { vote: self.vote.record(), granted: self.vote_granted, last: self.last_log_id.record() }
    }

    fn restore(record: VoteAnswer) -> Result<Self, InvalidRecord> {
        let (vote, last_log_id) = (Recorded::restore(record.vote)?, Recorded::restore(record.last)?);
        Ok(Self { vote, vote_granted: record.granted, last_log_id })
    }
}

impl AppendAnswer {
    /// Records the result of a request that ends with the entry `last`.
    pub(crate) fn of(result: &AppendResult<TypeConfig>, last: Option<LogId>) -> Self {
        match result {
            Ok(taken) if *taken == last => Self::Taken,
            Ok(taken) => Self::TakenUpTo(taken.record()),
            // Without the hint, the leader finds the last common entry by binary search.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Gap,
            Err(AppendError::HigherVote(vote)) => Self::Newer(vote.record()),
        }
    }

    /// Returns the result of a request whose entries follow `previous` and end with `last`.
    pub(crate) fn result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, InvalidRecord> {
        Ok(match self {
            Self::Taken => Ok(last),
            Self::TakenUpTo(taken) => Ok(Recorded::restore(taken)?),
            Self::Gap => {
                let log_id = previous.ok_or_else(|| InvalidRecord("a gap before the first entry".into()))?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            Self::Newer(vote) => Err(AppendError::HigherVote(Recorded::restore(vote)?)),
        })
    }
}

impl Recorded for TransferLeaderRequest<TypeConfig> {
    type Record = Handover;

    fn record(&self) -> Handover {
        let last = self.last_log_id().map(Recorded::record);
        Handover { from: self.from_leader().record(), to: *self.to_node_id(), last }
    }

    fn restore(record: Handover) -> Result<Self, InvalidRecord> {
        Ok(Self::new(Recorded::restore(record.from)?, record.to, Recorded::restore(record.last)?))
    }
}

impl Recorded for TransferLeaderResponse<TypeConfig> {
    type Record = HandoverAnswer;

    fn record(&self) -> HandoverAnswer {
        let Err(refusal) = self else { return Ok(()) };
        Err(match refusal {
            TransferLeaderError::VoteChanged { expected, actual } => {
                HandoverRefusal::VoteChanged { expected: expected.record(), actual: actual.record() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                HandoverRefusal::Behind { expected: expected.record(), actual: actual.record() }
            }
        })
    }

    fn restore(record: HandoverAnswer) -> Result<Self, InvalidRecord> {
        let Err(refusal) = record else { return Ok(Ok(())) };
        Ok(Err(match refusal {
            HandoverRefusal::VoteChanged { expected, actual } => TransferLeaderError::VoteChanged {
                expected: Recorded::restore(expected)?,
                actual: Recorded::restore(actual)?,
            },
            HandoverRefusal::Behind { expected, actual } => TransferLeaderError::LogNotFlushed {
                expected: Recorded::restore(expected)?,
                actual: Recorded::restore(actual)?,
            },
        }))
    }
}

impl Recorded for SnapshotResponse<TypeConfig> {
    type Record = SnapshotAnswer;

    fn record(&self) -> SnapshotAnswer {
        SnapshotAnswer { vote: self.vote.record() }
    }

    fn restore(record: SnapshotAnswer) -> Result<Self, InvalidRecord> {
        Ok(Self { vote: Recorded::restore(record.vote)? })
    }
}
