//! Describes an inode together with the holders of its leases and locks.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::grant_rules::Need;
use cairn_proto::ids::SessionId;
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::name::Name;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::LockReport;
use cairn_proto::protocol::inspection::{HIDDEN_SESSION, InodeDetails, MAX_LISTED, PathDetails};
use tokio::time::Instant;

use super::viewer::Viewer;
use crate::errors::forbidden;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::recall_all;
use crate::namespace::{access, cluster, inspection, locks};
use crate::storage::{ReadView, StorageError};

/// The request must also succeed while a holder hangs, because that is when users want to know its name.
pub(super) async fn describe(
    context: &Context,
    leader: &Arc<Leader>,
    viewer: Viewer,
    path: &[u8],
) -> Result<PathDetails, ServiceError> {
    let (deadline, mut found, mut steps) = (Instant::now() + ATTEMPT_TIMEOUT / 2, PathDetails::default(), Vec::new());
    let (mut inode, mut names) = (viewer.grant.folder, components(path).into_iter());
    let mut view = context.fresh_view().await?;
    let exclusive = loop {
        let holder = cluster::exclusive_holder(&*view, inode).map_err(broken)?;
        let mut late = None;
        if let Some(holder) = holder {
            // A recall would cost a silent client its leases and locks.
            let soon = context.clock.monotonic() + ATTEMPT_TIMEOUT;
            let is_silent =
                leader.sessions.overdue(holder, &context.options.timings, soon).is_some_and(|it| !it.is_superseded);
            let is_late = is_silent || recall_all(context, leader, deadline, vec![(inode, holder)]).await.is_err();
            late = is_late.then_some(holder);
            view = context.fresh_view().await?;
        }
        let silent = late.or(inspection::silent_holder(&*view, inode).map_err(broken)?);
        if let Some(session) = silent {
            let client = viewer.client(&*view, session).map_err(broken)?;
            found.silent = Some(client.map_or((HIDDEN_SESSION, String::new()), |client| (session, client)));
        }
        let Some(name) = names.next() else { break holder.or(silent) };
        if !inspection::allows(&*view, &viewer.grant, inode, Need::Search).map_err(broken)? {
            return Err(forbidden("the grant of this certificate does not allow searching a directory on the path"));
        }
        let Ok(name) = Name::new(name.to_vec()) else { return Ok(PathDetails::default()) };
        let Some(next) = access::named_by(&*view, inode, &name).map_err(broken)? else { return Ok(found) };
        steps.push((inode, name));
        inode = next;
    };
    let now = context.clock.monotonic();
    let (mut shared, is_uncached) =
        leader.leases.with(|table| (table.holders_of(inode), table.is_contended(inode, now)));
    shared.retain(|holder| Some(*holder) != exclusive);
    let waiting = leader.locks.waiting(Some(inode));
    read_state(move || {
        let Some(stored) = inspection::details(&*view, &viewer.grant, inode)? else { return Ok(found) };
        let mut locks = LockReport::default();
        if inspection::allows(&*view, &viewer.grant, inode, Need::ReadOrWrite)? {
            locks.held = locks::held(&*view, inode)?.into_iter().map(|lock| (inode, lock)).collect();
            locks.waiting = waiting;
        }
        let (shared_count, is_current) = (shared.len() as u64, found.silent.is_none());
        let details = InodeDetails { stored, is_current, exclusive, shared, shared_count, is_uncached, locks };
        let (replaced, replaced_count) = inspection::replaced(&*view, &viewer.grant, &steps, inode)?;
        Ok(PathDetails { inode: Some(name_clients(&*view, &viewer, details)?), replaced, replaced_count, ..found })
    })
    .await
}

fn components(path: &[u8]) -> Vec<&[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect()
}

/// Shortens the lists, adds the names of the clients that the viewer may see, and hides the others.
fn name_clients(view: &dyn ReadView, viewer: &Viewer, mut details: InodeDetails) -> Result<InodeDetails, StorageError> {
    let InodeDetails { exclusive, shared, locks, .. } = &mut details;
    locks.more = locks.held.len().max(locks.waiting.len()) > MAX_LISTED;
    shared.truncate(MAX_LISTED);
    locks.held.truncate(MAX_LISTED);
    locks.waiting.truncate(MAX_LISTED);
    let mut clients = BTreeMap::new();
    let mut name = |session: &mut SessionId, pid: &mut u32, owner: &mut u64| {
        match viewer.client(view, *session)? {
            Some(client) => drop(clients.insert(*session, client)),
            None => (*session, *pid, *owner) = (HIDDEN_SESSION, 0, 0),
        }
        Ok::<_, StorageError>(())
    };
    exclusive.iter_mut().chain(shared).try_for_each(|session| name(session, &mut 0, &mut 0))?;
    locks.held.iter_mut().try_for_each(|(_, lock)| name(&mut lock.session, &mut lock.pid, &mut lock.owner.id))?;
    locks.waiting.iter_mut().try_for_each(|(session, lock)| name(session, &mut lock.pid, &mut lock.owner.id))?;
    locks.clients = clients.into_iter().collect();
    Ok(details)
}
