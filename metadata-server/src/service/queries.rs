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
use cairn_runtime::telemetry::metric_names as names;
use tokio::time::Instant;

use super::claim_uses;
use crate::errors::unavailable;
use crate::leader::context::{Context, broken, read_state, require_session};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::{MutationFence, WaitLimit, still_held};
use crate::namespace::{self, cluster};
use crate::storage::{ReadView, StorageError};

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
    context: &Context,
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
    loop {
        let mut grants = LeaseGrants::new(context, leader, sent);
        grants.take(&subject(sent.query).into_iter().collect());
        let view = context.fresh_view().await?;
        require_session(&*view, sent.session)?;
        let (view, listed) = match *sent.query {
            // The scan for the names also reads the values, which can take long.
            Query::Xattrs { inode } => {
                read_state(move || namespace::answer(&*view, &Query::Xattrs { inode }).map(|names| (view, Some(names))))
                    .await?
            }
            _ => (view, None),
        };
        match read(context, &mut grants, view, listed).map_err(broken)? {
            Read::Answer { answer, view } => {
                if claim_uses::record(context, &*view, sent.session, claim_uses::of_query(sent.query, &answer)).await? {
                    continue;
                }
                // The holder of the exclusive lease asks this before it grants its first lock.
                if let (Query::LockInTheWay { lock, .. }, Ok(QueryResult::Lock(None))) = (sent.query, &answer)
                    && cluster::exclusive_holder(&*view, lock.inode).map_err(broken)? == Some(sent.session)
                {
                    let now = context.clock.monotonic();
                    leader.leases.with(|table| table.locks_locally(sent.session, lock.inode, now));
                }
                let sequence = cluster::commit_sequence(&*view).map_err(broken)?;
                let grant = grants.finish(&answer);
                return Ok(MetadataReply::Answered { answer: complete(context, leader, answer), sequence, grant });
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
enum Read {
    Answer {
        answer: Answer,
        view: View,
    },
    /// Another session holds the exclusive lease on the file, so only that session knows the file's current state.
    Exclusive {
        inode: InodeId,
        holder: SessionId,
    },
}

/// `known` is the response if it has been read from this view already. It must concern only the query's own inode.
fn read(
    context: &Context,
    grants: &mut LeaseGrants<'_>,
    mut view: View,
    known: Option<Answer>,
) -> Result<Read, StorageError> {
    let QueryRequest { session, query, lease } = *grants.sent;
    let may_name_others = known.is_none();
    let mut answer = known.map_or_else(|| namespace::answer(&*view, &first_query(query, lease)), Ok)?;
    if lease && may_name_others {
        // Some inodes, such as the inode that a lookup finds, are known only from the result of the read. Leases must
        // be granted before reading, so the leader grants leases on these inodes and then repeats the read.
        let mut found = returned_inodes(query, &answer);
        if found.iter().any(|inode| !grants.granted.contains(inode)) {
            for inode in exclusive_candidates(query, &answer) {
                if other_exclusive_holder(&*view, session, inode)?.is_some() {
                    found.remove(&inode);
                }
            }
            grants.take(&found);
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
    Ok(Read::Answer { answer, view })
}

/// Returns the inode that a query is about. Returns None for a lock query, because leases do not cover locks and open
/// files. The response to a lock query only reports the current state.
fn subject(query: &Query) -> Option<InodeId> {
    query.inode().filter(|_| !matches!(query, Query::LockInTheWay { .. }))
}

/// Returns the query for the first read. If leases are requested, a directory is listed twice, and the first listing
/// serves only to find the inodes.
fn first_query(query: &Query, lease: bool) -> std::borrow::Cow<'_, Query> {
    use std::borrow::Cow;
    match query {
        Query::ReadDirectory { inode, after, up_to, limit, attributes: true } if lease => {
            let (inode, after, up_to, limit) = (*inode, *after, *up_to, *limit);
            Cow::Owned(Query::ReadDirectory { inode, after, up_to, limit, attributes: false })
        }
        other => Cow::Borrowed(other),
    }
}

/// Returns all inodes that appear in a response.
fn returned_inodes(query: &Query, answer: &Answer) -> BTreeSet<InodeId> {
    let mut returned: BTreeSet<InodeId> = subject(query).into_iter().collect();
    match (query, answer) {
        (_, Ok(QueryResult::Attributes(found))) => drop(returned.insert(found.inode)),
        (Query::ReadDirectory { attributes: true, .. }, Ok(QueryResult::Entries { entries, .. })) => {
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

/// Returns the holder of a file's exclusive lease, if the holder is a session other than `session`.
fn other_exclusive_holder(
    view: &dyn ReadView,
    session: SessionId,
    file: InodeId,
) -> Result<Option<SessionId>, StorageError> {
    Ok(cluster::exclusive_holder(view, file)?.filter(|holder| *holder != session))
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
        | Query::Neighbors { parent: directory, .. }
        | Query::Scan { directory, .. } => inode == *directory,
        // The response contains the state of the parent, not of the directory itself.
        Query::Parent { inode: directory } => inode != *directory,
        _ => false,
    }
}

/// The leases that are granted for one response.
struct LeaseGrants<'a> {
    context: &'a Context,
    leader: &'a Leader,
    sent: &'a QueryRequest<'a>,
    granted: BTreeSet<InodeId>,
    /// The lease epoch of the first grant. If another epoch begins, the client uses none of the response's leases.
    epoch: Option<LeaseGeneration>,
}

impl<'a> LeaseGrants<'a> {
    fn new(context: &'a Context, leader: &'a Leader, sent: &'a QueryRequest<'a>) -> Self {
        Self { context, leader, sent, granted: BTreeSet::new(), epoch: None }
    }

    fn take(&mut self, inodes: &BTreeSet<InodeId>) {
        if !self.sent.lease || inodes.is_empty() {
            return;
        }
        let wanted: Vec<InodeId> = inodes.difference(&self.granted).copied().collect();
        let now = self.context.clock.monotonic();
        let mut refused: Vec<InodeId> = Vec::new();
        self.leader.leases.in_pieces(&wanted, |table, piece| {
            self.epoch = self.epoch.or_else(|| table.epoch(self.sent.session));
            refused.extend(table.grant(self.sent.session, piece, now));
        });
        self.granted.extend(wanted.into_iter().filter(|inode| refused.binary_search(inode).is_err()));
    }

    /// Returns the leases to include in the response. A granted lease that this response omits still stays in the lease
    /// table. The client may receive the same lease in the response to another query.
    fn finish(self, answer: &Answer) -> Option<LeaseGrant> {
        if self.granted.is_empty() {
            return None;
        }
        if let (Some(inode), Err(FsError::Stale)) = (subject(self.sent.query), answer) {
            // The inode is permanently deleted, so no response will ever include a lease on the inode. The lease can
            // therefore be removed from the lease table.
            self.leader.leases.with(|table| table.release(self.sent.session, &[inode]));
            return None;
        }
        let returned = returned_inodes(self.sent.query, answer);
        let refused: Vec<InodeId> = returned.difference(&self.granted).copied().collect();
        metrics::counter!(names::LEASE_GRANTS).increment((returned.len() - refused.len()) as u64);
        Some(LeaseGrant { generation: self.epoch?, refused })
    }
}

/// Adds the total and free space to a `statfs` result. These values are only in the leader's memory.
fn complete(context: &Context, leader: &Leader, answer: Answer) -> Answer {
    match answer {
        Ok(QueryResult::Statfs(mut statfs)) => {
            let replicas = u64::from(leader.cluster.replicas.max(1));
            let (total, free) = leader.chunk_servers.recent_space(context.clock.monotonic());
            statfs.total_bytes = total / replicas;
            statfs.free_bytes = free / replicas;
            Ok(QueryResult::Statfs(statfs))
        }
        other => other,
    }
}
