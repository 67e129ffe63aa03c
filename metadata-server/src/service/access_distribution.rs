//! Handles the requests with which all other Cairn processes keep their access list up to date.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::identity::AccessList;
use cairn_net::transport::PeerIdentity;
use cairn_proto::protocol::access_list::{AccessChanges, AccessPage, AccessVersion};
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::tunables::tunables;

use crate::errors::forbidden;
use crate::leader::access::access_lists;
use crate::leader::access::list_cache::{Lists, has_same_entries};
use crate::leader::access::list_edits::ListEdits;
use crate::leader::context::Context;
use crate::leader::leadership::{CurrentLeader, Leader};

/// Returns a page of the access list. Returns None if the caller's copy of the list is still current.
pub(super) async fn page(
    context: &Context,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    (known, from): (AccessVersion, u64),
) -> Result<Option<AccessPage>, ServiceError> {
    let role = check_member(peer)?;
    let page = |list: &AccessList, is_current| {
        list.page(usize::try_from(from).unwrap_or(usize::MAX), tunables().access_entries_per_message, is_current)
    };
    let leader = match current.get() {
        Ok(leader) => leader,
        Err(redirect) => {
            let list = part(role, &context.access_lists.lists.borrow());
            let is_newer = list.version().changes > known.changes;
            return if is_newer && differs(role, &list, known) { Ok(Some(page(&list, false))) } else { Err(redirect) };
        }
    };
    let lists = await_change(context, &leader, peer, known, Duration::ZERO).await?;
    let list = part(role, &lists);
    Ok((from > 0 || differs(role, &list, known)).then(|| page(&list, true)))
}

/// Returns the changes since the caller's list, or `None` if there are none within `wait`.
pub(super) async fn changes(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    known: AccessVersion,
    wait: Duration,
) -> Result<Option<AccessChanges>, ServiceError> {
    let role = check_member(peer)?;
    let lists = await_change(context, leader, peer, known, wait).await?;
    let (list, edits) = (part(role, &lists), edits(role, &lists));
    let changes = || AccessChanges { version: list.version(), policy: list.policy(), edits: edits.since(known) };
    Ok(differs(role, &list, known).then(changes))
}

fn check_member(peer: &PeerIdentity) -> Result<Role, ServiceError> {
    match peer.role {
        Role::Guest => Err(forbidden("only members of the cluster may fetch its access list")),
        role => Ok(role),
    }
}

/// Returns the list that a process with this role receives.
fn part(role: Role, lists: &Lists) -> Arc<AccessList> {
    if role == Role::Mount { lists.of_servers.clone() } else { lists.whole.clone() }
}

fn edits(role: Role, lists: &Lists) -> &ListEdits {
    if role == Role::Mount { &lists.edits_of_servers } else { &lists.edits_of_whole }
}

/// A client's list is compared only by lineage and digest. The change counter is ignored, because it also counts
/// changes to entries that clients do not receive.
fn differs(role: Role, list: &AccessList, known: AccessVersion) -> bool {
    match role {
        Role::Mount => !has_same_entries(list, known),
        _ => list.version() != known,
    }
}

/// Waits until the caller's list is outdated, but at most for `wait`. Returns the current lists.
async fn await_change(
    context: &Context,
    leader: &Leader,
    peer: &PeerIdentity,
    known: AccessVersion,
    wait: Duration,
) -> Result<Lists, ServiceError> {
    if peer.role == Role::Chunk {
        leader.second_group.note_lineage(&peer.name, known.lineage > context.group.lineage());
    }
    if !wait.is_zero() {
        tokio::select! {
            _ = tokio::time::timeout(wait, until_due(context, peer.role, known)) => {}
            () = leader.ended() => return Err(ServiceError::NotLeader { leader: None }),
        }
    }
    access_lists::current(context).await
}

/// Waits until the caller's list is outdated and it is the caller's turn. A restriction waits for no turn.
async fn until_due(context: &Context, role: Role, known: AccessVersion) {
    let held = &context.access_lists;
    let (mut lists, queue) = match role {
        Role::Mount => (held.lists_for_clients.subscribe(), &held.queue_of_servers),
        _ => (held.lists.subscribe(), &held.queue_of_whole),
    };
    let is_urgent = |lists: &Lists| edits(role, lists).has_restriction_since(known);
    if lists.wait_for(|lists| differs(role, &part(role, lists), known)).await.is_ok_and(|lists| is_urgent(&lists)) {
        return;
    }
    let delay = queue.take_turn(context.clock.monotonic());
    if !delay.is_zero() {
        let _ = tokio::time::timeout(delay, lists.wait_for(is_urgent)).await;
    }
}
