//! `dev replace`: replaces a metadata server whose data directory was lost, using a new node ID. The command deletes
//! nothing, so the directory must already be empty.

use std::path::Path;

use cairn_proto::ids::Incarnation;

use super::layout::is_empty;
use super::process::{raise_file_limit, running};
use super::ready;
use super::servers::{self, admin_client};
use super::settings::Settings;
use super::up::start_server;
use crate::admin::{BUSY_TIMEOUT, membership};
use crate::error::ControlError;
use crate::files::members;
use crate::output;
use crate::output::progress::Progress;
use crate::system::programs::program;

/// Replaces the lost metadata server that has this name with a new, empty server.
pub(crate) async fn replace(data: &Path, name: &str) -> Result<(), ControlError> {
    let (layout, _lock, mut settings) = Settings::lock(data)?;
    let Some(index) = settings.metadata.iter().position(|server| server.name == name) else {
        let known = settings.metadata.iter().map(|server| server.name.as_str()).collect::<Vec<_>>().join(", ");
        return Err(ControlError::NoSuchServer { name: name.to_owned(), known });
    };
    if let Some(pid) = running(&layout, name) {
        return Err(ControlError::StillRunning { name: name.to_owned(), pid });
    }
    let mut progress = Progress::new();
    progress.step(format!("looking for {name} in the group"));
    let client = admin_client(&layout, &settings)?;
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let lost = membership::member_of(&status, name)?;
    let directory = layout.data(name);
    if is_empty(&directory)? {
        let node = client.allocate(leader).await?;
        progress.step(format!("formatting {name} as node {node}"));
        let entry = &mut settings.metadata[index];
        (entry.node, entry.incarnation) = (node.0, Incarnation::random());
        // Save the node ID first, so that an interrupted command resumes with the same ID.
        settings.save(&layout)?;
        members::write(&layout.no_members(), [])?;
        servers::format(&layout, &settings.metadata[index], settings.cluster, &layout.no_members())?;
    } else if settings.metadata[index].node == lost.0 {
        return Err(ControlError::DirectoryInUse { name: name.to_owned(), path: directory });
    }
    let new = settings.metadata[index].member();
    let node = new.node;
    raise_file_limit();
    start_server(&layout, name, new.address, &program("cairn-meta")?)?;

    progress.step(format!("replacing node {lost} with node {node} as a voting member"));
    membership::replace(&client, lost, new).await?;
    let failures = ready::cluster(&layout, &settings, &client, Vec::new()).await?;
    progress.finish();
    if !failures.is_empty() {
        return Err(ControlError::NotReady(failures));
    }
    output::line(format!("{name} has rejoined as node {node}; node ID {lost} will not be reused"));
    Ok(())
}
