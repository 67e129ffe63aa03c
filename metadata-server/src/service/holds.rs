//! Handles the requests of clients and administrators about holds, and deletes snapshots unless they are held.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{InodeId, RequestId, SessionId, SnapshotId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::holds::{
    Hold, HoldError, HoldId, HoldMode, HoldReply, HoldRequest, Holder, MAX_HOLD_TEXT, NewHolds, check_tag,
};
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;

use super::checks::at_most;
use super::scope;
use super::snapshot_reads::read_for;
use crate::errors::{forbidden, invalid, unavailable};
use crate::leader::context::{Context, broken, read_state, unexpected};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, Outcome};
use crate::namespace::snapshots::SnapshotView;
use crate::namespace::{ancestry, holds};
use crate::storage::{ReadView, StorageError};

/// The number of holds that the refusal of a deletion names.
const NAMED_HOLDS: usize = 3;

/// Handles the request of an administrator.
pub(super) async fn administer(
    context: &Context,
    request: RequestId,
    peer: &PeerIdentity,
    message: HoldRequest,
) -> Result<HoldReply, ServiceError> {
    check(&message)?;
    match message {
        HoldRequest::Place { new, .. } if new.mode == HoldMode::ReplaceInSession => {
            Err(invalid("an administrator has no session, and can place only lasting holds"))
        }
        HoldRequest::Place { new, .. } => {
            place(context, request, Holder { is_administrator: true, name: peer.name.clone() }, None, new).await
        }
        HoldRequest::Release(holds) => release(context, request, peer, holds).await,
        HoldRequest::List { directory, after } => {
            let (view, limit) = (context.fresh_view().await?, tunables().holds_per_message);
            read_state(move || holds::page(&*view, directory, after.as_ref(), limit).map(HoldReply::Page)).await
        }
    }
}

/// Handles the request of a client. Holding a snapshot needs only the right to read it.
pub(super) async fn serve(
    context: &Context,
    leader: Arc<Leader>,
    request: RequestId,
    (peer, session, grant): (&PeerIdentity, SessionId, Grant),
    message: HoldRequest,
) -> Result<HoldReply, ServiceError> {
    check(&message)?;
    let holder = Holder { is_administrator: false, name: peer.name.clone() };
    match message {
        HoldRequest::Place { new, within } => {
            let snapshots = new.snapshots.clone();
            let find = move |live: &dyn ReadView| first_hidden(live, &leader, (session, grant), &snapshots, within);
            match read_for(context, session, find).await? {
                Some(snapshot) => Ok(HoldReply::Refused(HoldError::NoSnapshot(snapshot))),
                None => place(context, request, holder, Some(session), new).await,
            }
        }
        HoldRequest::Release(holds) if holds.iter().any(|hold| hold.holder != holder) => {
            Err(forbidden("a client can release only its own holds; ask an administrator"))
        }
        HoldRequest::Release(holds) => release(context, request, peer, holds).await,
        HoldRequest::List { directory, after } => {
            let limit = tunables().holds_per_message;
            let list =
                move |view: &dyn ReadView| own_page(view, (&holder, grant), directory, after, limit).map_err(broken);
            read_for(context, session, list).await.map(HoldReply::Page)
        }
    }
}

fn check(message: &HoldRequest) -> Result<(), ServiceError> {
    match message {
        HoldRequest::Place { new, .. } => {
            check_tag(&new.tag).map_err(invalid)?;
            at_most("bytes in the description of a hold", new.description.len(), MAX_HOLD_TEXT)?;
            at_most("snapshots", new.snapshots.len(), tunables().holds_per_holder as usize)
        }
        HoldRequest::Release(holds) => {
            let longest = holds.iter().map(|hold| hold.tag.len().max(hold.holder.name.len())).max().unwrap_or(0);
            at_most("bytes in the tag or the holder of a hold", longest, MAX_HOLD_TEXT)?;
            at_most("holds", holds.len(), tunables().holds_per_message)
        }
        HoldRequest::List { .. } => Ok(()),
    }
}

/// Returns the first snapshot that does not show a directory to the client. Fails if the client may not list the
/// directory in one of the snapshots.
fn first_hidden(
    live: &dyn ReadView,
    leader: &Leader,
    (session, grant): (SessionId, Grant),
    snapshots: &[SnapshotId],
    inode: InodeId,
) -> Result<Option<SnapshotId>, ServiceError> {
    for &snapshot in snapshots {
        match SnapshotView::open(live, snapshot).map_err(broken)? {
            Some(view) if view.is_visible(inode, grant.folder).map_err(broken)? => {
                let mut listing = Query::ReadDirectory { inode, after: 0, up_to: 0, limit: 0, attributes: false };
                scope::admit_in_past(&view, leader, (session, grant), &mut listing)?;
            }
            _ => return Ok(Some(snapshot)),
        }
    }
    Ok(None)
}

/// Returns a page of a client's holds. The client finds the snapshots of the directories above its root in that root.
fn own_page(
    view: &dyn ReadView,
    (holder, grant): (&Holder, Grant),
    wanted: Option<InodeId>,
    after: Option<HoldId>,
    limit: usize,
) -> Result<Vec<Hold>, StorageError> {
    let (mut own, mut is_above, mut page) = (holds::of_holder(view, holder)?, BTreeMap::new(), Vec::new());
    own.retain(|(id, _)| after.as_ref().is_none_or(|after| id > after));
    own.sort();
    for (id, directory) in own {
        let is_above = match is_above.entry(directory) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(ancestry::lies_within(view, grant.folder, directory)?),
        };
        let directory = if is_above { grant.folder } else { directory };
        if wanted.is_none_or(|wanted| wanted == directory) {
            page.push(Hold { directory, ..holds::describe(view, id)? });
        }
        if page.len() == limit {
            break;
        }
    }
    Ok(page)
}

async fn place(
    context: &Context,
    request: RequestId,
    holder: Holder,
    session: Option<SessionId>,
    new: NewHolds,
) -> Result<HoldReply, ServiceError> {
    match (context.group.propose(request, Action::PlaceHolds { holder, session, new }).await?, session) {
        (Outcome::Holds(result), _) => Ok(result.map_or_else(HoldReply::Refused, |()| HoldReply::Done)),
        (Outcome::NotApplicable, Some(session)) => Err(ServiceError::SessionEnded { session }),
        (other, _) => Err(unexpected(&other)),
    }
}

async fn release(
    context: &Context,
    request: RequestId,
    peer: &PeerIdentity,
    holds: Vec<HoldId>,
) -> Result<HoldReply, ServiceError> {
    for HoldId { snapshot, holder, tag, .. } in &holds {
        let holder = &holder.name;
        tracing::info!(request = request.0, by = peer.name, %snapshot, holder, tag, "releasing a hold");
    }
    context.group.propose(request, Action::ReleaseHolds { holds }).await?;
    Ok(HoldReply::Done)
}

/// Deletes a snapshot. If it is held, the inner error names the holds and the remedy.
pub(super) async fn delete_snapshot(
    context: &Context,
    request: RequestId,
    peer: &PeerIdentity,
    snapshot: SnapshotId,
) -> Result<Result<(), String>, ServiceError> {
    if context.group.propose(request, Action::DeleteSnapshot { snapshot }).await? != Outcome::Held {
        tracing::warn!(request = request.0, by = peer.name, %snapshot, "deleted a snapshot");
        return Ok(Ok(()));
    }
    let holds = holds::on_snapshot(&*context.group.view(), snapshot, NAMED_HOLDS + 1).map_err(broken)?;
    let Some(first) = holds.first() else {
        return Err(unavailable("the holds on the snapshot were released only during the deletion; try again"));
    };
    let name = |Hold { id, .. }: &Hold| match id.session {
        Some(session) => format!("{} until its session {session} ends", id.holder.name),
        None => format!("{} with the tag {:?}", id.holder.name, id.tag),
    };
    let named = Vec::from_iter(holds.iter().take(NAMED_HOLDS).map(name)).join(" and by ");
    let others = if holds.len() > NAMED_HOLDS { ", and has further holds" } else { "" };
    Ok(Err(format!(
        "snapshot {:?} is held by {named}{others}; see `cairnctl snapshot holds`, and release the holds with \
         `cairnctl snapshot release --id {snapshot}` if they are no longer needed",
        first.name
    )))
}
