//! Brings the state to the newest format before the leader serves anybody, and keeps the way back open for a time.
//! Every step goes through the Raft log, so all members get the same state, and a new leader continues.

use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::{Checkpoint, Upgrade};
use cairn_runtime::config::DEFAULT_TRASH_KEEP_S;

use super::context::{Context, broken};
use super::leadership::{CurrentLeader, Term};
use super::workers::{Failure, Next, Worker};
use crate::errors::internal;
use crate::namespace::command::{Action, TrashChange};
use crate::namespace::migrate::way_back::{self, WayBack};
use crate::namespace::{cluster, migrate, trash};

/// How long an upgrade can be rolled back if nothing changes.
const WAY_BACK: Duration = Duration::from_hours(24);
/// The interval at which the leader logs the progress.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which a server looks at its state during an upgrade.
const INTERVAL: Duration = Duration::from_millis(250);

/// Migrates the state. The leader must have applied all earlier entries, and must propose nothing else meanwhile.
pub(crate) async fn run(context: &Context) -> Result<(), ServiceError> {
    let is_unopened = WayBack::of(&*context.group.view()).map_err(broken)? == WayBack::Unopened;
    if is_unopened && context.group.checkpoint().bytes().is_some() {
        let until_s = context.group.agreed_time().await.plus(WAY_BACK).seconds.cast_unsigned();
        context.propose(Action::SetWayBack { until_s }).await?;
    }
    let is_new = cluster::has_only_the_root(&*context.group.view()).map_err(broken)?;
    let (begun, mut logged) = (context.clock.monotonic(), None);
    loop {
        let next = migrate::next_step(&*context.group.view(), migrate::STEP_RECORDS).map_err(broken)?;
        let Some(step) = next else { break };
        let now = context.clock.monotonic();
        if !is_new && logged.is_none_or(|at| now >= at + LOG_INTERVAL) {
            logged = Some(now);
            let progress = migrate::progress(&*context.group.view()).map_err(broken)?;
            tracing::info!(progress = progress.map(tracing::field::display), "migrating the metadata");
        }
        context.propose(step).await?;
    }
    if logged.is_some() {
        let took_ms = context.clock.monotonic().saturating_sub(begun).as_millis() as u64;
        tracing::info!(format = migrate::FORMAT, took_ms, "migrated the metadata");
    }
    // Only a cluster without files gets a trash that nobody has asked for.
    let keep_s = context.options.trash_keep_s.unwrap_or(if is_new { DEFAULT_TRASH_KEEP_S } else { 0 });
    let summary = trash::summary(&*context.group.view(), context.clock.wall()).map_err(broken)?;
    if keep_s > 0 && summary.period.enabled.is_none() {
        context.propose(Action::ChangeTrash(TrashChange::Set { keep_s })).await?;
    }
    Ok(())
}

/// Runs on every server. Reports the upgrade, and removes the checkpoint once the way back is closed.
pub(crate) async fn follow(context: &Context, leader: &CurrentLeader) -> ! {
    loop {
        match update(context, leader).await {
            Ok(true) => std::future::pending().await,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "cannot complete the upgrade yet; retrying"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns whether the upgrade is over.
async fn update(context: &Context, leader: &CurrentLeader) -> Result<bool, ServiceError> {
    let checkpoint = context.group.checkpoint();
    let (is_initialized, progress, way_back, expires) = {
        let view = context.group.view();
        (
            migrate::format(&*view).map_err(broken)?.is_some(),
            migrate::progress(&*view).map_err(broken)?,
            WayBack::of(&*view).map_err(broken)?,
            way_back::until(&*view).map_err(broken)?,
        )
    };
    if way_back == WayBack::Closed && checkpoint.bytes().is_some() {
        let group = context.group.clone();
        cairn_runtime::blocking::run(move || group.checkpoint().discard())
            .await
            .map_err(internal)?
            .map_err(internal)?;
        tracing::info!("removed the metadata of the earlier release; the upgrade can no longer be rolled back");
    }
    *context.upgrade.lock() = Upgrade {
        migration: progress.filter(|_| is_initialized).map(|progress| progress.to_string()),
        checkpoint: checkpoint.bytes().map(|bytes| Checkpoint { bytes, expires }),
    };
    // A rollback needs the checkpoints of all members.
    if expires.is_some_and(|expires| context.group.clock().truth() >= expires || checkpoint.bytes().is_none())
        && leader.get().is_ok()
    {
        context.group.close_way_back().await?;
    }
    Ok(way_back == WayBack::Closed && progress.is_none())
}

/// Delays a worker that deletes or replaces blocks while the way back is open, because the checkpoint refers to them.
/// Users change nothing during that time, so little work accumulates.
pub(crate) struct AfterWayBack<W>(pub(crate) W);

impl<W: Worker> Worker for AfterWayBack<W> {
    const NAME: &'static str = W::NAME;
    const TASK: &'static str = W::TASK;
    const INTERVAL: Duration = W::INTERVAL;
    const WAITS_FIRST: bool = W::WAITS_FIRST;

    async fn run(&mut self, term: &Term) -> Result<Next, Failure> {
        if way_back::until(&*term.context.group.view()).map_err(broken)?.is_some() {
            return Ok(Next::After(INTERVAL));
        }
        self.0.run(term).await
    }

    fn wait(&mut self, term: &Term, delay: Duration) -> impl Future<Output = ()> + Send {
        self.0.wait(term, delay)
    }
}
