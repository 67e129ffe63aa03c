//! Begins and ends the maintenance of servers.

use std::sync::Arc;

use cairn_admin::may_stop::{self, Verdict};
use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{MetadataNodeId, RequestId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::maintenance::MAX_MAINTENANCE_S;

use super::status;
use crate::errors::{invalid, unavailable};
use crate::leader::cluster::maintenance;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::replication::availability;
use crate::namespace::command::{Action, Outcome};

/// The number of checks after which a request gives up because other maintenances keep beginning.
const ATTEMPTS: usize = 8;

/// Puts servers into maintenance if they may be stopped. Otherwise returns the reasons against that.
pub(super) async fn begin(
    context: &Arc<Context>,
    leader: &Leader,
    (request, by): (RequestId, &PeerIdentity),
    servers: Vec<String>,
    for_s: u64,
) -> Result<Vec<String>, ServiceError> {
    leader.second_group.check()?;
    if !(1..=MAX_MAINTENANCE_S).contains(&for_s) {
        return Err(invalid(format!("a maintenance lasts from 1 to {MAX_MAINTENANCE_S} seconds")));
    }
    for _ in 0..ATTEMPTS {
        let status = status::cluster_status(context, leader).await?;
        let known = may_stop::server_names(&status);
        if let Some(name) = servers.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(invalid(format!("there is no server {name:?}: use a name that `cairnctl status` shows")));
        }
        let counted = Vec::from_iter(maintenance::current(context)?.into_keys());
        let stopped = may_stop::with_maintenance(&status, &servers, &counted);
        let without = match may_stop::chunk_servers(&status, &stopped) {
            chunk if chunk.is_empty() => None,
            chunk => Some(availability::report(context, leader, &chunk).await?),
        };
        let progress = context.group.members_progress().await;
        let mut verdict =
            Verdict::of(&status, &stopped, without.as_ref(), &progress).about(&status, &servers, &counted);
        if verdict.has_down_server(&status) {
            let now = availability::report(context, leader, &[]).await?;
            verdict = verdict.during(&status, &now);
        }
        if !verdict.may_stop {
            return Ok(verdict.objections());
        }
        let action = Action::SetMaintenance { servers: servers.clone(), for_s, counted };
        if context.group.propose(request, action).await? == Outcome::Done {
            tracing::info!(request = request.0, by = by.name, ?servers, for_s, "servers are in maintenance");
            return Ok(Vec::new());
        }
    }
    Err(unavailable("the maintenance of other servers began during every check; try again"))
}

/// Ends the maintenance of servers.
pub(super) async fn end(
    context: &Context,
    (request, by): (RequestId, &PeerIdentity),
    servers: Vec<String>,
) -> Result<(), ServiceError> {
    tracing::info!(request = request.0, by = by.name, ?servers, "ending the maintenance of servers");
    context.group.propose(request, Action::SetMaintenance { servers, for_s: 0, counted: Vec::new() }).await.map(drop)
}

/// Refuses to make a server the leader while it is in maintenance.
pub(super) fn check_may_lead(context: &Context, node: MetadataNodeId) -> Result<(), ServiceError> {
    let (members, current) = (context.group.status().members, maintenance::current(context)?);
    match members.into_iter().map(|it| it.member).find(|it| it.node == node && current.contains_key(&it.name)) {
        Some(member) => {
            let name = member.name;
            let chunk = name.strip_suffix("-meta").map(|machine| format!("{machine}-chunk"));
            let chunk = chunk.filter(|chunk| current.contains_key(chunk));
            let all = chunk.map_or_else(|| name.clone(), |chunk| format!("{name} {chunk}"));
            Err(invalid(format!(
                "{name} is in maintenance; end that first with `cairnctl node maintenance {all} --end`"
            )))
        }
        None => Ok(()),
    }
}
