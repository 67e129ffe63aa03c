//! Handles a client's mutation. The leader recalls conflicting leases, waits for their release, proposes the mutation,
//! and responds with what has changed. Usually there is no conflicting lease. The request then does not wait, and locks
//! the lease table only twice: before and after the proposal.
//!
//! The mutation fence, which blocks new leases on the affected inodes, stays in place as long as the outcome of the
//! proposed command is unknown. Otherwise the leader could grant a lease, and the command could then change data that
//! is cached under that lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId, SessionId};
use cairn_proto::protocol::metadata::{
    Attributes, ChangeEffects, Covered, MetadataReply, Mutation, MutationResult, NodeKind, Query, QueryResult,
    RecallScope, Stamp, TakenFor,
};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_runtime::telemetry::metric_names as names;
use tokio::time::Instant;

use super::audit::{self, Audited, Author};
use super::full_metadata;
use super::lease_releases;
use super::lock_releases;
use super::scope;
use super::snapshot_reads;
use super::turns::{self, Turn};
use crate::errors::{internal, unavailable};
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::leadership::Leader;
use crate::leader::quotas::withdrawal;
use crate::leader::sessions::mutation_fence::{MutationFence, WaitLimit};
use crate::lease::{LeaseTable, MutationId, Need, Readiness};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::plan::{self, AffectedInode};
use crate::namespace::{self, claims, cluster};
use crate::storage::{ReadView, StorageError};
use crate::write_reserve::Level;

/// The interval between attempts to determine the outcome of a command.
const OUTCOME_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A mutation as the client sent it.
pub(super) struct MutationRequest {
    pub(super) author: Author,
    pub(super) stamp: Stamp,
    pub(super) mutation: Mutation,
    /// The cache entries that the client has stopped using while this mutation is in flight.
    pub(super) suspended: Vec<Covered>,
    /// The directories that the client's kernel has cached under the file names in the mutation.
    pub(super) expected_dentries: Vec<TakenFor>,
}

impl MutationRequest {
    fn suspended(&self, inode: InodeId) -> Option<&Covered> {
        self.suspended.iter().find(|entry| entry.inode == inode)
    }

    /// Returns whether the mutation is a batch. The client has already applied a batch locally, so the client's cache
    /// reflects the changes.
    fn is_batch(&self) -> bool {
        matches!(self.mutation, Mutation::Batch { .. })
    }

    /// Returns whether the mutation may carry changes that occupy the client's buffers until the response arrives.
    fn may_be_buffered(&self) -> bool {
        matches!(self.mutation, Mutation::Batch { .. } | Mutation::CommitStored { .. } | Mutation::Flush { .. })
    }

    /// Returns whether the mutation only requests exclusive leases, without changing any file. Such a mutation acquires
    /// only leases that no other client needs.
    fn leases_in_advance(&self) -> bool {
        matches!(self.mutation, Mutation::LeaseInAdvance { .. })
    }
}

/// Performs a mutation and returns the response.
pub(super) async fn mutate(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    request: RequestId,
    wait_limit: &WaitLimit,
    mut sent: MutationRequest,
) -> Result<MetadataReply, ServiceError> {
    let (session, deadline) = (sent.stamp.session, wait_limit.deadline);
    let turn = turns::wait(context, leader, wait_limit, session, &sent.mutation).await?;
    let source = snapshot_reads::find_source(context, &sent.mutation).await?;
    let mut refused = BTreeSet::new();
    let permit = leader.access.permit(&sent.author.certificate);
    let is_allowed = permit.is_some() && leader.metadata_space.level(context) == Level::Ample;
    let may_take = admit_leases(&mut sent.mutation, is_allowed);
    if let (Mutation::AcquireToRewrite { inode }, true) = (&sent.mutation, may_take) {
        turns::wait_to_rewrite(context, leader, deadline, session, *inode).await?;
    }
    let mut affected = affected(context, &sent, &refused, may_take)?;
    let mut fence =
        MutationFence::begin(leader, session, |table, id| enter(context, table, id, &mut affected, &sent, turn))?;
    loop {
        turns::end_unless_needed(wait_limit, &sent.mutation, &affected);
        let inodes =
            if sent.is_batch() { Vec::new() } else { to_suspend(context, &fence, &affected, &sent).map_err(broken)? };
        if !inodes.is_empty() {
            return Ok(MetadataReply::NotCovered { inodes });
        }
        let removes_last_name = affected.iter().any(|known| known.last_name);
        let keep_open = fence.ready(context, wait_limit).await?;
        let removed = affected.iter().filter(|known| known.last_name).map(|known| known.inode);
        let keep_open = scope::permitted_readers(context, leader, keep_open, removed).map_err(broken)?;
        if sent.leases_in_advance() {
            affected.retain(|known| !fence.is_open_elsewhere(session, known.inode));
        }
        if plan::keeps_data(&sent.mutation) {
            // Another client keeps its pages, so the first write has to request the exclusive lease.
            affected
                .iter_mut()
                .for_each(|known| known.take = known.take && !fence.is_cached_elsewhere(session, known.inode));
        }
        let action = Action::Mutate {
            stamp: sent.stamp,
            mutation: sent.mutation.clone(),
            pinned: affected.iter().filter(|known| known.change || known.take).map(|known| known.inode).collect(),
            keep_open: removes_last_name.then_some(keep_open),
            taken_for: sent.expected_dentries.clone(),
        };
        let (action, audited) = match full_metadata::refusal(context, leader, sent.stamp, &sent.mutation)? {
            Some(refusal) => (refusal, None),
            None => (
                snapshot_reads::with_source(action, source.as_ref()),
                audit::begin(context, &sent.author, sent.stamp, &sent.mutation),
            ),
        };
        let outcome;
        let releases = (session, lease_releases::candidates(&sent.mutation));
        (fence, outcome) = propose(context, leader, request, fence, action, audited, releases).await?;
        match outcome {
            Outcome::Mutated { result, changed, remembered } => {
                let result = full_metadata::result(&sent.mutation, result);
                leader.locks.changed(context, session, &sent.mutation, &result);
                leader.defrag.count_commits(&sent.mutation);
                let stored = if sent.may_be_buffered() { changed.clone() } else { Vec::new() };
                let may_lease = !remembered && !wait_limit.has_rivals();
                let reply = answer(context, fence, &sent, result, changed, may_lease).map_err(broken)?;
                return withdrawal::before_response(context, leader, session, stored).await.map(|()| reply);
            }
            // The state changed after the leader had predicted the affected inodes, and the mutation now also affects
            // these inodes. The fence is extended to them, and the mutation is proposed again. Without inodes, a
            // lock has been retained since the leader last asked for it.
            Outcome::OutsideFence { inodes } => {
                tracing::debug!(%session, ?inodes, "a mutation affects more inodes than planned; proposing it again");
                if inodes.is_empty() {
                    Box::pin(lock_releases::before_request(context, leader, wait_limit, session, &mut sent.mutation))
                        .await?;
                }
                refused.extend(inodes);
                let turn = turns::wait(context, leader, wait_limit, session, &sent.mutation).await?;
                affected = self::affected(context, &sent, &refused, may_take)?;
                fence.extend(|table, id| enter(context, table, id, &mut affected, &sent, turn))?;
            }
            Outcome::NotApplicable => return Err(ServiceError::SessionEnded { session }),
            Outcome::BadSequence => return Err(ServiceError::BadSequence),
            other => return Err(unexpected(&other)),
        }
        if Instant::now() >= deadline {
            return Err(unavailable("the set of inodes that this operation affects keeps changing"));
        }
    }
}

/// Returns whether a mutation may take exclusive leases. If not, it no longer asks for the lease on an inode that it
/// creates. A client has already acknowledged the operations of a batch, so their leases are recalled afterwards.
fn admit_leases(mutation: &mut Mutation, is_allowed: bool) -> bool {
    if let Mutation::Create { exclusive_lease, .. } | Mutation::CreateUnnamed { exclusive_lease, .. } = mutation {
        *exclusive_lease &= is_allowed;
    }
    is_allowed || matches!(mutation, Mutation::Batch { .. })
}

/// Returns the inodes that the mutation affects in the leader's current state, plus the inodes in `refused`. These are
/// the inodes for which the state machine rejected an earlier attempt as `OutsideFence`. Without `may_take`, the mutation
/// gets no exclusive lease on them.
fn affected(
    context: &Context,
    sent: &MutationRequest,
    refused: &BTreeSet<InodeId>,
    may_take: bool,
) -> Result<Vec<AffectedInode>, ServiceError> {
    let view = context.group.view();
    let mut affected = plan::plan(&*view, &sent.mutation).map_err(broken)?;
    affected.iter_mut().for_each(|known| known.take &= may_take);
    // A change that conflicts with another client's is refused, so it must not disturb that client.
    if !sent.is_batch()
        && !affected.is_empty()
        && claims::refuses(&*view, sent.stamp.session, &sent.mutation).map_err(broken)?
    {
        affected.clear();
    }
    // A batch must not wait for another client's exclusive lease, because that client's batch may be waiting too. A
    // correct batch changes no such inode, but its plan can include one. This happens if the batch is a retry that has
    // already been applied, or if it releases an unlinked file that only the other client has registered. If the batch
    // does change the inode, the state machine rejects it, and the inode is in `refused` at the next attempt.
    if sent.leases_in_advance() || sent.is_batch() {
        affected.retain(|known| known.exclusive.is_none_or(|holder| holder == sent.stamp.session));
    }
    for inode in refused {
        // A batch may remove the last link to this inode, so other clients must be asked whether they have the file
        // open.
        let last_name = sent.is_batch();
        if let Some(known) = affected.iter_mut().find(|known| known.inode == *inode) {
            known.last_name |= last_name;
            continue;
        }
        let exclusive = cluster::exclusive_holder(&*view, *inode).map_err(broken)?;
        affected.push(AffectedInode { inode: *inode, change: true, take: false, last_name, exclusive });
    }
    Ok(affected)
}

/// Returns the files whose cache entries the sending client must suspend (stop using) before the mutation is proposed.
/// A file is included if the mutation changes the file and the client holds the file's exclusive lease. A file is also
/// included if the client may acquire that lease before the mutation is applied. Without the suspension, the client
/// would continue to serve the old state of these files. Recalling the lease is not an option, because the client's
/// commits must not wait for a recall.
///
/// A request that is acquiring an exclusive lease has a mutation fence on the file. After the current mutation has set
/// its own fence, this function can therefore detect every exclusive lease. A lease that was already acquired is in the
/// replicated state. A lease that is still being acquired shows up as a second fence on the file.
fn to_suspend(
    context: &Context,
    fence: &MutationFence,
    affected: &[AffectedInode],
    sent: &MutationRequest,
) -> Result<Vec<InodeId>, StorageError> {
    let mut inodes = Vec::new();
    for known in affected.iter().filter(|known| known.change && sent.suspended(known.inode).is_none()) {
        // Another mutation may be acquiring the exclusive lease right now. That mutation first records the lease in the
        // replicated state, and then removes its fence. The fence is therefore checked first and the state second. In
        // the opposite order, the other mutation could finish between the two checks, and neither check would detect
        // the lease.
        let may_take = fence.is_shared(known.inode);
        let holder = cluster::exclusive_holder(&*context.group.view(), known.inode)?;
        if may_take || holder == Some(sent.stamp.session) {
            inodes.push(known.inode);
        }
    }
    Ok(inodes)
}

/// Sets the mutation fences and recalls the leases. If the mutation asks for an exclusive lease that cannot be granted
/// now, the mutation continues without that lease.
fn enter(
    context: &Context,
    table: &mut LeaseTable,
    id: MutationId,
    affected: &mut [AffectedInode],
    sent: &MutationRequest,
    turn: Turn,
) -> Result<Readiness, ServiceError> {
    let (session, now) = (sent.stamp.session, context.clock.monotonic());
    turn.allow(table, id);
    if plan::keeps_data(&sent.mutation) {
        table.keep_data(id);
    }
    let mut needs = Vec::with_capacity(affected.len());
    for known in affected {
        // The lease may have been released since the plan was made. Under the table's lock, a release is either in the
        // state, or finds the recall in the table and completes it.
        if known.exclusive.is_some_and(|holder| holder != session) {
            known.exclusive = cluster::exclusive_holder(&*context.group.view(), known.inode).map_err(broken)?;
        }
        let rewrites = matches!(sent.mutation, Mutation::AcquireToRewrite { .. });
        known.take &= sent.is_batch()
            || (rewrites && table.is_next(session, Some(id), known.inode, known.exclusive))
            || table.may_take_exclusive(id, known.inode, now)
            || table.may_take_turn(id, known.inode, known.exclusive, now);
        // A delegation would take all entries from a client that is using them, and its next path would end it.
        known.take = known.take && (sent.is_batch() || !table.are_entries_kept_elsewhere(session, known.inode));
        if let Some(names) = plan::changed_entries(&sent.mutation, known.inode) {
            table.narrow(id, known.inode, RecallScope::Entries(names));
        }
        // The holder of an exclusive lease can change any byte, so nobody else keeps a part of its file.
        if let Some(offset) = plan::changed_data(&sent.mutation, known.inode).filter(|_| known.exclusive.is_none()) {
            table.narrow(id, known.inode, RecallScope::DataFrom(offset));
        }
        needs.push(Need {
            inode: known.inode,
            change: known.change || known.take,
            exclusive: known.exclusive,
            last_name: known.last_name,
            suspended: sent.is_batch() || sent.leases_in_advance() || sent.suspended(known.inode).is_some(),
            open: sent.suspended(known.inode).is_some_and(|entry| entry.open),
        });
    }
    table.need(id, &needs, now);
    if sent.leases_in_advance() {
        needs.iter().for_each(|need| table.recheck_open(id, need.inode, now));
    }
    if table.blocked_since(id).is_some() {
        lease_releases::assert_may_wait(context, session, &sent.mutation).map_err(broken)?;
    }
    Ok(table.poll(id, now))
}

/// Proposes the action in a separate task, which continues even if the request is canceled. The task owns the mutation
/// fence, so the fence stays in place until the outcome is known. `releases` are the exclusive leases of the
/// sending session that the action may end.
async fn propose(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    request: RequestId,
    fence: MutationFence,
    action: Action,
    audited: Option<Audited>,
    (session, releases): (SessionId, Vec<InodeId>),
) -> Result<(MutationFence, Outcome), ServiceError> {
    let (context, leader) = (context.clone(), leader.clone());
    let proposing = cairn_runtime::task::spawn(async move {
        // The fence protects nothing in a later term, which has another lease table.
        if leader.has_ended() {
            return Err(ServiceError::NotLeader { leader: None });
        }
        let outcome = context.group.propose(request, action).await;
        if let Some(audited) = audited {
            audited.end(&context, &outcome);
        }
        if let Ok(Outcome::Mutated { .. }) = &outcome {
            lease_releases::complete_recalls(&context, &leader, session, &releases).map_err(broken)?;
        }
        match outcome {
            Ok(outcome) => Ok((fence, outcome)),
            Err(error @ ServiceError::Invalid { .. }) => Err(error),
            Err(error) => {
                cairn_runtime::task::spawn(async move { await_outcome(&context, &leader, fence).await });
                Err(error)
            }
        }
    });
    proposing.await.unwrap_or_else(|panic| Err(internal(panic)))
}

/// Keeps a command's mutation fence in place until the command has been applied, or can no longer be applied.
async fn await_outcome(context: &Context, leader: &Leader, fence: MutationFence) {
    let settled = async {
        while context.propose(Action::no_op()).await.is_err() {
            tokio::time::sleep(OUTCOME_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = settled => {}
        // This server is no longer the leader and grants no more leases, so the fence is no longer needed.
        () = leader.ended() => {}
    }
    drop(fence);
}

/// Builds the response. The function first grants the sending client leases on the changed inodes, and then reads these
/// inodes. `may_lease` is false in two cases. A retry that received the stored result of the first attempt gets no
/// leases, because other clients may have changed the inodes, and especially their directory entries, since that attempt.
/// A mutation that takes turns with others gets none, because the next one would have to recall them.
fn answer(
    context: &Context,
    mut fence: MutationFence,
    sent: &MutationRequest,
    mut result: Result<MutationResult, FsError>,
    changed: Vec<InodeId>,
    may_lease: bool,
) -> Result<MetadataReply, StorageError> {
    let session = sent.stamp.session;
    let grants = plan::needs_mutation_fence(&sent.mutation) && may_lease;
    let written = if grants { &changed[..] } else { &[] };
    let (granted, epoch) = fence.finish(context, written);
    let view = context.group.view();
    if sent.is_batch() {
        let changed = not_held(context, &fence, &*view, session, changed, &granted)?;
        let effects =
            ChangeEffects { sequence: cluster::commit_sequence(&*view)?, changed, held: Vec::new(), generation: epoch };
        return Ok(MetadataReply::Mutated { result, effects });
    }
    let mut held = Vec::with_capacity(granted.len());
    for inode in granted {
        // Another client may have acquired the exclusive lease since the mutation was applied. In that case, the
        // response must not include a lease on this inode. The check uses the replicated state. The lease table cannot
        // help: it does not track exclusive leases, and the other client's mutation fence has already been removed. The
        // sender's shared lease still stays in the lease table, because the sender may receive the same lease in the
        // response to another request.
        if cluster::other_exclusive_holder(&*view, session, inode)?.is_some() {
            continue;
        }
        match attributes(&*view, inode)? {
            Some(attributes) => held.push(attributes),
            // The inode was deleted and its number is never reused, so no response will ever include a lease on the
            // inode. The lease can therefore be removed from the lease table.
            None => fence.leader().leases.with(|table| table.release(session, &[inode])),
        }
    }
    metrics::counter!(names::LEASE_GRANTS).increment(held.len() as u64);
    if let Ok(
        MutationResult::Node { attributes, exclusive, .. } | MutationResult::Opened { attributes, exclusive, .. },
    ) = &mut result
    {
        // A retry receives the stored result of the first attempt. That result may report an exclusive lease that has
        // since been recalled. The response therefore includes the lease only if the session still holds it.
        *exclusive = *exclusive && cluster::exclusive_holder(&*view, attributes.inode)? == Some(session);
    }
    let sequence = cluster::commit_sequence(&*view)?;
    Ok(MetadataReply::Mutated { result, effects: ChangeEffects { sequence, changed, held, generation: epoch } })
}

/// Returns the inodes that a batch has changed and for which the sending client receives no lease. An inode gets no
/// lease if other clients need the inode, or if the inode was deleted.
///
/// No other client can have acquired an exclusive lease on such an inode since the batch was applied. To reach the
/// inode, another client must look up a path through directories that are delegated to the sending client. The sending
/// client releases these delegations only after it receives this response.
fn not_held(
    context: &Context,
    fence: &MutationFence,
    view: &dyn ReadView,
    session: SessionId,
    changed: Vec<InodeId>,
    granted: &[InodeId],
) -> Result<Vec<InodeId>, StorageError> {
    let granted: BTreeSet<InodeId> = granted.iter().copied().collect();
    let (mut not_held, mut gone, mut files) = (Vec::new(), Vec::new(), Vec::new());
    for inode in changed {
        if !namespace::exists(view, inode)? {
            gone.push(inode);
        } else if !granted.contains(&inode) {
            not_held.push(inode);
            // Only a regular file outlives its last link while it is open.
            if attributes(view, inode)?.is_some_and(|found| found.kind == NodeKind::File) {
                files.push(inode);
            }
        }
    }
    fence.leader().leases.with(|table| {
        table.release(session, &gone);
        // The sending client assumed that it had leases on the files that it created. It may therefore have opened
        // these files for reading without notifying the leader. To be safe, the leader records the files as open.
        table.record_open(session, &files, context.clock.monotonic());
    });
    not_held.extend(gone);
    Ok(not_held)
}

/// Returns the attributes of an inode, if it exists.
pub(super) fn attributes(view: &dyn ReadView, inode: InodeId) -> Result<Option<Attributes>, StorageError> {
    Ok(match namespace::answer(view, &Query::Attributes { inode })? {
        Ok(QueryResult::Attributes(attributes)) => Some(attributes),
        _ => None,
    })
}
