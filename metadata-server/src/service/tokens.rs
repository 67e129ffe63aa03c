//! Handles the administrative requests that create, list and remove the tokens with which machines join.

use std::sync::Arc;

use cairn_net::transport::Incoming;
use cairn_proto::ids::TokenId;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::join_token::{JoinToken, TokenSecret};
use cairn_proto::protocol::joining::{TokenStatus, TokenTerms};
use cairn_proto::protocol::{Role, ServiceError};

use super::access_report::{check_users, resolve_directory};
use crate::errors::invalid;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, Appointment, CatalogChange};
use crate::namespace::{ancestry, tokens};

/// The arguments of `AdminRequest::CreateToken`.
pub(super) struct Wanted {
    pub(super) roles: Vec<Role>,
    pub(super) uses: u32,
    pub(super) valid_s: u32,
    pub(super) folder: Vec<u8>,
    pub(super) read_only: bool,
    pub(super) users: (u32, u32),
}

/// Creates a token.
pub(super) async fn create(
    context: &Context,
    leader: &Arc<Leader>,
    incoming: &Incoming,
    wanted: Wanted,
    appointment: Appointment,
) -> Result<JoinToken, ServiceError> {
    let own = context.joining_authority()?;
    let authority = own.pin()?;
    check_users(wanted.users)?;
    let Wanted { mut roles, uses, valid_s, read_only, users, .. } = wanted;
    roles.sort();
    roles.dedup();
    if roles.is_empty() || roles.contains(&Role::Guest) || uses == 0 {
        return Err(invalid("a token must allow at least one role and one use, and cannot be for guests"));
    }
    let grant = Grant { folder: resolve_directory(context, leader, &wanted.folder).await?, read_only, users };
    let mut until = context.group.clock().now();
    until.seconds += i64::from(valid_s);
    let secret = TokenSecret::random();
    let (token, terms) = (secret.id(), TokenTerms { roles, uses, until, grant });
    check_restrictions(&terms)?;
    tracing::warn!(request = incoming.request.0, %token, ?terms, ?appointment, "creating a token");
    let action = match appointment {
        Appointment::Gateway => Action::ChangeCatalog(CatalogChange::PutToken { token, terms }),
        Appointment::Manager => Action::PutManagerToken { token, terms },
        Appointment::None => Action::PutToken { token, terms: Some(terms) },
    };
    context.group.propose(incoming.request, action).await?;
    let metadata = context.group.status().members.iter().map(|member| member.member.address).collect();
    Ok(JoinToken { cluster: own.authority.cluster(), authority, secret, metadata })
}

/// Checks that a token with access restrictions allows only the client role. The restrictions apply only to client
/// certificates, so a certificate that the token issued for another role would be unrestricted.
pub(super) fn check_restrictions(terms: &TokenTerms) -> Result<(), ServiceError> {
    match terms.roles.iter().find(|role| **role != Role::Mount) {
        Some(role) if terms.grant != Grant::ALL => Err(invalid(format!(
            "a directory, read-only access and a range of users restrict mounts only, but this token is for the role \
             {}; create a token with `--for mount`, or omit these options",
            role.as_str()
        ))),
        _ => Ok(()),
    }
}

/// Lists the tokens that can still be used.
pub(super) async fn list(context: &Context) -> Result<Vec<TokenStatus>, ServiceError> {
    let (view, now) = (context.fresh_view().await?, context.group.clock().now());
    let all = tokens::all(&*view).map_err(broken)?.into_iter().filter(|(_, terms)| terms.until >= now);
    let all = all.map(|(token, terms)| {
        let path = ancestry::path_of(&*view, terms.grant.folder).map_err(broken)?;
        Ok(TokenStatus { token, terms, path })
    });
    all.collect()
}

/// Lists the tokens with which clients join as managers.
pub(super) async fn list_for_managers(context: &Context) -> Result<Vec<TokenId>, ServiceError> {
    tokens::for_managers(&*context.fresh_view().await?).map_err(broken)
}

/// Removes a token.
pub(super) async fn remove(context: &Context, incoming: &Incoming, token: TokenId) -> Result<(), ServiceError> {
    if tokens::terms(&*context.fresh_view().await?, token).map_err(broken)?.is_none() {
        return Err(invalid(format!("there is no token {token}; `cairnctl token list` shows the existing tokens")));
    }
    tracing::warn!(request = incoming.request.0, %token, "removing a token");
    context.group.propose(incoming.request, Action::PutToken { token, terms: None }).await.map(drop)
}
