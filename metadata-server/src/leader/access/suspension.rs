//! Waits until a restored or recovered group has the access lists of the chunk servers. No worker runs meanwhile.

use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::{Role, ServiceError};

use super::key_changes::Changing;
use super::{access_lists, key_records};
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, SuspensionChange};
use crate::namespace::suspension::{self, Doubt};

/// How often the leader looks whether the lists suffice.
const INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of missing servers that the explanation names.
const NAMED_SERVERS: usize = 10;

/// Returns what callers are told while access is suspended, or `None` if it is not.
pub(crate) fn reason(context: &Context, leader: &Leader) -> Result<Option<String>, ServiceError> {
    let view = context.group.view();
    let Some(record) = suspension::record(&*view).map_err(broken)?.filter(|record| !record.has_ended) else {
        return Ok(None);
    };
    Ok(Some(explain(record.doubt(&*view, &leader.offers.heard()).map_err(broken)?)))
}

fn explain(doubt: Option<Doubt>) -> String {
    let why = match doubt {
        None => return "access is about to resume after a restore or a recovery".to_owned(),
        Some(Doubt::Missing(servers)) => {
            let (named, others) = servers.split_at(servers.len().min(NAMED_SERVERS));
            let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            format!("The access list of {}{others} is missing; start each chunk server", named.join(", "))
        }
        Some(Doubt::OldLists) => {
            "The chunk servers' access lists are older than the metadata, or stem from an earlier release".to_owned()
        }
        Some(Doubt::FewLists) => "Most chunk servers of the metadata have been removed or revoked since".to_owned(),
        Some(Doubt::RevokedSource(server)) => format!("The access list of {server} was used, but its key is revoked"),
    };
    format!(
        "access is suspended after a restore or a recovery, until it is known which rights were withdrawn in the lost \
         period. {why}. To continue with the rights that the cluster lists now, run `cairn-meta confirm --config FILE` \
         on the metadata server's machine (see docs/operations/backup.md)"
    )
}

/// Returns when the suspension has ended.
pub(crate) async fn wait(context: &Context, leader: &Leader) {
    loop {
        match check(context, leader).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "cannot check the access lists of the chunk servers yet"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Ends the suspension if the lists suffice. Returns whether it has ended.
async fn check(context: &Context, leader: &Leader) -> Result<bool, ServiceError> {
    let changing = leader.keys.lock().await;
    // The state may lack the key of this server, which `cairn-meta confirm` uses.
    let own = context.group.status().member.name;
    key_records::record_seen(context, &changing, Some((Role::Metadata, own.as_str()))).await?;
    let doubt = {
        let view = context.group.view();
        match suspension::record(&*view).map_err(broken)?.filter(|record| !record.has_ended) {
            Some(record) => record.doubt(&*view, &leader.offers.heard()).map_err(broken)?,
            None => return Ok(true),
        }
    };
    if doubt.is_none() {
        return end(context, leader, &changing, RequestId::random()).await.map(|()| true);
    }
    let reason = explain(doubt);
    if leader.suspended.write().replace(reason.clone()).as_ref() != Some(&reason) {
        tracing::warn!("{reason}");
    }
    Ok(false)
}

/// Ends the suspension with the lists that have been merged so far.
pub(crate) async fn end(
    context: &Context,
    leader: &Leader,
    _: &Changing<'_>,
    request: RequestId,
) -> Result<(), ServiceError> {
    let heard = Vec::from_iter(leader.offers.heard());
    tracing::warn!(request = request.0, lists = heard.len(), "access resumes after the restore or the recovery");
    context.group.propose(request, Action::ChangeSuspension(SuspensionChange::End { heard })).await?;
    access_lists::refresh(context, true).await.map(drop)
}
