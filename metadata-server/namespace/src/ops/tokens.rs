//! Manages the tokens with which machines join the cluster.

use cairn_proto::ids::TokenId;
use cairn_proto::protocol::joining::TokenTerms;

use crate::command::{Appointment, Outcome};
use crate::records::Token;
use crate::state::State;
use crate::storage::StorageError;
use crate::{keys, read, tokens};

/// Creates or removes a token, and also removes all expired tokens.
pub(crate) fn put_token(
    state: &mut State<'_, '_>,
    token: TokenId,
    terms: Option<&TokenTerms>,
    appointment: Appointment,
) -> Result<Outcome, StorageError> {
    for (old, terms) in tokens::all(state.view())? {
        if terms.until < state.time {
            state.delete(keys::token(old));
        }
    }
    match terms {
        Some(terms) => state.put(keys::token(token), &Token { terms: terms.clone(), appointment }),
        None => state.delete(keys::token(token)),
    }
    Ok(Outcome::Done)
}

/// Uses a token for a joining machine. `mounts` lists the client certificates that receive the token's grant.
pub(crate) fn use_token(state: &mut State<'_, '_>, token: TokenId, mounts: &[String]) -> Result<Outcome, StorageError> {
    let key = keys::token(token);
    let Some(Token { mut terms, appointment }) = read::plain::<Token>(state.view(), &key)? else {
        return Ok(Outcome::NotApplicable);
    };
    if terms.until < state.time {
        return Ok(Outcome::NotApplicable);
    }
    terms.uses = terms.uses.saturating_sub(1);
    let grant = terms.grant;
    match terms.uses {
        0 => state.delete(key),
        _ => state.put(key, &Token { terms, appointment }),
    }
    for mount in mounts {
        super::grant(state, mount, Some(grant))?;
        match appointment {
            Appointment::None => {}
            Appointment::Gateway => super::access::appoint_gateway(state, mount).map(drop)?,
            Appointment::Manager => super::access::appoint_manager(state, mount).map(drop)?,
        }
    }
    Ok(Outcome::Done)
}
