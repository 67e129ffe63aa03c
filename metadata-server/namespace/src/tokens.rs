//! Read-only queries for the tokens with which machines join the cluster.

use std::ops::ControlFlow;

use cairn_proto::ids::TokenId;
use cairn_proto::protocol::joining::TokenTerms;

use super::command::Appointment;
use super::keys::{self, CLUSTER_WIDE, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Token};
use crate::storage::{ReadView, StorageError};

/// Returns all tokens, including expired ones.
pub fn all(view: &dyn ReadView) -> Result<Vec<(TokenId, TokenTerms)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Token, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let Token { terms, .. } = records::decode(value)?;
        all.push((TokenId(KeyFields::of(key).u128()?), terms));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns the terms of a token.
pub fn terms(view: &dyn ReadView, token: TokenId) -> Result<Option<TokenTerms>, StorageError> {
    Ok(read::plain::<Token>(view, &keys::token(token))?.map(|token| token.terms))
}

/// Returns whether the clients that join with a token become gateways.
pub fn is_for_gateways(view: &dyn ReadView, token: TokenId) -> Result<bool, StorageError> {
    Ok(appointment(view, token)? == Appointment::Gateway)
}

/// Returns the tokens with which clients join as managers, including expired ones.
pub fn for_managers(view: &dyn ReadView) -> Result<Vec<TokenId>, StorageError> {
    let mut found = Vec::new();
    for (token, _) in all(view)? {
        found.extend((appointment(view, token)? == Appointment::Manager).then_some(token));
    }
    Ok(found)
}

fn appointment(view: &dyn ReadView, token: TokenId) -> Result<Appointment, StorageError> {
    Ok(read::plain::<Token>(view, &keys::token(token))?.map_or(Appointment::None, |token| token.appointment))
}
