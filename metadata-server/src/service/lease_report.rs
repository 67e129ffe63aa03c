//! Lease reports for `cairnctl leases` and `cairnctl session list`.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::MAX_LEASES_PER_MESSAGE;
use cairn_proto::name::Name;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{HeldLease, InodeLeaseStatus, LeaseReport, LeasesOf, SessionLeaseStatus};
use cairn_proto::protocol::metadata::{Query, QueryResult};
use tokio::time::Instant;

use crate::errors::invalid;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::recall_all;
use crate::namespace::cluster::SessionRecord;
use crate::namespace::{self, cluster};
use crate::storage::ReadView;

/// How long the leader waits for a client to send the namespace operations or locks that the client has handled
/// locally.
pub(super) const RECALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the leader's current lease state.
pub(super) async fn report(
    context: &Context,
    leader: &Arc<Leader>,
    of: &LeasesOf,
) -> Result<LeaseReport, ServiceError> {
    let view = context.fresh_view().await?;
    let totals = leader.leases.with(|table| table.totals());
    let mut report = LeaseReport {
        leases: totals.leases as u64,
        pinned: totals.mutation_fences as u64,
        recalls: totals.recalls as u64,
        ..LeaseReport::default()
    };
    match of {
        LeasesOf::Cluster => {
            let records = read_state(move || cluster::sessions(&*view)).await?;
            report.sessions = sessions(context, leader, records).await?;
        }
        LeasesOf::Session(id) => {
            let record = cluster::session(&*view, *id).map_err(broken)?.ok_or_else(|| no_session(*id))?;
            report.held = held(leader, &*view, *id)?;
            report.sessions = sessions(context, leader, vec![record]).await?;
        }
        LeasesOf::Path(path) => {
            let found = resolve(context, leader, path).await?;
            report.inode = Some(inode(context, leader, &*context.group.view(), found)?);
        }
    }
    Ok(report)
}

/// Returns the error for a session that does not exist.
pub(super) fn no_session(session: SessionId) -> ServiceError {
    invalid(format!("there is no session {session}"))
}

async fn sessions(
    context: &Context,
    leader: &Leader,
    records: Vec<SessionRecord>,
) -> Result<Vec<SessionLeaseStatus>, ServiceError> {
    let view = context.group.view();
    // A session may hold very many files, so the counts must not occupy a thread that serves requests.
    let count = move |record: SessionRecord| {
        let exclusive = cluster::held_exclusively(&*view, record.session, usize::MAX)?.len() as u64;
        Ok(((exclusive, cluster::open_files(&*view, record.session)?), record))
    };
    let counted: Vec<_> = read_state(move || records.into_iter().map(count).collect()).await?;
    Ok(counted.into_iter().map(|(counts, record)| session(context, leader, record, counts)).collect())
}

fn session(
    context: &Context,
    leader: &Leader,
    record: SessionRecord,
    (exclusive, open_files): (u64, u64),
) -> SessionLeaseStatus {
    let (id, now) = (record.session, context.clock.monotonic());
    let leases = leader.leases.with(|table| table.session(id));
    SessionLeaseStatus {
        session: id,
        client: record.client,
        silent_ms: leader.sessions.silence(id, now).map(|silence| silence.as_millis() as u64),
        open_files,
        checked_in: leases.as_ref().is_some_and(|leases| leases.checked_in),
        valid_ms: leases.as_ref().map_or(0, |leases| leases.expiry.saturating_sub(now).as_millis() as u64),
        shared: leases.as_ref().map_or(0, |leases| leases.held as u64),
        exclusive,
        recalls: leases.as_ref().map_or(0, |leases| leases.recalls as u64),
    }
}

fn held(leader: &Leader, view: &dyn ReadView, session: SessionId) -> Result<Vec<HeldLease>, ServiceError> {
    let exclusive = cluster::held_exclusively(view, session, MAX_LEASES_PER_MESSAGE).map_err(broken)?;
    let shared = leader.leases.with(|table| table.held_by(session, MAX_LEASES_PER_MESSAGE));
    let exclusive = exclusive.into_iter().map(|inode| HeldLease { inode, exclusive: true });
    Ok(exclusive.chain(shared.into_iter().map(|inode| HeldLease { inode, exclusive: false })).collect())
}

fn inode(
    context: &Context,
    leader: &Leader,
    view: &dyn ReadView,
    inode: InodeId,
) -> Result<InodeLeaseStatus, ServiceError> {
    let exclusive = cluster::exclusive_holder(view, inode).map_err(broken)?;
    let now = context.clock.monotonic();
    Ok(leader.leases.with(|table| InodeLeaseStatus {
        inode,
        shared: table.holders_of(inode),
        exclusive,
        pinned: table.is_mutation_fenced(inode),
        contended: table.is_contended(inode, now),
    }))
}

/// Resolves a path, relative to the root, to an inode. A client may have unsent changes to a directory on the path if
/// that directory is delegated to the client. The function first recalls these delegations, which makes the clients
/// send their changes.
pub(super) async fn resolve(context: &Context, leader: &Arc<Leader>, path: &[u8]) -> Result<InodeId, ServiceError> {
    let rule = "a path that is not on a Cairn mount starts at the cluster's root";
    let unknown = || invalid(format!("there is no file or directory {:?}; {rule}", String::from_utf8_lossy(path)));
    let (mut parent, mut view) = (InodeId::ROOT, context.fresh_view().await?);
    for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
        let name = Name::new(name.to_vec()).map_err(|_| unknown())?;
        if let Some(holder) = cluster::exclusive_holder(&*view, parent).map_err(broken)? {
            recall_all(context, leader, Instant::now() + RECALL_TIMEOUT, vec![(parent, holder)]).await?;
            view = context.fresh_view().await?;
        }
        match namespace::answer(&*view, &Query::Lookup { parent, name }).map_err(broken)? {
            Ok(QueryResult::Attributes(found)) => parent = found.inode,
            _ => return Err(unknown()),
        }
    }
    Ok(parent)
}
