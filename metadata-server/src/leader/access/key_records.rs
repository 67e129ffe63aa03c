//! Adds keys to the cluster's records. The keys of a machine that joins with a token are recorded when the machine
//! joins. A manually issued certificate has its key recorded when the certificate is first used to connect to the
//! leader. The record makes it possible to revoke the certificate by its key later.

use std::time::Duration;

use cairn_net::identity::{AccessList, NotAdmitted};
use cairn_proto::ids::{RequestId, TokenId};
use cairn_proto::protocol::access_list::NamedKey;
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::tunables::tunables;

use super::access_lists;
use super::key_changes::Changing;
use crate::errors::unavailable;
use crate::leader::context::{Context, unexpected};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, Outcome};

/// Records keys that were checked against `list`. If a join token is given, consumes one use of the token. Returns
/// false if the token can no longer be used.
pub(crate) async fn record(
    context: &Context,
    _: &Changing<'_>,
    request: RequestId,
    list: &AccessList,
    keys: Vec<NamedKey>,
    token: Option<TokenId>,
) -> Result<bool, ServiceError> {
    let outcome =
        context.group.propose(request, Action::RecordKeys { base: list.version().changes, keys, token }).await?;
    access_lists::refresh(context, true).await?;
    match outcome {
        Outcome::Done => Ok(true),
        Outcome::NotApplicable => Ok(false),
        Outcome::BadSequence => Err(unavailable("the access list has just changed; try again")),
        other => Err(unexpected(&other)),
    }
}

/// Returns the keys with which peers have connected to this server, but which the cluster has not recorded yet. Keys
/// that `list` no longer admits are left out. The result can include this server's own key.
pub(crate) fn unrecorded(context: &Context, list: &AccessList) -> Vec<NamedKey> {
    let Some(certificates) = context.certificates.get() else { return Vec::new() };
    // After a restore, the leader's own key may be missing from the list. The key is trusted because the administrator
    // chose this server for the restore.
    let own = certificates.own().filter(|own| list.admit(own) != Err(NotAdmitted::Revoked));
    let peers = certificates.gate().unrecorded().into_iter().filter(|shown| list.admit(shown).is_ok());
    peers.chain(own).map(|shown| shown.key).filter(|key| !list.has_record(key)).collect()
}

/// Adds the keys that this server has seen to the cluster's records. If `only` is given, adds only the keys with that
/// role and name.
pub(crate) async fn record_seen(
    context: &Context,
    changing: &Changing<'_>,
    only: Option<(Role, &str)>,
) -> Result<(), ServiceError> {
    loop {
        let list = access_lists::current(context).await?.whole;
        let mut keys = unrecorded(context, &list);
        keys.retain(|key| only.is_none_or(|only| only == (key.role, &key.name)));
        let is_complete = keys.len() <= tunables().access_entries_per_message;
        keys.truncate(tunables().access_entries_per_message);
        if keys.is_empty() {
            return Ok(());
        }
        tracing::info!(?keys, "recording keys at their first use");
        record(context, changing, RequestId::NONE, &list, keys, None).await?;
        if is_complete {
            return Ok(());
        }
    }
}

/// Records keys at their first use.
pub(crate) struct KeyRecords;

impl Worker for KeyRecords {
    const NAME: &'static str = "key-records";
    const TASK: &'static str = "record the keys of new certificates";
    const INTERVAL: Duration = Duration::from_millis(250);
    const WAITS_FIRST: bool = true;

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let list = context.access_lists.lists.borrow().whole.clone();
        if !unrecorded(context, &list).is_empty() {
            let changing = leader.keys.lock().await;
            record_seen(context, &changing, None).await.map_err(Failure::expected)?;
            return Ok(Next::After(Self::INTERVAL + leader.chunk_servers.pace().recording_pause()));
        }
        Ok(Next::Idle)
    }
}
