//! Handles the administrative requests that list, admit and revoke the keys of the cluster.

use std::collections::BTreeSet;

use cairn_net::identity::AccessList;
use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::access_list::{AccessEntry, AccessStatus, Identities, NamedKey};
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::tunables::tunables;
use cairn_runtime::config::check_name;

use crate::errors::invalid;
use crate::leader::access::{access_lists, key_records};
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::Action;
use crate::namespace::{access, cluster};

/// Returns a page of the access list for an administrator.
pub(super) async fn list(context: &Context, leader: &Leader, from: u64) -> Result<Identities, ServiceError> {
    if from == 0 {
        let changing = leader.keys.lock().await;
        key_records::record_seen(context, &changing, None).await?;
    }
    let list = access_lists::current(context).await?.whole;
    let page = list.page(usize::try_from(from).unwrap_or(usize::MAX), tunables().access_entries_per_message, true);
    let other_names = if from == 0 { names_in_use(context, &list)?.into_iter().collect() } else { Vec::new() };
    Ok(Identities { page, other_names })
}

/// Returns what `cairnctl status` reports about the access list.
pub(super) async fn status(context: &Context) -> Result<AccessStatus, ServiceError> {
    let list = access_lists::refresh(context, true).await?.whole;
    let members = context.group.status().members;
    let revoked_servers = list.entries().iter().filter_map(|entry| {
        let AccessEntry::Revocation(Revocation { role, name, .. }) = entry else { return None };
        let is_server = match role {
            Role::Metadata => members.iter().any(|known| known.member.name == *name),
            Role::Chunk => list.is_chunk_server(name),
            Role::Mount | Role::Admin | Role::Guest => false,
        };
        (is_server && !has_admitted_key(context, &list, *role, name)).then(|| (*role, name.clone()))
    });
    Ok(AccessStatus { policy: list.policy(), revoked_servers: revoked_servers.collect() })
}

/// Revokes all certificates of a role and a name.
pub(super) async fn revoke(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    by: &PeerIdentity,
    mut revocation: Revocation,
) -> Result<(), ServiceError> {
    check(revocation.role, &revocation.name)?;
    let (role, name) = (revocation.role, revocation.name.clone());
    if (role, &name) == (by.role, &by.name) {
        return Err(invalid(
            "you cannot revoke the certificate that you are using; revoke it with another administrator's \
             certificate",
        ));
    }
    // If the cluster has not recorded a key, the key's certificate is revoked by date: the revocation covers all
    // certificates up to a cutoff time. The cutoff is the administrator's time or the leader's time, whichever is
    // later. The revocation therefore works even if one of the two clocks is behind.
    let by_leader = Revocation::now(role, name.clone(), context.group.clock().now().seconds);
    revocation.valid_from_s = revocation.valid_from_s.max(by_leader.valid_from_s);
    let changing = leader.keys.lock().await;
    key_records::record_seen(context, &changing, Some((role, &name))).await?;
    tracing::warn!(request = request.0, by = by.name, role = role.as_str(), name, "revoking certificates");
    context.group.propose(request, Action::Revoke(revocation)).await?;
    access_lists::refresh(context, true).await.map(drop)
}

/// Records a key that the cluster has rejected so far, so that the cluster admits the key from now on. A client that
/// joined with a token may be rejected because the cluster was restored from an older backup. The restore has also lost
/// that client's grant, so admitting the key does not give the client access to files.
pub(super) async fn admit(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    by: &PeerIdentity,
    (key, has_joined): (NamedKey, bool),
) -> Result<(), ServiceError> {
    check(key.role, &key.name)?;
    let changing = leader.keys.lock().await;
    let mut list = access_lists::current(context).await?.whole;
    let is_revoked =
        |entry: &AccessEntry| matches!(entry, AccessEntry::Key(record) if record.key == key && record.is_revoked);
    if list.entries().iter().any(is_revoked) {
        return Err(invalid(format!("this key of {} was permanently revoked; issue a new certificate", key.name)));
    }
    tracing::warn!(request = request.0, by = by.name, ?key, "admitting a key");
    let has_grant =
        list.entries().iter().any(|entry| matches!(entry, AccessEntry::Grant(name, _) if *name == key.name));
    if key.role == Role::Mount && has_joined && !has_grant && !list.has_record(&key) {
        context.group.propose(request, Action::Grant { certificate: key.name.clone(), grant: None }).await?;
        leader.access.forget_grants();
        list = access_lists::refresh(context, true).await?.whole;
    }
    key_records::record(context, &changing, request, &list, vec![key], None).await.map(drop)
}

/// Makes the cluster require key records. From now on, a certificate from the joining CA is accepted only if the
/// cluster has recorded the certificate's key.
pub(super) async fn require_records(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    by: &PeerIdentity,
) -> Result<(), ServiceError> {
    let changing = leader.keys.lock().await;
    key_records::record_seen(context, &changing, None).await?;
    tracing::warn!(request = request.0, by = by.name, "requiring all keys to be recorded");
    context.group.propose(request, Action::RequireKeyRecords).await?;
    access_lists::refresh(context, true).await.map(drop)
}

/// Returns all certificate names that the cluster knows, each with its role.
pub(super) fn known_names(context: &Context, list: &AccessList) -> Result<BTreeSet<(Role, String)>, ServiceError> {
    let mut names = names_in_use(context, list)?;
    names.extend(list.entries().iter().filter_map(AccessEntry::holder).map(|(role, name)| (role, name.to_owned())));
    Ok(names)
}

/// Returns whether a key of this role and name is known and admitted.
pub(super) fn has_admitted_key(context: &Context, list: &AccessList, role: Role, name: &str) -> bool {
    let is_meant = |key: &NamedKey| (key.role, &*key.name) == (role, name);
    let is_admitted =
        |entry: &AccessEntry| matches!(entry, AccessEntry::Key(record) if !record.is_revoked && is_meant(&record.key));
    list.entries().iter().any(is_admitted) || key_records::unrecorded(context, list).iter().any(is_meant)
}

/// Returns the certificate names of the metadata servers, of the clients that have a session, and of the connected
/// peers. These names may be missing from the access list.
fn names_in_use(context: &Context, list: &AccessList) -> Result<BTreeSet<(Role, String)>, ServiceError> {
    let mut names: BTreeSet<_> =
        key_records::unrecorded(context, list).into_iter().map(|key| (key.role, key.name)).collect();
    names.extend(context.group.status().members.into_iter().map(|known| (Role::Metadata, known.member.name)));
    let view = context.group.view();
    for record in cluster::sessions(&*view).map_err(broken)? {
        names.extend(access::session_owner(&*view, record.session).map_err(broken)?.map(|name| (Role::Mount, name)));
    }
    Ok(names)
}

fn check(role: Role, name: &str) -> Result<(), ServiceError> {
    if role == Role::Guest {
        return Err(invalid("a guest has no certificate"));
    }
    check_name(name).map_err(|reason| invalid(format!("the name {reason}")))
}
