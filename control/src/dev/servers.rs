//! Prepares the identities, configuration files and formatted metadata directories that the processes of a local
//! cluster need before they start. Every step is idempotent.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use cairn_net::identity::ClusterAuthority;
use cairn_proto::protocol::Role;
use cairn_runtime::config::{IdentityFiles, NodeConfig};
use cairn_runtime::durable_file;

use super::layout::{Layout, is_empty};
use super::process::program;
use super::settings::{MetadataEntry, Settings};
use crate::error::ControlError;
use crate::identity_files::identity_config;
use crate::members::{Member, Members};

/// Name of the administrator's identity in a local cluster.
pub(crate) const ADMIN: &str = "admin";

/// The file whose presence shows that a metadata server's data directory is formatted.
const FORMATTED_FILE: &str = "identity.toml";

/// Whether a metadata server can be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryState {
    /// The data directory is formatted.
    Ready,
    /// The data directory was formatted but is now empty, so the server is lost and must be replaced.
    Wiped,
}

/// Creates the identities and configuration files of all processes.
pub(crate) fn prepare(layout: &Layout, settings: &Settings) -> Result<(), ControlError> {
    let authority = authority(layout, settings)?;
    let issue = |role, name: &str| issue_once(layout, &authority, role, name);
    let mut written = vec![base(layout, settings, ADMIN, None)];
    issue(Role::Admin, ADMIN)?;
    for server in &settings.metadata {
        issue(Role::Metadata, &server.name)?;
        written.push(server_config(layout, settings, &server.name, server.address, server.metrics));
    }
    for server in &settings.chunk {
        issue(Role::Chunk, &server.name)?;
        written.push(server_config(layout, settings, &server.name, server.address, server.metrics));
    }
    for mount in &settings.mount {
        issue(Role::Mount, &mount.name)?;
        written.push(base(layout, settings, &mount.name, Some(mount.metrics)));
    }
    if let Some(gateway) = &settings.gateway {
        issue(Role::Mount, &gateway.name)?;
        let config = base(layout, settings, &gateway.name, Some(gateway.metrics));
        written.push(NodeConfig { listen: Some(gateway.address), ..config });
    }
    for config in written {
        let path = layout.config(&config.name);
        let text = config.to_toml().map_err(|e| ControlError::BadFile { path: path.clone(), reason: e.to_string() })?;
        if fs::read_to_string(&path).is_ok_and(|old| old == text) {
            continue;
        }
        durable_file::write(&path, text.as_bytes())?;
    }
    Ok(())
}

/// Returns the paths of a process's identity files.
pub(crate) fn identity(layout: &Layout, name: &str) -> IdentityFiles {
    let pki = layout.pki();
    IdentityFiles {
        ca: pki.join("ca.pem"),
        certificate: pki.join(format!("{name}.pem")),
        key: pki.join(format!("{name}.key")),
    }
}

/// Loads the cluster's CA, or creates it if it does not exist.
fn authority(layout: &Layout, settings: &Settings) -> Result<ClusterAuthority, ControlError> {
    let pki = layout.pki();
    let (certificate, key) = (pki.join("ca.pem"), pki.join("ca.key"));
    if certificate.exists() {
        return Ok(ClusterAuthority::load(&certificate, &key)?);
    }
    durable_file::create_directory(&pki)?;
    let authority = ClusterAuthority::generate(settings.cluster)?;
    authority.write(&certificate, &key)?;
    Ok(authority)
}

fn issue_once(layout: &Layout, authority: &ClusterAuthority, role: Role, name: &str) -> Result<(), ControlError> {
    let files = identity(layout, name);
    if !(files.certificate.exists() && files.key.exists()) {
        authority.issue(role, name)?.write(&files.certificate, &files.key)?;
    }
    Ok(())
}

fn base(layout: &Layout, settings: &Settings, name: &str, metrics: Option<SocketAddr>) -> NodeConfig {
    let config = identity_config(name, &settings.metadata_addresses());
    NodeConfig { metrics, identity: identity(layout, name), ..config }
}

fn server_config(
    layout: &Layout,
    settings: &Settings,
    name: &str,
    address: SocketAddr,
    metrics: SocketAddr,
) -> NodeConfig {
    NodeConfig {
        data: Some(layout.data(name)),
        listen: Some(address),
        replicas: settings.replicas,
        ..base(layout, settings, name, Some(metrics))
    }
}

/// Formats the metadata directories that have never been formatted. Returns for each server whether it can start.
pub(crate) fn format_new(layout: &Layout, settings: &mut Settings) -> Result<Vec<DirectoryState>, ControlError> {
    if settings.metadata.iter().any(|server| !server.formatted) {
        let member = settings.metadata.iter().map(|m| Member::new(m.node, m.incarnation, &m.name, m.address));
        Members { member: member.collect() }.write(&layout.members())?;
    }
    let cluster = settings.cluster.to_string();
    let mut directories = Vec::with_capacity(settings.metadata.len());
    for server in &mut settings.metadata {
        let data = layout.data(&server.name);
        if !server.formatted && !data.join(FORMATTED_FILE).exists() {
            format(layout, server, &cluster, &layout.members())?;
        }
        directories.push(if is_empty(&data)? { DirectoryState::Wiped } else { DirectoryState::Ready });
        server.formatted = true;
    }
    settings.save(layout)?;
    Ok(directories)
}

/// Runs `cairn-meta format` for one server.
pub(crate) fn format(
    layout: &Layout,
    server: &MetadataEntry,
    cluster: &str,
    members: &Path,
) -> Result<(), ControlError> {
    let program = program("cairn-meta")?;
    let output = Command::new(&program)
        .arg("format")
        .arg("--config")
        .arg(layout.config(&server.name))
        .args(["--node-id", &server.node.to_string()])
        .args(["--incarnation", &server.incarnation.to_string()])
        .args(["--cluster", cluster])
        .arg("--members")
        .arg(members)
        .output()
        .map_err(|source| ControlError::Spawn { name: server.name.clone(), program, source })?;
    let formatted = layout.data(&server.name).join(FORMATTED_FILE);
    if output.status.success() && formatted.exists() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let left = if output.status.success() { " but created no identity file" } else { "" };
    let reason = format!("cairn-meta format exited ({}){left}: {}", output.status, stderr.trim());
    Err(ControlError::Format { name: server.name.clone(), reason })
}
