//! Keeps a server out of its Raft group until the server can participate safely. If a server's data was wiped or
//! replaced by an older copy, the server has forgotten its votes and the entries that it acknowledged. Only the
//! server's peers can detect this. Every server therefore introduces itself to its peers when it starts
//! ([`introduction`]). A server without Raft state neither votes nor acknowledges entries until the [`rules`] admit it.

mod agreement;
mod introduction;
mod rules;

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_proto::protocol::ServiceError;
use parking_lot::Mutex;

pub(super) use self::agreement::Agreement;
pub(super) use self::introduction::{Introduction, Past};
use super::acquaintances::Acquaintances;
use super::ballot::Ballot;
use super::wire::{MemberIncarnation, RaftRequest};
use crate::errors::{internal, unavailable};

/// The checks that a message from another member must pass.
#[derive(Clone)]
pub(super) struct Admission {
    pub(super) gate: Arc<Gate>,
    pub(super) ballot: Arc<Ballot>,
    pub(super) acquaintances: Arc<Acquaintances>,
    pub(super) agreement: Arc<Agreement>,
}

impl Admission {
    /// Accepts or rejects a request. If the sender may rely on the response, this server first records on disk that it
    /// has been in contact with the sender.
    pub(super) async fn enter(&self, from: MemberIncarnation, request: &RaftRequest) -> Result<(), ServiceError> {
        if matches!(request, RaftRequest::Introduce | RaftRequest::RollBack { .. }) {
            return Ok(());
        }
        self.gate.enter(from)?;
        if matches!(request, RaftRequest::Vote(_) | RaftRequest::PreVote(_)) {
            self.ballot.check()?;
        }
        if let RaftRequest::Append { vote, previous, .. } = request
            && !self.agreement.holds(&self.gate, *vote, *previous).await
        {
            return self.gate.enter(from);
        }
        if !matches!(request, RaftRequest::PreVote(_)) {
            let met = self.acquaintances.meet(from).await;
            met.map_err(internal)?;
        }
        Ok(())
    }
}

/// Decides whether this server accepts messages from other members.
pub(super) struct Gate(Mutex<State>);

enum State {
    /// All messages are accepted.
    Open,
    /// Messages are accepted only from these peers, which have confirmed that they have never seen this server.
    Shut(BTreeSet<MemberIncarnation>),
    /// No message will ever be accepted.
    Refused,
}

impl Gate {
    fn new(open: bool) -> Self {
        Self(Mutex::new(if open { State::Open } else { State::Shut(BTreeSet::new()) }))
    }

    /// Accepts or rejects a message that may change this server's log or vote.
    pub(super) fn enter(&self, from: MemberIncarnation) -> Result<(), ServiceError> {
        let mut state = self.0.lock();
        let reason = match &*state {
            State::Open => return Ok(()),
            State::Shut(trusted) if trusted.contains(&from) => {
                // Accepting this message gives the server Raft state, so all further messages are accepted too.
                *state = State::Open;
                return Ok(());
            }
            State::Shut(_) => "it has no Raft state and is still checking whether it has participated before",
            State::Refused => "it has lost votes or log entries and must be replaced with `cairnctl node replace`",
        };
        Err(unavailable(format!("this metadata server is not participating in the group: {reason}")))
    }

    /// Returns whether this server is permanently excluded from the group.
    pub(super) fn is_refused(&self) -> bool {
        matches!(*self.0.lock(), State::Refused)
    }

    fn is_open(&self) -> bool {
        matches!(*self.0.lock(), State::Open)
    }

    fn open(&self) {
        *self.0.lock() = State::Open;
    }

    fn trust(&self, peer: MemberIncarnation) {
        if let State::Shut(trusted) = &mut *self.0.lock() {
            trusted.insert(peer);
        }
    }

    /// Excludes this server from the group permanently. Does nothing if the server has already begun to participate.
    /// Returns whether the server is excluded.
    fn refuse(&self) -> bool {
        let mut state = self.0.lock();
        let shut = !matches!(*state, State::Open);
        if shut {
            *state = State::Refused;
        }
        shut
    }

    /// Excludes the server even if it is already participating. For example, the server may turn out to be running with
    /// an older copy of its data.
    fn refuse_at_once(&self) {
        *self.0.lock() = State::Refused;
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{Incarnation, MetadataNodeId};

    use super::*;

    #[test]
    fn only_those_who_vouch_for_a_new_server_open_it() {
        let peer = |node| MemberIncarnation { node: MetadataNodeId(node), incarnation: Incarnation(1) };
        let gate = Gate::new(false);
        gate.trust(peer(2));
        assert!(gate.enter(peer(1)).is_err());
        gate.enter(peer(2)).unwrap();
        gate.enter(peer(1)).unwrap();
        assert!(!gate.refuse(), "what it holds by now is no lost past");
        let gate = Gate::new(false);
        gate.trust(peer(2));
        assert!(gate.refuse());
        let refused = gate.enter(peer(2)).unwrap_err().to_string();
        assert!(refused.contains("cairnctl node replace"), "{refused}");
    }
}
