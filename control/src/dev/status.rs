//! `dev status`: shows the cluster status that the leader reports, and corrects it by checking which processes are
//! actually running. Requests time out after about two seconds, so unresponsive servers do not block the command.

use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

use super::gateway;
use super::layout::Layout;
use super::own_mount::OwnClient;
use super::own_process::{check_not_moved, running};
use super::servers::admin_client;
use super::settings::{MountEntry, Settings};
use crate::error::ControlError;
use crate::output;
use cairn_admin::cluster_report::{Assessed, MountReport, NodeReport, Report};
use cairn_proto::printable::ShellPath;

/// The timeout of a request to a server.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1800);

/// Prints the state of the cluster in `data`.
pub(crate) async fn status(data: &Path, json: bool) -> Result<(), ControlError> {
    let layout = Layout::open(data)?;
    let settings = Settings::load(&layout)?;
    output::show(&Assessed::of(&report(&layout, &settings).await?), json);
    check_not_moved(&layout, &settings.process_names())
}

/// Returns the state of a local cluster.
pub(crate) async fn report(layout: &Layout, settings: &Settings) -> Result<Report, ControlError> {
    let mut report = request_report(layout, settings).await?;
    let seen = std::mem::take(&mut report.nodes);
    let has_leader = report.leader.is_some();
    let mut used = HashSet::new();
    let metadata = settings.metadata.iter().map(|s| (&s.name, "metadata", Some(s.node), s.address));
    let chunk = settings.chunk.iter().map(|s| (&s.name, "chunk", None, s.address));
    for (name, role, node, address) in metadata.chain(chunk) {
        let index = best_match(&seen, name, role);
        let mut entry = match index {
            Some(index) => seen[index].clone(),
            None => NodeReport::unknown(name.clone(), role, node, address),
        };
        used.extend(index);
        entry.is_former_member = role == "metadata" && has_leader && index.is_none();
        entry.pid = running(layout, name)?;
        entry.state = match (entry.pid, role) {
            (None, _) => "down",
            (Some(_), _) if index.is_some() => entry.state,
            (Some(_), "chunk") if !has_leader => "unknown",
            (Some(_), _) => "starting",
        };
        report.nodes.push(entry);
    }
    // The remaining entries describe servers as they were before their data directories were replaced (former
    // incarnations). The metadata group still lists them, but they will never run again.
    for (_, old) in seen.into_iter().enumerate().filter(|(index, _)| !used.contains(index)) {
        let name = format!("{} (node {})", old.name, old.node.unwrap_or_default());
        report.nodes.push(NodeReport { name, state: "lost", ..old });
    }
    report.target = format!("--data {}", ShellPath(layout.dir()));
    report.mounts =
        Some(settings.mount.iter().map(|mount| mount_report(layout, settings, mount)).collect::<Result<_, _>>()?);
    report.gateway = settings.gateway.as_ref().map(|entry| gateway::report(layout, entry)).transpose()?;
    Ok(report)
}

/// Returns the leader's report, or else a report on the metadata servers that respond.
async fn request_report(layout: &Layout, settings: &Settings) -> Result<Report, ControlError> {
    let empty =
        Report { cluster: Some(settings.cluster.to_string()), replicas: Some(settings.replicas), ..Report::default() };
    if settings.metadata.iter().all(|server| matches!(running(layout, &server.name), Ok(None))) {
        let problem = Some("no metadata server is running; start the cluster with cairnctl dev up".to_owned());
        return Ok(Report { problem, ..empty });
    }
    let client = admin_client(layout, settings)?;
    let (status, Report { mut nodes, followed, migration, refused_peers, .. }) =
        tokio::join!(client.status_with_details(REQUEST_TIMEOUT), client.leaderless_report(REQUEST_TIMEOUT));
    nodes.retain(|node| node.state != "down");
    Ok(match status {
        Ok((status, details)) => Report::of(&status, &details),
        Err(error) => Report { problem: Some(error.to_string()), nodes, followed, migration, refused_peers, ..empty },
    })
}

/// Returns the index of a server's newest incarnation in the leader's report.
fn best_match(seen: &[NodeReport], name: &str, role: &str) -> Option<usize> {
    let fits = |index: &usize| seen[*index].role == role && seen[*index].name == name;
    (0..seen.len()).filter(fits).max_by_key(|index| seen[*index].node)
}

fn mount_report(layout: &Layout, settings: &Settings, mount: &MountEntry) -> Result<MountReport, ControlError> {
    let client = OwnClient::find(layout, settings, mount)?;
    let state = match (client.pid, client.mount()?.is_some()) {
        (Some(_), true) => "up",
        (Some(_), false) => "starting",
        (None, true) => "dead",
        (None, false) => "down",
    };
    Ok(MountReport { name: mount.name.clone(), path: mount.path.clone(), state, pid: client.pid })
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::dev::settings::RequestedSettings;

    #[tokio::test]
    async fn a_stopped_cluster_is_shown_as_down() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::create(dir.path()).unwrap();
        let mut settings = Settings::new(RequestedSettings::default()).unwrap();
        settings.remember_mount(&layout, Path::new("/nonexistent/cairn")).unwrap();
        let report = report(&layout, &settings).await.unwrap();
        assert_eq!(report.leader, None);
        assert_eq!(report.nodes.len(), 6);
        assert!(report.nodes.iter().all(|node| node.state == "down" && node.pid.is_none()));
        assert_eq!(report.mounts.unwrap()[0].state, "down");
    }

    #[test]
    fn the_newest_life_of_a_server_is_taken() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let entry = |name: &str, node| NodeReport::unknown(name.to_owned(), "chunk", Some(node), address);
        let seen = [entry("chunk1", 1), entry("chunk2", 2), entry("chunk1", 4)];
        assert_eq!(best_match(&seen, "chunk1", "chunk"), Some(2));
        assert_eq!(best_match(&seen, "chunk2", "chunk"), Some(1));
        assert_eq!(best_match(&seen, "chunk1", "metadata"), None);
    }
}
