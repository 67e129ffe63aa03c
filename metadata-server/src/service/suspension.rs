//! Handles the requests that a restored or recovered group serves while it lacks access lists of the chunk servers.

use cairn_net::identity::AccessList;
use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::protocol::access_list::{AccessPage, AccessVersion};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::catalog::CatalogRequest;
use cairn_proto::protocol::{Role, ServiceError};

use crate::errors::{forbidden, invalid, unavailable};
use crate::leader::access::{self, access_lists};
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::namespace::suspension;

/// Returns whether a request is served while access is suspended. The sender's certificate may have been revoked, so it
/// may only list and withdraw rights, and admit a chunk server that has a list.
pub(super) fn permits(message: &AdminRequest) -> bool {
    match message {
        AdminRequest::AdmitKey { key, .. } => key.role == Role::Chunk,
        AdminRequest::Catalog(message) => matches!(
            message,
            CatalogRequest::Keys { .. }
                | CatalogRequest::KeyCreations
                | CatalogRequest::Buckets { .. }
                | CatalogRequest::Settings { .. }
                | CatalogRequest::Summary
                | CatalogRequest::RemoveKey(_)
                | CatalogRequest::RemoveBucket(_)
                | CatalogRequest::SetAnonymous { anonymous: None, .. }
                | CatalogRequest::SetExpiry { day_s: None, .. }
        ),
        // Commands find the leader with `Status` or `SlowDisks`.
        _ => matches!(
            message,
            AdminRequest::Status
                | AdminRequest::SlowDisks
                | AdminRequest::Identities { .. }
                | AdminRequest::Revocations
                | AdminRequest::Revoke(_)
                | AdminRequest::Grants
                | AdminRequest::Managers
                | AdminRequest::Grant { folder: None, .. }
        ),
    }
}

/// Refuses a request for the access list if the response could replace a list that has yet to be merged. Every metadata
/// server checks this. A chunk server reacts by offering its list.
pub(super) fn check_may_replace(
    context: &Context,
    peer: &PeerIdentity,
    known: AccessVersion,
) -> Result<(), ServiceError> {
    let Some(record) = suspension::record(&*context.group.view()).map_err(broken)? else { return Ok(()) };
    // A server ignores the lists of an earlier lineage than its own, and reports that this group is superseded.
    let is_awaited = peer.role == Role::Chunk
        && record.chunk_servers.contains(&peer.name)
        && known.lineage <= context.group.lineage();
    match is_awaited || !record.has_ended {
        true => Err(unavailable("after a restore or a recovery, the leader first needs the chunk servers' lists")),
        false => Ok(()),
    }
}

/// Receives a page of a chunk server's list, and merges the complete list. Returns the index of the next wanted entry.
pub(super) async fn receive(
    context: &Context,
    leader: &Leader,
    (peer, incoming): (&PeerIdentity, &Incoming),
    (from, page): (u64, AccessPage),
) -> Result<Option<u64>, ServiceError> {
    if peer.role != Role::Chunk {
        return Err(forbidden("only a chunk server may offer an access list"));
    }
    let _changing = leader.keys.lock().await;
    let view = context.group.view();
    let record = suspension::record(&*view).map_err(broken)?;
    let is_wanted = |record: &suspension::Suspension| !record.has_ended || record.chunk_servers.contains(&peer.name);
    let Some(record) = record.filter(is_wanted) else { return Ok(None) };
    let version = page.version;
    if !record.has_ended {
        if version.lineage >= context.group.lineage() {
            tracing::warn!(server = peer.name, version.lineage, "superseding a group that was restored earlier");
            context.group.supersede(version.lineage).await?;
            return Err(ServiceError::NotLeader { leader: None });
        }
        if leader.offers.is_merged(version) {
            leader.offers.note_merged(&peer.name, version);
            return Ok(None);
        }
    }
    let list = match leader.offers.receive(&peer.name, from, page) {
        Ok(list) if list.version() == version => list,
        // The server has never received a list.
        Ok(_) if version == AccessVersion::default() => AccessList::default(),
        Ok(_) => return Err(invalid("the offered access list does not match its version")),
        Err(next) => return Ok(Some(next)),
    };
    tracing::info!(server = peer.name, ?version, "merging the access list of a chunk server");
    let (server, key) = (peer.name.clone(), incoming.certificate.as_ref().map(|shown| shown.key.clone()));
    for action in read_state(move || record.merge(&*view, (server.as_str(), key), &list)).await? {
        context.group.propose(incoming.request, action).await?;
        leader.access.forget_grants();
    }
    leader.offers.note_merged(&peer.name, version);
    access_lists::refresh(context, true).await.map(|_| None)
}

/// Ends the suspension without the missing lists.
pub(super) async fn confirm(
    context: &Context,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<(), ServiceError> {
    if peer.role != Role::Metadata || peer.name != context.group.status().member.name {
        return Err(forbidden("only `cairn-meta confirm` on the metadata server's machine can end a suspension"));
    }
    let leader = current.get_even_if_suspended()?;
    if leader.suspended.read().is_none() {
        return Ok(());
    }
    {
        let changing = leader.keys.lock().await;
        access::suspension::end(context, &leader, &changing, incoming.request).await?;
    }
    // The next request must not meet the state that has waited.
    leader.ended().await;
    Ok(())
}
