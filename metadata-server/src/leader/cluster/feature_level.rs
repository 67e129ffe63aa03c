//! The cluster's feature level determines what the state machine may do and store. All metadata servers apply the same
//! Raft log, so the level is raised only when every metadata server supports the new level.

use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{Abilities, FeatureLevelStatus};
use cairn_runtime::config::DEFAULT_TRASH_KEEP_S;
use futures::future::join_all;

use super::compat;
use crate::errors::unavailable;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, TrashChange};
use crate::namespace::feature_level::{Feature, Features, OFFERED_FEATURE_LEVEL};
use crate::namespace::{cluster, trash};
use crate::raft::MemberStatus;

/// The timeout of a request to a member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the capabilities of this server's software version.
pub(crate) fn abilities(context: &Context) -> Abilities {
    Abilities {
        node: context.group.status().member.node,
        feature_level: OFFERED_FEATURE_LEVEL,
        program: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// Returns the current feature level, and the members that prevent an upgrade to the newest level.
pub(crate) async fn status(context: &Context) -> Result<FeatureLevelStatus, ServiceError> {
    let level = Features::read(&*context.fresh_view().await?).map_err(broken)?.level;
    let group = context.group.status();
    let others = group.members.iter().filter(|status| status.member.node != group.member.node);
    let levels = join_all(others.map(|status| newest_level_of(context, status))).await;
    let older = levels.into_iter().filter(|(_, level)| level.is_none_or(|level| level < OFFERED_FEATURE_LEVEL));
    Ok(FeatureLevelStatus { level, newest: OFFERED_FEATURE_LEVEL, older: older.collect() })
}

/// Raises the level to the newest one that all members support.
pub(crate) async fn raise(context: &Context, request: RequestId) -> Result<FeatureLevelStatus, ServiceError> {
    let before = status(context).await?;
    let mut level = before.newest;
    for (name, newest) in &before.older {
        let Some(newest) = newest else {
            let reason =
                format!("{name} has not reported which feature level it supports; start or replace it, then try again");
            return Err(unavailable(reason));
        };
        level = level.min(*newest);
    }
    if level <= before.level {
        return Ok(before);
    }
    context.group.propose(request, Action::RaiseFeatureLevel { level }).await?;
    tracing::info!(request = request.0, before = before.level, level, "raised the feature level");
    Ok(FeatureLevelStatus { level, ..before })
}

/// Raises the level automatically if the cluster has no files, so that a new cluster starts with all features. In a
/// cluster with files, only the administrator raises the level, because the administrator may want to roll back to an
/// older version. The worker then switches on the trash of a new cluster, which needs that level.
pub(crate) struct InitialFeatureLevel;

impl Worker for InitialFeatureLevel {
    const NAME: &'static str = "feature-level";
    const TASK: &'static str = "raise the feature level of a cluster without files";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run(&mut self, Term { context, .. }: &Term) -> Result<Next, Failure> {
        let is_new = cluster::has_only_the_root(&*context.group.view()).map_err(broken)?;
        if is_new && context.features()?.level < OFFERED_FEATURE_LEVEL {
            raise(context, RequestId::random()).await.map_err(Failure::expected)?;
        }
        let keep_s = context.options.trash_keep_s.unwrap_or(if is_new { DEFAULT_TRASH_KEEP_S } else { 0 });
        if keep_s > 0 && has_unused_trash(context)? {
            context.propose(Action::ChangeTrash(TrashChange::Set { keep_s })).await?;
        }
        Ok(Next::Finished)
    }
}

fn has_unused_trash(context: &Context) -> Result<bool, ServiceError> {
    let summary = trash::summary(&*context.group.view(), context.clock.wall()).map_err(broken)?;
    Ok(context.features()?.has(Feature::Trash) && summary.period.enabled.is_none())
}

/// Returns a member's name and the newest level that it supports. The level is None if the member does not respond.
async fn newest_level_of(context: &Context, status: &MemberStatus) -> (String, Option<u32>) {
    let level = compat::newest_level(&*context.transport, status.member.address, REQUEST_TIMEOUT).await;
    (status.member.name.clone(), level)
}
