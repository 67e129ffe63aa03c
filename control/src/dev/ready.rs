//! Waits until a local cluster is ready. A wait fails if a required process exits or a timeout expires, and the error
//! then names the process and the reason.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::admin::{ClusterStatus, NodeState};

use super::layout::Layout;
use super::mount_point::{Probe, probe};
use super::own_mount::OwnClient;
use super::own_process::running;
use super::process::failure;
use super::settings::{MountEntry, Settings};
use crate::admin::{AdminClient, RETRY_DELAY};
use crate::error::{ControlError, Failure};
use crate::output::progress::Progress;
use crate::system::directories::exists;

/// The time that a cluster has to elect a leader, register its chunk servers and create its partition table.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a minority of the metadata servers has to elect a leader. That succeeds after a restore or a recovery.
const MINORITY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a new mount has to start responding.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of one status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the cluster has a leader and a partition table, and the leader sees every running server. `lost` lists
/// the servers that were not started, with the reasons. If the cluster works although some servers have failed, the
/// function succeeds and returns the failures of those servers with the leader's status. If the cluster does not work,
/// the function returns an error. With `progress`, it shows a migration, and waits as long as that takes.
pub(crate) async fn cluster(
    layout: &Layout,
    settings: &Settings,
    client: &AdminClient,
    lost: Vec<Failure>,
    progress: Option<&mut Progress>,
) -> Result<(Vec<Failure>, ClusterStatus), ControlError> {
    let start = Cell::new(Instant::now());
    let Some(progress) = progress else { return servers(layout, settings, client, lost, &start).await };
    tokio::select! {
        ready = servers(layout, settings, client, lost, &start) => ready,
        never = follow_migration(client, &start, progress) => match never {},
    }
}

/// Shows the progress of a migration, and postpones `start` while a leader carries one out.
async fn follow_migration(client: &AdminClient, start: &Cell<Instant>, progress: &mut Progress) -> Infallible {
    let mut is_shown = false;
    loop {
        tokio::time::sleep(RETRY_DELAY).await;
        let locals = client.local_statuses(STATUS_TIMEOUT).await.into_iter().filter_map(|(_, local)| local);
        let mut leaders = locals.filter(|local| local.leader == Some(local.member.node));
        let Some(step) = leaders.find_map(|local| local.upgrade.migration) else { continue };
        start.set(Instant::now());
        if !std::mem::replace(&mut is_shown, true) {
            progress.step("migrating the metadata");
        }
        progress.detail(&step);
    }
}

async fn servers(
    layout: &Layout,
    settings: &Settings,
    client: &AdminClient,
    mut lost: Vec<Failure>,
    start: &Cell<Instant>,
) -> Result<(Vec<Failure>, ClusterStatus), ControlError> {
    let mut leaderless_since: Option<Instant> = None;
    loop {
        let failures = exited_servers(layout, settings, &lost)?;
        let dead = |name: &str| failures.iter().any(|failure| failure.name == name);
        let metadata_alive = settings.metadata.iter().filter(|server| !dead(&server.name)).count();
        let chunk_alive = settings.chunk.iter().filter(|server| !dead(&server.name)).count();
        if metadata_alive > 0 && metadata_alive * 2 <= settings.metadata.len() {
            let statuses = client.local_statuses(STATUS_TIMEOUT).await;
            let mut responses = statuses.into_iter().filter_map(|(_, local)| local).peekable();
            let is_leaderless = responses.peek().is_some() && responses.all(|it| it.leader != Some(it.member.node));
            leaderless_since = is_leaderless.then(|| leaderless_since.unwrap_or_else(Instant::now));
        }
        let lacks_majority = leaderless_since.is_some_and(|since| since.elapsed() > MINORITY_TIMEOUT);
        if lacks_majority || metadata_alive == 0 || chunk_alive == 0 {
            return Err(ControlError::NotReady(failures));
        }
        let waiting_for = match client.status(STATUS_TIMEOUT).await {
            Ok((_, status)) => {
                if let Some(server) = first_wiped(layout, settings, &status, &dead)? {
                    lost.push(server);
                    continue;
                }
                let missing = missing(settings, &status, &dead);
                if missing.is_empty() {
                    return Ok((failures, status));
                }
                missing
            }
            Err(error @ ControlError::OtherProtocol { .. }) => {
                let remedy =
                    format!("stop its servers with `cairnctl dev down --data {}` first", ShellPath(layout.dir()));
                return Err(ControlError::failed(error, remedy));
            }
            Err(error) => vec![("the cluster".to_owned(), error.to_string())],
        };
        if start.get().elapsed() > CLUSTER_TIMEOUT {
            let late = waiting_for.into_iter().map(|(name, reason)| match name.as_str() {
                "the cluster" => Failure::new(&name, reason),
                server => failure(layout, server, format!("{reason} within {}s", CLUSTER_TIMEOUT.as_secs())),
            });
            return Err(ControlError::NotReady(failures.into_iter().chain(late).collect()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the servers that are not running, each with the end of its log.
fn exited_servers(layout: &Layout, settings: &Settings, lost: &[Failure]) -> Result<Vec<Failure>, ControlError> {
    let mut exited = Vec::new();
    for name in &settings.server_names() {
        if let Some(known) = lost.iter().find(|failure| failure.name == *name) {
            exited.push(Failure::new(name, &known.reason));
        } else if running(layout, name)?.is_none() {
            exited.push(failure(layout, name, "exited during startup".to_owned()));
        }
    }
    Ok(exited)
}

/// Returns a running chunk server that the leader knows, but whose data directory is empty.
fn first_wiped(
    layout: &Layout,
    settings: &Settings,
    status: &ClusterStatus,
    dead: &dyn Fn(&str) -> bool,
) -> Result<Option<Failure>, ControlError> {
    for name in settings.chunk.iter().map(|server| server.name.as_str()).filter(|name| !dead(name)) {
        if status.chunk.iter().any(|seen| seen.name == name) && !exists(&layout.server_identity(name))? {
            let reason = format!(
                "its data directory {} is empty. If a volume is missing, mount it. If the data is lost for good, run: \
                 cairnctl node wiped --data {} {name}",
                layout.data(name).display(),
                ShellPath(layout.dir())
            );
            return Ok(Some(Failure::new(name, reason)));
        }
    }
    Ok(None)
}

/// Returns what the cluster is still waiting for: servers that the leader does not see yet, or the partition table.
fn missing(settings: &Settings, status: &ClusterStatus, dead: &dyn Fn(&str) -> bool) -> Vec<(String, String)> {
    let mut missing = Vec::new();
    let is_member = |name: &str| status.metadata.iter().any(|seen| seen.member.name == name);
    for server in settings.metadata.iter().filter(|server| !dead(&server.name) && is_member(&server.name)) {
        let seen = status.metadata.iter().find(|seen| seen.member.node.0 == server.node);
        if seen.is_none_or(|seen| seen.state == NodeState::Down) {
            missing.push((server.name.clone(), "was not seen by the leader".to_owned()));
        }
    }
    for server in settings.chunk.iter().filter(|server| !dead(&server.name)) {
        if !status.chunk.iter().any(|seen| seen.name == server.name && seen.state != NodeState::Down) {
            missing.push((server.name.clone(), "did not register with the leader".to_owned()));
        }
    }
    if missing.is_empty() && status.table.0 == 0 {
        missing.push(("the cluster".to_owned(), "the leader has not created a partition table".to_owned()));
    }
    missing
}

/// Waits until a mount responds.
pub(crate) async fn mount(layout: &Layout, settings: &Settings, mount: &MountEntry) -> Result<(), ControlError> {
    let start = Instant::now();
    let reason = loop {
        let client = OwnClient::find(layout, settings, mount)?;
        if client.pid.is_none() {
            break format!("exited while mounting {}", mount.path.display());
        }
        if client.mount()?.is_some() && probe(&mount.path) == Probe::Alive {
            return Ok(());
        }
        if start.elapsed() > MOUNT_TIMEOUT {
            break format!("{} did not respond within {}s", mount.path.display(), MOUNT_TIMEOUT.as_secs());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    Err(ControlError::NotReady(vec![failure(layout, &mount.name, reason)]))
}
