//! `Service::Joining`: the leader issues certificates to machines that have a token, and renews the certificates of
//! members. The joining CA signs the certificates, but a certificate is valid only if the cluster has a record of its
//! key.

use std::time::Duration;

use cairn_net::identity::{AccessList, key_id};
use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::access_list::{AccessEntry, NamedKey};
use cairn_proto::protocol::join_token::TokenSecret;
use cairn_proto::protocol::joining::{Joined, JoiningReply, JoiningRequest, TokenTerms};
use cairn_proto::protocol::{Role, ServiceError};
use cairn_runtime::config::check_name;

use super::{access_distribution, identities, suspension, tokens};
use crate::errors::{forbidden, invalid, unavailable};
use crate::leader::access::{access_lists, key_records};
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::namespace;
use crate::namespace::command::{Action, Outcome};

/// Once the group has this many metadata servers, a token that allows several roles cannot add another one. More
/// servers would slow down every mutation.
const METADATA_SERVERS: usize = 3;

/// Handles one request.
pub(super) async fn handle(
    context: &Context,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<JoiningReply, ServiceError> {
    match incoming.message::<JoiningRequest>()? {
        JoiningRequest::AccessList { known, from } => {
            suspension::check_may_replace(context, peer, known)?;
            access_distribution::page(context, current, peer, (known, from)).await.map(JoiningReply::AccessList)
        }
        JoiningRequest::OfferAccessList { from, page } => {
            let leader = current.get_even_if_suspended()?;
            suspension::receive(context, &leader, (peer, incoming), (from, page)).await.map(JoiningReply::WantedFrom)
        }
        JoiningRequest::AccessChanges { known, wait_ms } => {
            suspension::check_may_replace(context, peer, known)?;
            let (leader, wait) = (current.get()?, Duration::from_millis(wait_ms.into()).min(incoming.timeout));
            access_distribution::changes(context, &leader, peer, known, wait).await.map(JoiningReply::AccessChanges)
        }
        JoiningRequest::Renew { public_key } => {
            let certificate = renew(context, &*current.get()?, incoming, &public_key).await?;
            Ok(JoiningReply::Renewed { certificate })
        }
        JoiningRequest::Look { secret } => {
            let leader = current.get()?;
            let mut terms = usable(context, &secret).await?;
            if has_enough_metadata_servers(context, &leader, &terms) {
                terms.roles.retain(|role| *role != Role::Metadata);
            }
            Ok(JoiningReply::Terms(terms))
        }
        JoiningRequest::IsForGateways { secret } => {
            current.get()?;
            usable(context, &secret).await?;
            let is_for_gateways = namespace::tokens::is_for_gateways(&*context.group.view(), secret.id());
            is_for_gateways.map(JoiningReply::IsForGateways).map_err(broken)
        }
        JoiningRequest::Join { secret, programs } => {
            Ok(JoiningReply::Joined(Box::new(join(context, &*current.get()?, incoming, &secret, programs).await?)))
        }
    }
}

/// Issues a renewed certificate for the key of this connection, if the current access list still admits the key.
async fn renew(
    context: &Context,
    leader: &Leader,
    incoming: &Incoming,
    public_key: &[u8],
) -> Result<String, ServiceError> {
    let own = context.joining_authority()?;
    let shown = incoming.certificate.as_ref().filter(|shown| shown.key.key == key_id(public_key));
    let shown = shown.ok_or_else(|| forbidden("only the certificate of this connection can be renewed"))?;
    let changing = leader.keys.lock().await;
    let list = access_lists::current(context).await?.whole;
    list.admit(shown).map_err(|why| forbidden(format!("cannot renew the certificate: {why}")))?;
    if !list.has_record(&shown.key) {
        key_records::record(context, &changing, incoming.request, &list, vec![shown.key.clone()], None).await?;
    }
    tracing::info!(
        request = incoming.request.0,
        role = shown.key.role.as_str(),
        name = shown.key.name,
        "renewing a certificate"
    );
    own.issue(|authority| authority.renew(shown, public_key))
}

async fn join(
    context: &Context,
    leader: &Leader,
    incoming: &Incoming,
    secret: &TokenSecret,
    programs: Vec<(Role, String, Vec<u8>)>,
) -> Result<Joined, ServiceError> {
    let own = context.joining_authority()?;
    // The token is checked once before the lock is taken. A request without a valid token therefore never takes the
    // lock, and cannot delay other requests.
    usable(context, secret).await?;
    let changing = leader.keys.lock().await;
    let terms = usable(context, secret).await?;
    let mut allowed = terms.roles.iter();
    // The requested roles and the allowed roles are both sorted, so one pass over the allowed roles is enough.
    if programs.is_empty() || !programs.iter().all(|(role, ..)| allowed.any(|allowed| allowed == role)) {
        return Err(invalid("the token does not allow the requested roles"));
    }
    let named =
        |(role, name, key): &(Role, String, Vec<u8>)| NamedKey { role: *role, name: name.clone(), key: key_id(key) };
    let keys: Vec<NamedKey> = programs.iter().map(named).collect();
    let new_member = keys.iter().find(|key| key.role == Role::Metadata).map(|key| key.name.clone());
    if new_member.is_some() && has_enough_metadata_servers(context, leader, &terms) {
        let reason = "other machines have just joined as the remaining metadata servers; run the command again";
        return Err(unavailable(reason));
    }
    let list = access_lists::current(context).await?.whole;
    keys.iter().try_for_each(|key| check_free(context, &list, key))?;
    let mut mounts = keys.iter().filter(|key| key.role == Role::Mount);
    mounts.try_for_each(|key| check_restrictions_stay(context, &key.name, terms.grant))?;
    // The certificates are issued before the use of the token is recorded, because a request with a malformed key must
    // not consume the token.
    let issued = programs.iter().map(|(role, name, key)| own.issue(|authority| authority.issue_to(*role, name, key)));
    let certificates = issued.collect::<Result<Vec<_>, _>>()?;
    tracing::warn!(
        request = incoming.request.0, token = %secret.id(), ?keys, from = ?incoming.from,
        "a machine is joining"
    );
    if !key_records::record(context, &changing, incoming.request, &list, keys, Some(secret.id())).await? {
        return Err(used_up());
    }
    leader.access.forget_grants();
    let metadata_server = match new_member {
        None => None,
        Some(name) => match context.group.propose(incoming.request, Action::AllocateMetadataNode).await? {
            Outcome::MetadataNode(node) => {
                leader.keys.is_joining(&name);
                Some((node, own.authority.certificate_pem().to_owned(), own.authority.key_pem().to_owned()))
            }
            other => return Err(unexpected(&other)),
        },
    };
    let metadata = context.group.status().members.iter().map(|member| member.member.address).collect();
    Ok(Joined { authorities: own.trusted_pem(), certificates, metadata, metadata_server })
}

/// Returns true if this token must not add another metadata server. The number of servers is limited because each new
/// metadata server receives a copy of the joining CA's key. The limit does not apply to a token whose only role is the
/// metadata server role.
fn has_enough_metadata_servers(context: &Context, leader: &Leader, terms: &TokenTerms) -> bool {
    let mut servers = leader.keys.joining();
    servers.extend(context.group.status().members.into_iter().map(|known| known.member.name));
    terms.roles.len() > 1 && servers.len() >= METADATA_SERVERS
}

/// Returns the terms of the token that has this secret.
async fn usable(context: &Context, secret: &TokenSecret) -> Result<TokenTerms, ServiceError> {
    context.joining_authority()?;
    let terms = namespace::tokens::terms(&*context.fresh_view().await?, secret.id()).map_err(broken)?;
    let terms = terms.filter(|terms| terms.until >= context.group.clock().now()).ok_or_else(used_up)?;
    tokens::check_restrictions(&terms).map(|()| terms)
}

/// Rejects a name that belongs to another machine. The new machine would otherwise share the other machine's access
/// rights or cluster membership.
fn check_free(context: &Context, list: &AccessList, new: &NamedKey) -> Result<(), ServiceError> {
    let (role, name) = (new.role, new.name.as_str());
    check_name(name).map_err(|reason| invalid(format!("the name {reason}")))?;
    let is_revoked = list.entries().iter().any(
        |entry| matches!(entry, AccessEntry::Revocation(revocation) if (revocation.role, &*revocation.name) == (role, name)),
    );
    let is_known = identities::known_names(context, list)?.contains(&(role, name.to_owned()));
    let is_taken = match role {
        Role::Metadata => context.group.status().members.iter().any(|known| known.member.name == name),
        // The name of a chunk server that is not in the cluster may be reused. Joining revokes the earlier keys with
        // that name.
        Role::Chunk if !list.is_chunk_server(name) => false,
        _ if is_revoked => identities::has_admitted_key(context, list, role, name),
        _ => is_known,
    };
    if !is_taken {
        return Ok(());
    }
    let role = role.as_str();
    let replace = match new.role {
        Role::Metadata => format!("remove the old server first with `cairnctl node remove {name}`"),
        _ => format!("revoke the old certificate first with `cairnctl certificate revoke --role {role} --name {name}`"),
    };
    Err(invalid(format!(
        "the name {name} is taken by another certificate with the role {role}; choose a different name with --name. \
         If this machine replaces the machine with that name, {replace}"
    )))
}

/// Rejects a token that would lift a restriction of the name's earlier grant, which the token's grant replaces.
fn check_restrictions_stay(context: &Context, name: &str, new: Grant) -> Result<(), ServiceError> {
    let Some(old) = namespace::access::grant_of(&*context.group.view(), name).map_err(broken)? else { return Ok(()) };
    let lifted = [
        (old.folder != InodeId::ROOT && new.folder == InodeId::ROOT, "--folder"),
        (old.read_only && !new.read_only, "--read-only"),
        (new.users.0 < old.users.0 || old.users.1 < new.users.1, "--squash-root or --users"),
    ];
    let lifted = Vec::from_iter(lifted.into_iter().filter_map(|(is_lifted, option)| is_lifted.then_some(option)));
    if lifted.is_empty() {
        return Ok(());
    }
    Err(invalid(format!(
        "the grant of {name} has restrictions that this token lacks ({}); create a token with the restrictions that \
         `cairnctl grant list` shows, or discard them first with `cairnctl grant remove {name}`",
        lifted.join(", ")
    )))
}

fn used_up() -> ServiceError {
    forbidden("the token is used up or has expired; create a new token with `cairnctl token create`")
}
