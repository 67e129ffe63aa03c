//! A member's view of its group, which status pages and the service use.

use std::collections::BTreeSet;

use cairn_proto::protocol::admin::MetadataMember;
use cairn_proto::protocol::progress::STALLED_MS;
use openraft::Instant;
use openraft::ServerState;
use openraft::type_config::alias::SerdeInstantOf;

use super::handle::RaftHandle;
use super::types::{LogId, Member, TypeConfig};

/// The group as this server sees it now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// This server.
    pub member: MetadataMember,
    /// The leader that this server knows of, which may be the server itself.
    pub leader: Option<MetadataMember>,
    /// Whether this server considers itself the leader. It may not know yet that another server was elected.
    pub leads: bool,
    /// The current term of this server.
    pub term: u64,
    /// The index of the last entry in the log.
    pub last_log_index: u64,
    /// The index of the last entry that was purged from the log. A follower that lacks this entry receives a snapshot.
    pub purged_index: u64,
    /// The index of the last entry that this server has and knows to be committed.
    pub committed_index: u64,
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The index of the last entry whose effects on the state are on stable storage. A restart replays only later
    /// entries.
    pub durable_index: u64,
    /// The members of the newest configuration, sorted by node ID.
    pub members: Vec<MemberStatus>,
    /// The milliseconds since a majority last confirmed this leader. `None` on a follower or before any confirmation.
    pub quorum_acked_ms: Option<u64>,
    /// The reason why the group stopped permanently on this server, or `None` while it runs.
    pub failure: Option<String>,
}

/// A member that has not responded to the leader for this many milliseconds is considered down.
const MEMBER_TIMEOUT_MS: u64 = 1500;

impl GroupStatus {
    /// Returns whether a member responds to this server. The result is meaningful only on the leader.
    pub fn hears(&self, member: &MemberStatus) -> bool {
        let is_itself = member.member.node == self.member.node;
        is_itself || member.silent_ms.is_some_and(|silent| silent <= MEMBER_TIMEOUT_MS)
    }

    /// Returns whether a member responds and keeps up with the log. The result is meaningful only on the leader.
    pub fn works(&self, member: &MemberStatus) -> bool {
        self.hears(member) && member.wait_ms.is_none_or(|wait| wait < STALLED_MS)
    }
}

/// A member of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The identity and address of the member.
    pub member: MetadataMember,
    /// Whether the member is a voter or a learner.
    pub role: MemberRole,
    /// The number of entries by which the member lags behind the leader's log. Only the leader knows this.
    pub lag_entries: Option<u64>,
    /// The milliseconds since the member last responded to the leader. Only the leader knows this.
    pub silent_ms: Option<u64>,
    /// For how many milliseconds the oldest entry has waited: to be synced or applied if the member is this server, and
    /// otherwise to be acknowledged, which only the leader knows.
    pub wait_ms: Option<u64>,
}

/// The role of a member in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    /// The member counts towards the majority.
    Voter,
    /// The member replicates the log without a vote until it has caught up.
    Learner,
}

/// Builds the status from the metrics that openraft publishes.
pub(super) fn of(raft: &RaftHandle, durable_index: u64) -> GroupStatus {
    let metrics = raft.metrics();
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    let last_log_index = metrics.last_log_index.unwrap_or(0);
    let own = raft.member().node.0;
    let leads = metrics.state == ServerState::Leader && !raft.standing().has_resigned(metrics.current_term);
    let millis = |at: &SerdeInstantOf<TypeConfig>| at.elapsed().as_millis() as u64;
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let member_status = |(node, Member(member)): (&u64, &Member)| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(node).copied());
        let heard = metrics.heartbeat.as_ref().and_then(|all| all.get(node)).and_then(|heard| heard.as_ref());
        let leads_itself = leads && *node == own;
        MemberStatus {
            member: member.clone(),
            role: if voters.contains(node) { MemberRole::Voter } else { MemberRole::Learner },
            lag_entries: match leads_itself {
                true => Some(0),
                false => matched.map(|matched| last_log_index.saturating_sub(index(matched))),
            },
            silent_ms: if leads_itself { Some(0) } else { heard.map(millis) },
            wait_ms: match *node == own {
                true => Some(raft.standing().wait_ms()),
                false => raft.standing().acknowledgment_wait_ms(*node),
            },
        }
    };
    GroupStatus {
        member: raft.member().clone(),
        leader: raft.leader(),
        leads,
        term: metrics.current_term,
        last_log_index,
        purged_index: index(metrics.purged),
        committed_index: index(metrics.local_committed),
        applied_index: index(metrics.last_applied),
        durable_index,
        members: membership.nodes().map(member_status).collect(),
        quorum_acked_ms: metrics.last_quorum_acked.as_ref().map(millis),
        failure: metrics.running_state.as_ref().err().map(ToString::to_string),
    }
}
