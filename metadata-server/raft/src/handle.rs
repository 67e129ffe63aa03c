//! A handle to the running Raft instance, with the accessors that the rest of this module needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::ids::{ClusterId, MetadataNodeId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::MetadataMember;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::metrics::RaftMetrics;
use openraft::{Raft, RaftState, ServerState};

use super::standing::Standing;
use super::state_machine::StateMachine;
use super::types::{Member, TypeConfig};
use crate::errors::unavailable;

/// A handle to the Raft instance. It is cheap to clone.
#[derive(Clone)]
pub(super) struct RaftHandle {
    raft: Raft<TypeConfig, StateMachine>,
    own: Arc<MetadataMember>,
    cluster: ClusterId,
    standing: Arc<Standing>,
}

impl RaftHandle {
    pub(super) fn new(
        raft: Raft<TypeConfig, StateMachine>,
        own: MetadataMember,
        cluster: ClusterId,
        standing: Arc<Standing>,
    ) -> Self {
        Self { raft, own: Arc::new(own), cluster, standing }
    }

    pub(super) fn standing(&self) -> &Standing {
        &self.standing
    }

    pub(super) fn raft(&self) -> &Raft<TypeConfig, StateMachine> {
        &self.raft
    }

    pub(super) fn member(&self) -> &MetadataMember {
        &self.own
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the metrics that openraft published last.
    pub(super) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Looks up a member in the newest configuration in this server's log.
    pub(super) fn known_member(&self, node: MetadataNodeId) -> Option<MetadataMember> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node.0).map(|member| member.0.clone())
    }

    /// Returns all members of the newest configuration.
    pub(super) fn members(&self) -> Vec<MetadataMember> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(_, member)| member.0.clone()).collect()
    }

    /// Returns the voters of the newest configuration.
    pub(super) fn voters(&self) -> Vec<MetadataMember> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().filter_map(|node| membership.get_node(&node));
        voters.map(|member| member.0.clone()).collect()
    }

    /// Returns whether this server has log entries or has voted.
    pub(super) async fn has_past(&self) -> Result<bool, Fatal<TypeConfig>> {
        let past =
            |state: &RaftState<TypeConfig>| state.log_ids.last().is_some() || state.vote_ref().leader_id.term > 0;
        self.raft.with_raft_state(past).await
    }

    /// Returns the last log index. The function queries openraft's internal state directly, because the published
    /// metrics lag behind.
    pub(super) async fn last_index(&self) -> Result<Option<u64>, Fatal<TypeConfig>> {
        self.raft.with_raft_state(|state| state.log_ids.last().map(|last| last.index)).await
    }

    /// Writes the first log entry, which is identical on all initial members. Does nothing if the log already has an
    /// entry.
    pub(super) async fn initialize(&self, members: &[MetadataMember]) -> Result<(), String> {
        let members: BTreeMap<u64, Member> = members.iter().map(|m| (m.node.0, Member(m.clone()))).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns whether the instance has stopped or failed.
    pub(super) fn has_ended(&self) -> bool {
        self.raft.metrics().borrow_watched().running_state.is_err()
    }

    /// Returns the term, if this server was elected in it and has not resigned.
    pub(super) fn led_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let term = metrics.current_term;
        (metrics.state == ServerState::Leader && !self.standing.has_resigned(term)).then_some(term)
    }

    /// Returns the leader, if this server knows it.
    pub(super) fn leader(&self) -> Option<MetadataMember> {
        let (term, known) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term, metrics.current_leader)
        };
        let leader = self.standing.leader_after(term).or(known.filter(|_| !self.standing.has_resigned(term)))?;
        self.known_member(MetadataNodeId(leader))
    }

    /// Returns the error for a request that only the leader can serve.
    pub(super) fn not_leader(&self) -> ServiceError {
        match self.leader() {
            Some(leader) if leader.node == self.own.node => unavailable(format!(
                "{} has just become the leader and is not ready yet, or it is losing contact with the \
                 majority",
                leader.name
            )),
            leader => ServiceError::NotLeader { leader: leader.map(|leader| leader.address) },
        }
    }
}
