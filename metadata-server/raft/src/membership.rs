//! Changes the membership of the group. A new member first becomes a learner (a member without a vote) and catches up.
//! The new member then either becomes an additional voter, or replaces a lost voter in a single joint-consensus change.
//! Each step may be repeated, even by another leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use cairn_proto::ids::MetadataNodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::MetadataMember;
use openraft::ChangeMembers;
use openraft::ServerState;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;

use super::handle::RaftHandle;
use super::quorum::{MOST_VOTERS, check_removal};
use super::status::{self, GroupStatus, MemberRole, MemberStatus};
use super::types::{Member, TypeConfig};
use crate::errors::{invalid, unavailable};

/// The timeout of one call. The caller then retries, and the change resumes where it stopped.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(25);
/// A learner has caught up if it lags by no more than this many entries.
const CAUGHT_UP_ENTRIES: u64 = 100;
/// The time within which a healthy member responds to a new leader.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// The interval at which progress is polled.
const PERIOD: Duration = Duration::from_millis(20);

type WriteResult = Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

/// See [`super::MetadataGroup::replace_member`].
pub(super) async fn replace(raft: &RaftHandle, lost: MetadataNodeId, new: MetadataMember) -> Result<(), ServiceError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    check(raft, lost, &new)?;
    learn(raft, deadline, &new).await?;
    let voters: BTreeSet<u64> = raft.metrics().membership_config.membership().voter_ids().collect();
    if voters.contains(&lost.0) || !voters.contains(&new.node.0) {
        let mut next = voters;
        next.remove(&lost.0);
        next.insert(new.node.0);
        let change = raft.raft().change_membership(ChangeMembers::ReplaceAllVoters(next), false);
        finish(raft, deadline, "transferring the vote to the new server", change).await?;
    }
    forget(raft, deadline, lost).await?;
    tracing::info!(%lost, new = %new.node, "replaced a metadata server");
    Ok(())
}

/// See [`super::MetadataGroup::add_member`].
pub(super) async fn add(raft: &RaftHandle, new: MetadataMember) -> Result<(), ServiceError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    check_new(raft, &new, None)?;
    let voters = raft.voters();
    if voters.contains(&new) {
        return Ok(());
    }
    if voters.len() >= MOST_VOTERS {
        return Err(invalid(format!(
            "there are already {} metadata servers, and more would only slow the cluster down",
            voters.len()
        )));
    }
    learn(raft, deadline, &new).await?;
    let change = raft.raft().change_membership(ChangeMembers::AddVoterIds(BTreeSet::from([new.node.0])), false);
    finish(raft, deadline, "making the new server a voting member", change).await?;
    tracing::info!(new = %new.node, name = %new.name, "a metadata server became a voting member");
    Ok(())
}

/// See [`super::MetadataGroup::remove_member`]. `prepare` runs only if the removal is allowed.
pub(super) async fn remove(
    raft: &RaftHandle,
    node: MetadataNodeId,
    prepare: impl Future<Output = Result<(), ServiceError>>,
) -> Result<(), ServiceError> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    check_leads(raft)?;
    let group = status::of(raft, 0);
    let Some(member) = group.members.iter().find(|member| member.member.node == node) else { return Ok(()) };
    check_remove(raft, member).await?;
    if node == group.member.node {
        return Err(invalid(format!(
            "{} is the leader; transfer the leadership to another server first",
            member.member.name
        )));
    }
    prepare.await?;
    if member.role == MemberRole::Voter {
        let change = raft.raft().change_membership(ChangeMembers::RemoveVoters(BTreeSet::from([node.0])), false);
        finish(raft, deadline, "removing the server's vote", change).await?;
    }
    forget(raft, deadline, node).await?;
    tracing::info!(%node, name = %member.member.name, "removed a metadata server");
    Ok(())
}

/// Records the new address of a member.
pub(super) async fn set_address(raft: &RaftHandle, moved: MetadataMember) -> Result<(), ServiceError> {
    let nodes = BTreeMap::from([(moved.node.0, Member(moved.clone()))]);
    let change = raft.raft().change_membership(ChangeMembers::SetNodes(nodes), true);
    finish(raft, Instant::now() + CHANGE_TIMEOUT, "changing the address", change).await?;
    tracing::info!(name = %moved.name, address = %moved.address, "a metadata server has a new address");
    Ok(())
}

/// Returns an error if the group could not continue without `member`. The check is retried for a while, because a new
/// leader has not heard from all members yet.
pub(super) async fn check_remove(raft: &RaftHandle, member: &MemberStatus) -> Result<(), ServiceError> {
    let deadline = Instant::now() + HEARD_WITHIN;
    loop {
        let group = status::of(raft, 0);
        match without(&group, member) {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(PERIOD).await,
            checked => return checked,
        }
    }
}

fn without(group: &GroupStatus, member: &MemberStatus) -> Result<(), ServiceError> {
    let voters = || group.members.iter().filter(|member| member.role == MemberRole::Voter);
    if member.role == MemberRole::Learner {
        return Ok(());
    }
    let answering = voters().filter(|member| group.works(member)).count();
    check_removal(voters().count(), answering, group.works(member))
        .map_err(|reason| invalid(format!("{} cannot be removed: {reason}", member.member.name)))
}

/// Removes a non-voting member from the group, if it is still a member.
async fn forget(raft: &RaftHandle, deadline: Instant, node: MetadataNodeId) -> Result<(), ServiceError> {
    if raft.known_member(node).is_none() {
        return Ok(());
    }
    let change = raft.raft().change_membership(ChangeMembers::RemoveNodes(BTreeSet::from([node.0])), false);
    finish(raft, deadline, "removing the server", change).await
}

/// Adds a server as a learner, unless it is already a member, and waits until it has caught up.
async fn learn(raft: &RaftHandle, deadline: Instant, new: &MetadataMember) -> Result<(), ServiceError> {
    if raft.known_member(new.node).is_none() {
        tracing::info!(
            new = %new.node, name = %new.name, address = %new.address,
            "adding a new metadata server as a learner"
        );
        let added = raft.raft().add_learner(new.node.0, Member(new.clone()), false);
        finish(raft, deadline, "adding the learner", added).await?;
    }
    catch_up(raft, deadline, new).await
}

pub(super) fn check_leads(raft: &RaftHandle) -> Result<(), ServiceError> {
    if raft.metrics().state == ServerState::Leader { Ok(()) } else { Err(raft.not_leader()) }
}

fn check(raft: &RaftHandle, lost: MetadataNodeId, new: &MetadataMember) -> Result<(), ServiceError> {
    check_leads(raft)?;
    if lost == new.node {
        return Err(invalid(format!("metadata server {lost} cannot replace itself; the new server needs a new ID")));
    }
    if lost == raft.member().node {
        return Err(invalid(format!("metadata server {lost} is the leader, so it is not lost")));
    }
    check_new(raft, new, Some(lost))?;
    if raft.known_member(lost).is_none() && raft.known_member(new.node).is_none() {
        return Err(invalid(format!("metadata server {lost} is not a member of the group")));
    }
    Ok(())
}

/// Rejects a new member that could be confused with an existing member. The new member may reuse the name and address
/// of the member `lost`, which it replaces.
fn check_new(raft: &RaftHandle, new: &MetadataMember, lost: Option<MetadataNodeId>) -> Result<(), ServiceError> {
    check_leads(raft)?;
    for member in raft.members() {
        let (node, same) = (member.node, member.node == new.node);
        if same && member != *new {
            return Err(invalid(format!(
                "metadata server {node} is already a member, with different details: {member:?}"
            )));
        }
        let is_taken = member.address == new.address || (lost.is_none() && member.name == new.name);
        if !same && (member.incarnation == new.incarnation || (is_taken && Some(node) != lost)) {
            return Err(invalid(format!("{} has the same name, address or incarnation as member {node}", new.name)));
        }
    }
    Ok(())
}

async fn catch_up(raft: &RaftHandle, deadline: Instant, new: &MetadataMember) -> Result<(), ServiceError> {
    loop {
        let metrics = raft.metrics();
        let Some(progress) = &metrics.replication else { return Err(raft.not_leader()) };
        let last = metrics.last_log_index.unwrap_or(0);
        let matched = progress.get(&new.node.0).copied().flatten().map(|id| id.index);
        if matched.is_some_and(|matched| matched + CAUGHT_UP_ENTRIES >= last) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let nothing = "it has received no entries yet; it must be running, and its `metadata` setting must list a \
                 running server";
            let state = matched.map_or(nothing.into(), |matched| format!("it has {matched} of {last} entries"));
            let reason = format!("{} at {} is still catching up ({state}); try again", new.name, new.address);
            return Err(unavailable(reason));
        }
        tokio::time::sleep(PERIOD).await;
    }
}

async fn finish(
    raft: &RaftHandle,
    deadline: Instant,
    what: &str,
    change: impl Future<Output = WriteResult>,
) -> Result<(), ServiceError> {
    let left = deadline.saturating_duration_since(Instant::now()).max(Duration::from_secs(1));
    let failed = |reason: String| Err(unavailable(format!("{what}: {reason}")));
    match tokio::time::timeout(left, change).await {
        Err(_) => failed("no majority confirmed the change in time; try again".into()),
        Ok(Ok(_)) => Ok(()),
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(raft.not_leader()),
        Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
            error @ (ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)),
        )))) => failed(format!("{error}; try again")),
        Ok(Err(error)) => failed(error.to_string()),
    }
}
