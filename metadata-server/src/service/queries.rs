//! Serves linearizable reads to clients, and grants shared leases on the inodes in each response. The leader grants the
//! leases first and reads afterwards, so that the client cannot miss a concurrent mutation. If a conflicting mutation
//! reaches the lease table before the query does, the mutation's fence prevents the lease from being granted. If the
//! mutation arrives after the query, the mutation recalls the lease. A query waits until other clients have released
//! their exclusive leases, but never waits for a mutation fence.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, LeaseGeneration, SessionId};
use cairn_proto::protocol::metadata::{LeaseGrant, MetadataReply, NodeKind, Query, QueryResult};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names as names;
use tokio::time::Instant;

use super::{claim_uses, next_names, short_read};
use crate::errors::unavailable;
use crate::leader::context::{Context, broken, require_session};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::{MutationFence, WaitLimit, still_held};
use crate::namespace::cluster::other_exclusive_holder;
use crate::namespace::command::Use;
use crate::namespace::{self, claims, cluster};
use crate::storage::{ReadView, StorageError, in_background};

type View = Box<dyn ReadView + Send + Sync>;
type Answer = Result<QueryResult, FsError>;

/// A query as the client sent it.
pub(super) struct QueryRequest<'q> {
    pub(super) session: SessionId,
    pub(super) query: &'q Query,
    pub(super) lease: bool,
}

/// Serves a read, after other clients have flushed the files that appear in the response.
pub(super) async fn answer(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    sent: &QueryRequest<'_>,
) -> Result<MetadataReply, ServiceError> {
    // The leader recalls another client's exclusive lease before it grants any shared lease. In the opposite order, the
    // other client would flush its changes, and these changes would cause a recall of the new shared lease. The
    // requesting client would then invalidate its cache entry, and its kernel would discard the response. The state
    // that is read here may be stale, so the exclusive lease is checked again below.
    if let Some(inode) = needs_of_holder(sent.query)
        && let Some(holder) = other_exclusive_holder(&*context.group.view(), sent.session, inode).map_err(broken)?
    {
        recall_exclusive(context, leader, wait_limit, sent.session, inode, holder).await?;
    }
    next_names::recall_writer(context, leader, wait_limit, sent.session, sent.query).await?;
    let mut is_long = false;
    loop {
        let Some(outcome) = attempt(context, leader, wait_limit, sent, is_long).await? else {
            is_long = true;
            continue;
        };
        match outcome {
            Read::Answer { answer, view, grants, uses } => {
                if claim_uses::record(context, &*view, sent.session, uses).await? {
                    continue;
                }
                // The holder of the exclusive lease asks this before it grants its first lock.
                if let (Query::LockInTheWay { lock, .. }, Ok(QueryResult::Lock(None))) = (sent.query, &answer)
                    && cluster::exclusive_holder(&*view, lock.inode).map_err(broken)? == Some(sent.session)
                {
                    let now = context.clock.monotonic();
                    leader.leases.with(|table| table.locks_locally(sent.session, lock.inode, now));
                }
                next_names::recall_before_removal(context, leader, sent.session, sent.query, &answer)
                    .map_err(broken)?;
                let sequence = cluster::commit_sequence(&*view).map_err(broken)?;
                let grant = grants.finish(leader, sent.query, &answer);
                return Ok(MetadataReply::Answered { answer, sequence, grant });
            }
            Read::Exclusive { inode, holder } => {
                recall_exclusive(context, leader, wait_limit, sent.session, inode, holder).await?;
            }
        }
        if Instant::now() >= wait_limit.deadline {
            return Err(unavailable("other clients are continuously writing to the file"));
        }
    }
}

/// Waits until `holder` no longer has the exclusive lease on the file. Either the holder flushes the file and releases
/// the lease, or the holder loses the lease. `session` is the requesting session.
pub(super) async fn recall_exclusive(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    session: SessionId,
    inode: InodeId,
    holder: SessionId,
) -> Result<(), ServiceError> {
    let mut fence = MutationFence::begin(leader, session, |table, id| {
        let now = context.clock.monotonic();
        if wait_limit.is_next_writer(inode) {
            table.wait_for_turn(id);
        }
        table.need(id, &still_held(&*context.group.view(), &[(inode, holder)])?, now);
        Ok(table.poll(id, now))
    })?;
    fence.ready(context, wait_limit).await.map(drop)
}

/// The result of reading the state.
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
enum Read {
    Answer {
        answer: Answer,
        view: View,
        grants: LeaseGrants,
        /// The uses of claimed inodes that must be recorded before the response is sent.
        uses: Vec<(InodeId, Use)>,
    },
    /// Another session holds the exclusive lease on the file, so only that session knows the file's current state.
    Exclusive { inode: InodeId, holder: SessionId },
}

/// Grants the leases and reads the response once. Unless the query is known to be long, this happens on the caller's
/// thread, and the result is None if the query turns out to be long.
async fn attempt(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    sent: &QueryRequest<'_>,
    is_long: bool,
) -> Result<Option<Read>, ServiceError> {
    let QueryRequest { session, query, lease } = *sent;
    // The wait comes first, so that a waiting query keeps no view, and its confirmation of leadership does not age.
    let permit = if is_long { Some(context.long_queries.enter(session, wait_limit.deadline).await?) } else { None };
    let mut grants = LeaseGrants { session, lease, asked: BTreeSet::new(), granted: BTreeSet::new(), epoch: None };
    if lease && !leaves_other_holder(context, session, query).map_err(broken)? {
        grants.take(context, leader, &subject(query).into_iter().collect());
    }
    let view = context.fresh_view().await?;
    require_session(&*view, session)?;
    let Some(permit) = permit else {
        // The remaining work is proportional to the first read.
        let first = short_read::attempt(&*view, |view| first_read(view, query, lease)).map_err(broken)?;
        return first.map(|first| read(context, leader, query, grants, view, first).map_err(broken)).transpose();
    };
    let (context, leader, query, limits) = (context.clone(), leader.clone(), query.clone(), tunables());
    let work = move || {
        let first = first_read(&*view, &query, lease)?;
        read(&context, &leader, &query, grants, view, first)
    };
    permit.run(move || limits.during(work).map(Some).map_err(broken)).await
}

/// Completes the response that [`first_read`] has read from this view.
fn read(
    context: &Context,
    leader: &Leader,
    query: &Query,
    mut grants: LeaseGrants,
    mut view: View,
    mut answer: Answer,
) -> Result<Read, StorageError> {
    let session = grants.session;
    // A list of extended attributes names no other inode, and can be too expensive to read twice.
    if grants.lease && !matches!(query, Query::Xattrs { .. }) {
        // Some inodes, such as the inode that a lookup finds, are known only from the result of the read. Leases must
        // be granted before reading, so the leader grants leases on these inodes and then repeats the read.
        let mut found = returned_inodes(query, &answer);
        if found.iter().any(|inode| !grants.asked.contains(inode)) {
            for inode in exclusive_candidates(query, &answer) {
                if other_exclusive_holder(&*view, session, inode)?.is_some() {
                    found.remove(&inode);
                }
            }
            grants.take(context, leader, &found);
            view = context.group.view();
            answer = namespace::answer(&*view, query)?;
        }
    }
    if let Query::LockInTheWay { lock, .. } = query
        && let Some(holder) = other_exclusive_holder(&*view, session, lock.inode)?
    {
        return Ok(Read::Exclusive { inode: lock.inode, holder });
    }
    let mut held_by_others = BTreeSet::new();
    for inode in exclusive_candidates(query, &answer) {
        let Some(holder) = other_exclusive_holder(&*view, session, inode)? else { continue };
        if shows_state(query, inode) {
            return Ok(Read::Exclusive { inode, holder });
        }
        grants.granted.remove(&inode);
        held_by_others.insert(inode);
    }
    if let Ok(QueryResult::Entries { entries, .. }) = &mut answer {
        entries
            .iter_mut()
            .filter(|entry| held_by_others.contains(&entry.inode))
            .for_each(|entry| entry.attributes = None);
    }
    if let Ok(QueryResult::Files(files)) = &mut answer {
        files.retain(|(file, _)| !held_by_others.contains(&file.inode));
    }
    if let Ok(QueryResult::Scanned { entries, .. }) = &mut answer {
        for entry in entries {
            if let Some((attributes, _)) = &entry.state
                && cluster::exclusive_holder(&*view, attributes.inode)?.is_some()
            {
                entry.state = None;
            }
        }
    }
    let uses = claims::unrecorded(&*view, session, claim_uses::of_query(query, &answer))?;
    Ok(Read::Answer { answer, view, grants, uses })
}

/// Returns the inode that a query is about. Returns None for a lock query, because leases do not cover locks and open
/// files. The response to a lock query only reports the current state.
fn subject(query: &Query) -> Option<InodeId> {
    query.inode().filter(|_| !matches!(query, Query::LockInTheWay { .. }))
}

/// Reads a response for the first time. If leases are requested, a directory is listed twice, and the first listing
/// serves only to find the inodes.
fn first_read(view: &dyn ReadView, query: &Query, lease: bool) -> Result<Answer, StorageError> {
    match *query {
        Query::ReadDirectory { inode, after, up_to, limit, attributes: true } if lease => {
            namespace::answer(view, &Query::ReadDirectory { inode, after, up_to, limit, attributes: false })
        }
        Query::Lookups { parent, ref names, attributes: true, for_removal } if lease => {
            namespace::answer(view, &Query::Lookups { parent, names: names.clone(), attributes: false, for_removal })
        }
        // The scan for the names also reads the values, which must not fill the engine's cache.
        Query::Xattrs { .. } => in_background(|| namespace::answer(view, query)),
        _ => namespace::answer(view, query),
    }
}

/// Returns all inodes that appear in a response.
fn returned_inodes(query: &Query, answer: &Answer) -> BTreeSet<InodeId> {
    let mut returned: BTreeSet<InodeId> = subject(query).into_iter().collect();
    match (query, answer) {
        (_, Ok(QueryResult::Attributes(found))) => drop(returned.insert(found.inode)),
        (
            Query::ReadDirectory { attributes: true, .. } | Query::Lookups { attributes: true, .. },
            Ok(QueryResult::Entries { entries, .. }),
        ) => {
            returned.extend(entries.iter().map(|entry| entry.inode));
        }
        (_, Ok(QueryResult::Files(files))) => returned.extend(files.iter().map(|(file, _)| file.inode)),
        _ => {}
    }
    returned
}

/// Returns the inodes in a response that can have an exclusive lease. Only regular files and directories can have such
/// a lease.
fn exclusive_candidates(query: &Query, answer: &Answer) -> BTreeSet<InodeId> {
    let can_be = |kind| matches!(kind, NodeKind::File | NodeKind::Directory);
    let mut candidates = returned_inodes(query, answer);
    match answer {
        _ if matches!(query, Query::ReadLink { .. }) => candidates.clear(),
        Ok(QueryResult::Attributes(found)) if !can_be(found.kind) => drop(candidates.remove(&found.inode)),
        Ok(QueryResult::Entries { entries, .. }) => {
            for entry in entries.iter().filter(|entry| !can_be(entry.kind)) {
                candidates.remove(&entry.inode);
            }
        }
        _ => {}
    }
    candidates
}

/// Returns whether another session has an exclusive lease on the query's subject that the query does not recall. A
/// shared lease would then be of no use, and that session's next commit would wait for its recall.
fn leaves_other_holder(context: &Context, session: SessionId, query: &Query) -> Result<bool, StorageError> {
    match subject(query).filter(|_| needs_of_holder(query).is_none()) {
        Some(inode) => Ok(other_exclusive_holder(&*context.group.view(), session, inode)?.is_some()),
        None => Ok(false),
    }
}

/// Returns the inode whose exclusive lease must be recalled before anything is read.
fn needs_of_holder(query: &Query) -> Option<InodeId> {
    // A lock query also needs the recall, because the holder of the exclusive lease may have granted locks locally.
    query.inode().filter(|inode| matches!(query, Query::LockInTheWay { .. }) || shows_state(query, *inode))
}

/// Returns whether the response to the query depends on the state of `inode`. A client that holds the exclusive lease
/// on the inode may have unsent changes to that state.
fn shows_state(query: &Query, inode: InodeId) -> bool {
    match query {
        Query::Lookup { .. } | Query::Attributes { .. } => true,
        Query::Extents { .. } | Query::SomeExtents { .. } | Query::Contents { .. } => true,
        // A listing depends only on the directory itself. If another session holds the exclusive lease on a listed
        // inode, that entry is returned without attributes.
        Query::ReadDirectory { inode: directory, .. }
        | Query::Lookups { parent: directory, .. }
        | Query::Neighbors { parent: directory, .. }
        | Query::Scan { directory, .. } => inode == *directory,
        // The response contains the state of the parent, not of the directory itself.
        Query::Parent { inode: directory } => inode != *directory,
        _ => false,
    }
}

/// The leases that are granted for one response.
struct LeaseGrants {
    session: SessionId,
    /// Whether the client has asked for leases.
    lease: bool,
    /// The lease table counts a session's queries, so it is asked only once for each inode.
    asked: BTreeSet<InodeId>,
    granted: BTreeSet<InodeId>,
    /// The lease epoch of the first grant. If another epoch begins, the client uses none of the response's leases.
    epoch: Option<LeaseGeneration>,
}

impl LeaseGrants {
    fn take(&mut self, context: &Context, leader: &Leader, inodes: &BTreeSet<InodeId>) {
        if !self.lease || inodes.is_empty() {
            return;
        }
        let wanted: Vec<InodeId> = inodes.iter().copied().filter(|inode| self.asked.insert(*inode)).collect();
        let now = context.clock.monotonic();
        let mut refused: Vec<InodeId> = Vec::new();
        leader.leases.in_pieces(&wanted, |table, piece| {
            self.epoch = self.epoch.or_else(|| table.epoch(self.session));
            refused.extend(table.grant(self.session, piece, now));
        });
        self.granted.extend(wanted.into_iter().filter(|inode| refused.binary_search(inode).is_err()));
    }

    /// Returns the leases to include in the response. A granted lease that this response omits still stays in the lease
    /// table. The client may receive the same lease in the response to another query.
    fn finish(self, leader: &Leader, query: &Query, answer: &Answer) -> Option<LeaseGrant> {
        if self.granted.is_empty() {
            return None;
        }
        if let (Some(inode), Err(FsError::Stale)) = (subject(query), answer) {
            // The inode is permanently deleted, so no response will ever include a lease on the inode. The lease can
            // therefore be removed from the lease table.
            leader.leases.with(|table| table.release(self.session, &[inode]));
            return None;
        }
        let returned = returned_inodes(query, answer);
        let refused: Vec<InodeId> = returned.difference(&self.granted).copied().collect();
        metrics::counter!(names::LEASE_GRANTS).increment((returned.len() - refused.len()) as u64);
        Some(LeaseGrant { generation: self.epoch?, refused })
    }
}
