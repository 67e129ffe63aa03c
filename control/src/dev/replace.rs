//! `dev replace`: replaces a metadata server whose data directory was lost, using a new node ID. The command deletes
//! nothing, so the directory must already be empty. `dev up` completes a restored group in the same way.

use std::path::Path;

use cairn_proto::ids::{Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::{AdminRequest, ClusterStatus};
use cairn_proto::typed;

use super::layout::Layout;
use super::own_process::{check_not_moved, running};
use super::process::{raise_file_limit, start_server};
use super::ready;
use super::servers::{self, admin_client};
use super::settings::Settings;
use crate::admin::{AdminClient, BUSY_TIMEOUT, membership};
use crate::error::{ControlError, Failure};
use crate::files::members;
use crate::output;
use crate::output::progress::Progress;
use crate::system::directories::is_unused;
use crate::system::programs::program;

/// Replaces the lost metadata server that has this name with a new, empty server.
pub(crate) async fn replace(data: &Path, name: &str) -> Result<(), ControlError> {
    let (layout, _lock, mut settings) = Settings::lock(data)?;
    let Some(index) = settings.metadata.iter().position(|server| server.name == name) else {
        let known = settings.metadata.iter().map(|server| server.name.as_str()).collect::<Vec<_>>().join(", ");
        return Err(ControlError::NoSuchServer { name: name.to_owned(), known });
    };
    check_not_moved(&layout, &settings.process_names())?;
    settings.read_identities(&layout);
    if let Some(pid) = running(&layout, name)? {
        return Err(ControlError::StillRunning { name: name.to_owned(), pid });
    }
    let mut progress = Progress::new();
    progress.step(format!("looking for {name} in the group"));
    let client = admin_client(&layout, &settings)?;
    let lost = join(&layout, &mut settings, index, &client, &mut progress).await?;
    let (failures, _) = ready::cluster(&layout, &settings, &client, Vec::new(), None).await?;
    progress.finish();
    if !failures.is_empty() {
        return Err(ControlError::NotReady(failures));
    }
    let former = lost.map_or_else(String::new, |lost| format!("; node ID {lost} will not be reused"));
    output::line(format!("{name} has rejoined as node {}{former}", settings.metadata[index].node));
    Ok(())
}

/// Adds the metadata servers that are not members of the group, which has only one after a restore or a recovery, and
/// updates their entries in `failures`.
pub(super) async fn complete_group(
    layout: &Layout,
    settings: &mut Settings,
    client: &AdminClient,
    status: &ClusterStatus,
    failures: &mut Vec<Failure>,
    progress: &mut Progress,
) -> Result<(), ControlError> {
    for (index, server) in settings.metadata.clone().iter().enumerate() {
        if membership::member_of(status, &server.name).is_ok() {
            continue;
        }
        failures.retain(|failure| failure.name != server.name);
        match join(layout, settings, index, client, progress).await {
            Ok(_) => {}
            Err(ControlError::DirectoryInUse { name, path }) => {
                let reason = format!(
                    "it is no longer a member of the group. To add it, run `cairnctl dev down`, move {} elsewhere, and \
                     run this command again",
                    path.display()
                );
                failures.push(Failure::new(&name, reason));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Formats and starts a metadata server, and makes it a voting member. Returns the member that it has replaced, if any.
async fn join(
    layout: &Layout,
    settings: &mut Settings,
    index: usize,
    client: &AdminClient,
    progress: &mut Progress,
) -> Result<Option<MetadataNodeId>, ControlError> {
    let name = &settings.metadata[index].name.clone();
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let lost = membership::member_of(&status, name).ok();
    let directory = layout.data(name);
    // Node IDs only grow, so a higher one comes from an interrupted run of this function.
    let newest = status.metadata.iter().map(|seen| seen.member.node.0).fold(settings.metadata.len() as u64, u64::max);
    let former = lost.map_or(newest, |lost| lost.0);
    if is_unused(&directory)? {
        let node = client.allocate(leader).await?;
        progress.step(format!("formatting {name} as node {node}"));
        let entry = &mut settings.metadata[index];
        (entry.node, entry.incarnation) = (node.0, Incarnation::random());
        // Save the node ID first, so that an interrupted command resumes with the same ID.
        settings.save(layout)?;
        members::write(&layout.no_members(), [])?;
        servers::format(layout, &settings.metadata[index], settings.cluster, &layout.no_members())?;
    } else if settings.metadata[index].node <= former {
        return Err(ControlError::DirectoryInUse { name: name.to_owned(), path: directory });
    }
    let new = settings.metadata[index].member();
    let node = new.node;
    raise_file_limit();
    if running(layout, name)?.is_none() {
        start_server(layout, name, new.address, &program("cairn-meta")?)?;
    }

    if let Some(lost) = lost {
        progress.step(format!("replacing node {lost} with node {node} as a voting member"));
        membership::replace(client, lost, new).await?;
    } else {
        progress.step(format!("adding node {node} as a voting member"));
        membership::until_done(client, "add the metadata server", &typed!(AdminRequest::AddMetadata { new })).await?;
    }
    Ok(lost)
}
