//! `Service::Joining`: machines that have a token get certificates, signed by an authority that the metadata servers have
//! for this alone. And what administrators do with tokens.

use std::sync::Arc;

use cairn_common::config::check_name;
use cairn_common::identity::{JoinToken, TokenSecret};
use cairn_common::ids::TokenId;
use cairn_common::protocol::access::Grant;
use cairn_common::protocol::joining::{Joined, JoiningReply, JoiningRequest, TokenStatus, TokenTerms};
use cairn_common::protocol::{Role, ServiceError};
use cairn_common::transport::{Incoming, PeerIdentity};

use super::access_report::{check_users, demand_level, folder};
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::joining_authority::JoiningAuthority;
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::feature_level::TOKENS_LEVEL;
use crate::namespace::{access, cluster, tokens};
use crate::storage::ReadView;

/// Machines become metadata servers beside other things until there are so many: more make every change slower.
const METADATA_SERVERS: usize = 3;

/// `AdminRequest::CreateToken`
pub(super) struct Wanted {
    pub(super) roles: Vec<Role>,
    pub(super) uses: u32,
    pub(super) valid_s: u32,
    pub(super) folder: Vec<u8>,
    pub(super) read_only: bool,
    pub(super) users: (u32, u32),
}

/// Makes a token.
pub(super) async fn create(
    context: &Context,
    leader: &Arc<Leader>,
    incoming: &Incoming,
    wanted: Wanted,
) -> Result<JoinToken, ServiceError> {
    demand_level(context, TOKENS_LEVEL)?;
    let own = own_authority(context)?;
    check_users(wanted.users)?;
    let Wanted { mut roles, uses, valid_s, read_only, users, .. } = wanted;
    roles.sort();
    roles.dedup();
    if roles.is_empty() || roles.contains(&Role::Guest) || uses == 0 {
        return Err(invalid("a token is for one program at least, and for one machine".to_owned()));
    }
    let grant = Grant { folder: folder(context, leader, &wanted.folder).await?, read_only, users };
    let mut until = context.group.clock().now();
    until.seconds += i64::from(valid_s);
    let secret = TokenSecret::random();
    let (token, terms) = (secret.id(), TokenTerms { roles, uses, until, grant });
    tracing::warn!(request = incoming.request.0, %token, ?terms, "makes a token");
    context.group.propose(incoming.request, Action::PutToken { token, terms: Some(terms) }).await?;
    let metadata = context.group.status().members.iter().map(|member| member.member.address).collect();
    Ok(JoinToken { cluster: own.authority.cluster(), authority: own.pin, secret, metadata })
}

/// Tokens that can still be used.
pub(super) async fn list(context: &Context) -> Result<Vec<TokenStatus>, ServiceError> {
    let (view, now) = (context.fresh_view().await?, context.group.clock().now());
    let all = tokens::all(&*view).map_err(broken)?.into_iter().filter(|(_, terms)| terms.until >= now);
    let all = all.map(|(token, terms)| {
        let path = access::path_of(&*view, terms.grant.folder).map_err(broken)?;
        Ok(TokenStatus { token, terms, path })
    });
    all.collect()
}

/// Has nobody join with a token any more.
pub(super) async fn remove(context: &Context, incoming: &Incoming, token: TokenId) -> Result<(), ServiceError> {
    if tokens::terms(&*context.fresh_view().await?, token).map_err(broken)?.is_none() {
        return Err(invalid(format!("there is no token {token}: `cairnctl token list` shows them")));
    }
    tracing::warn!(request = incoming.request.0, %token, "removes a token");
    context.group.propose(incoming.request, Action::PutToken { token, terms: None }).await.map(drop)
}

/// Answers who needs a certificate.
pub(super) async fn handle(
    context: &Context,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<JoiningReply, ServiceError> {
    let message = incoming.message::<JoiningRequest>()?;
    let own = own_authority(context)?;
    match message {
        JoiningRequest::Renew { public_key } => {
            let (request, role, name) = (incoming.request.0, peer.role, &peer.name);
            tracing::info!(request, role = role.as_str(), name, "renews a certificate");
            let certificate = own.authority.issue_to(role, name, &public_key);
            let certificate = certificate.map_err(|error| invalid(error.to_string()))?;
            Ok(JoiningReply::Renewed { certificate })
        }
        JoiningRequest::Look { secret } => {
            current.get()?;
            let mut terms = usable(context, &*context.fresh_view().await?, &secret)?;
            let others = terms.roles.len() > 1;
            let has_enough = context.group.status().members.len() >= METADATA_SERVERS;
            terms.roles.retain(|role| !(*role == Role::Metadata && others && has_enough));
            Ok(JoiningReply::Terms(terms))
        }
        JoiningRequest::Join { secret, programs } => {
            current.get()?;
            Ok(JoiningReply::Joined(Box::new(join(context, own, incoming, &secret, programs).await?)))
        }
    }
}

async fn join(
    context: &Context,
    own: &JoiningAuthority,
    incoming: &Incoming,
    secret: &TokenSecret,
    programs: Vec<(Role, String, Vec<u8>)>,
) -> Result<Joined, ServiceError> {
    let (token, names) = (secret.id(), programs.iter().map(|(_, name, _)| name.as_str()).collect::<Vec<_>>());
    let certificates = {
        let view = context.fresh_view().await?;
        let terms = usable(context, &*view, secret)?;
        let mut wanted = terms.roles.iter();
        // The token has them in order, too.
        if programs.is_empty() || !programs.iter().all(|(role, ..)| wanted.any(|allowed| allowed == role)) {
            return Err(invalid("the token is for other programs".to_owned()));
        }
        for (role, name, _) in &programs {
            check_free(context, &*view, *role, name)?;
        }
        // Before the token is used up: a key may be none.
        let issued = programs.iter().map(|(role, name, key)| own.authority.issue_to(*role, name, key));
        issued.collect::<Result<Vec<_>, _>>().map_err(|error| invalid(error.to_string()))?
    };
    tracing::warn!(request = incoming.request.0, %token, ?names, from = ?incoming.from, "a machine joins");
    let of = |wanted| programs.iter().filter(move |(role, ..)| *role == wanted);
    let mounts = of(Role::Mount).map(|(_, name, _)| name.clone()).collect();
    match context.group.propose(incoming.request, Action::UseToken { token, mounts }).await? {
        Outcome::Done => {}
        Outcome::Fenced => return Err(over()),
        other => return Err(unexpected(&other)),
    }
    let metadata_server = match of(Role::Metadata).next() {
        None => None,
        Some(_) => match context.group.propose(incoming.request, Action::AllocateMetadataNode).await? {
            Outcome::MetadataNode(node) => {
                Some((node, own.authority.certificate_pem().to_owned(), own.authority.key_pem().to_owned()))
            }
            other => return Err(unexpected(&other)),
        },
    };
    let metadata = context.group.status().members.iter().map(|member| member.member.address).collect();
    Ok(Joined { authorities: own.trusted_pem.clone(), certificates, metadata, metadata_server })
}

/// What the token is for that has this secret.
fn usable(context: &Context, view: &dyn ReadView, secret: &TokenSecret) -> Result<TokenTerms, ServiceError> {
    let terms = tokens::terms(view, secret.id()).map_err(broken)?;
    terms.filter(|terms| terms.until >= context.group.clock().now()).ok_or_else(over)
}

/// Refuses a name that somebody has: its certificate would open what is the other's.
fn check_free(context: &Context, view: &dyn ReadView, role: Role, name: &str) -> Result<(), ServiceError> {
    check_name(name).map_err(|reason| invalid(format!("the name {reason}")))?;
    let revoked = access::revocations(view).map_err(broken)?;
    let is_taken = revoked.iter().any(|(revocation, _)| (revocation.role, revocation.name.as_str()) == (role, name))
        || match role {
            Role::Metadata => context.group.status().members.iter().any(|known| known.member.name == name),
            Role::Chunk => cluster::chunk_servers(view).map_err(broken)?.iter().any(|known| known.name == name),
            Role::Mount => {
                let owners = cluster::sessions(view).map_err(broken)?.into_iter();
                let mut owners = owners.map(|session| access::session_owner(view, session.session));
                access::grants(view).map_err(broken)?.iter().any(|(known, ..)| known == name)
                    || owners.any(|owner| owner.is_ok_and(|owner| owner.is_some_and(|owner| owner == name)))
            }
            Role::Admin | Role::Guest => false,
        };
    match is_taken {
        true => Err(invalid(format!("the cluster has, or had, a {} called {name}: give --name", role.as_str()))),
        false => Ok(()),
    }
}

fn own_authority(context: &Context) -> Result<&JoiningAuthority, ServiceError> {
    context.joining.get().ok_or_else(|| {
        invalid(
            "this metadata server has no [joining] in its configuration: `cairnctl cluster joining` says how".into(),
        )
    })
}

fn over() -> ServiceError {
    let reason = "the token is used up, or its time is over: make a new one with `cairnctl token create`".to_owned();
    ServiceError::Forbidden { reason }
}

fn invalid(reason: String) -> ServiceError {
    ServiceError::Invalid { reason }
}
