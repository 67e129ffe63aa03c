//! Decides whether this member is part of a working group. The member must either lead a majority, or be in contact
//! with a leader and have applied what that leader has committed.

use std::time::Duration;

use openraft::{Instant, RaftState};

use super::handle::RaftHandle;
use super::options::GroupTimings;
use super::status::{GroupStatus, MemberRole};
use super::types::TypeConfig;

/// A follower has lost contact with its leader if it receives no message for this many election timeouts.
const MISSED_ELECTION_TIMEOUTS: u32 = 3;
/// A follower has this much time to catch up. It has caught up once it has applied everything that was committed when
/// the check began. The delay is allowed because a follower of a busy leader is always slightly behind.
const CATCH_UP: Duration = Duration::from_secs(1);

/// Checks the readiness of a leader. `is_serving` is true if it has applied an entry of its own term.
pub(super) fn of_leader(group: &GroupStatus, is_serving: bool) -> Result<(), String> {
    let voters: Vec<_> = group.members.iter().filter(|member| member.role == MemberRole::Voter).collect();
    let heard = voters.iter().filter(|member| group.works(member)).count();
    if heard <= voters.len() / 2 {
        return Err(format!(
            "this server is the leader but has no majority: only {heard} of {} voters respond",
            voters.len()
        ));
    }
    is_serving.then_some(()).ok_or_else(|| "this server was elected and is still applying the log".to_owned())
}

/// Checks the readiness of a member that is not the leader.
pub(super) async fn of_follower(raft: &RaftHandle, timings: &GroupTimings) -> Result<(), String> {
    let timeout = timings.election_max * MISSED_ELECTION_TIMEOUTS;
    // openraft records when this server's vote was last modified. Every request from a leader updates that time, so it
    // is also the time of the last contact with a leader. After a restart, the server counts as out of contact until a
    // leader has sent its commit index.
    let leader_commit = move |state: &RaftState<TypeConfig>| {
        let is_recent = state.vote_last_modified().is_some_and(|heard| heard.elapsed() <= timeout);
        state.cluster_committed().filter(|_| is_recent && state.vote_ref().committed).map(|entry| entry.index)
    };
    let committed = raft.raft().with_raft_state(leader_commit).await;
    let committed = committed.map_err(|error| format!("the metadata group has stopped on this server: {error}"))?;
    let committed = committed.ok_or("this server is not in contact with a leader")?;
    let caught_up = raft.raft().wait(Some(CATCH_UP)).applied_index_at_least(Some(committed), "readiness").await;
    caught_up.map(drop).map_err(|_| {
        let applied = raft.metrics().last_applied.map_or(0, |entry| entry.index);
        format!("this server is catching up: it has applied entry {applied} of {committed}")
    })
}
