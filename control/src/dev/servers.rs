//! Prepares the identities, configuration files and formatted metadata directories that the processes of a local
//! cluster need before they start. Every step is idempotent.

use std::fs;
use std::path::Path;

use cairn_net::identity::ClusterAuthority;
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::Role;
use cairn_runtime::config::{IdentityFiles, NodeConfig};
use cairn_runtime::durable_file;

use super::layout::Layout;
use super::settings::{MetadataEntry, Settings};
use crate::admin::AdminClient;
use crate::admin::connect::connect;
use crate::error::ControlError;
use crate::files::identity_files::identity_config;
use crate::files::members;
use crate::output;
use crate::system::directories::{exists, is_unused};

/// The variable with which tests give a new cluster fewer partitions, so that it starts faster.
const TEST_PARTITIONS: &str = "CAIRN_TEST_PARTITIONS";
/// The variable with which tests that count space leave the trash of a new cluster off.
const TEST_NO_TRASH: &str = "CAIRN_TEST_NO_TRASH";

/// Name of the administrator's identity in a local cluster.
pub(crate) const ADMIN: &str = "admin";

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
    let configure = |role, name: &str, metrics| -> Result<NodeConfig, ControlError> {
        let identity = identity(layout, name);
        if !(exists(&identity.certificate)? && exists(&identity.key)?) {
            authority.issue(role, name)?.write(&identity.certificate, &identity.key)?;
        }
        let mut config = NodeConfig { metrics, identity, ..identity_config(name, &settings.metadata_addresses()) };
        if let Ok(text) = std::env::var(TEST_PARTITIONS) {
            let count = text.parse().ok().filter(|count: &u32| count.is_power_of_two());
            config.partitions =
                count.ok_or_else(|| ControlError::unusable(TEST_PARTITIONS, "it must be a power of two"))?;
        }
        config.trash_keep_s = std::env::var_os(TEST_NO_TRASH).map(|_| 0);
        Ok(config)
    };
    let mut written = vec![configure(Role::Admin, ADMIN, None)?];
    let metadata =
        settings.metadata.iter().map(|server| (Role::Metadata, &server.name, server.address, server.metrics));
    let chunk = settings.chunk.iter().map(|server| (Role::Chunk, &server.name, server.address, server.metrics));
    for (role, name, address, metrics) in metadata.chain(chunk) {
        let (data, listen, replicas) = (Some(layout.data(name)), Some(address), settings.replicas);
        written.push(NodeConfig { data, listen, replicas, ..configure(role, name, Some(metrics))? });
    }
    for mount in &settings.mount {
        written.push(configure(Role::Mount, &mount.name, Some(mount.metrics))?);
    }
    if let Some(gateway) = &settings.gateway {
        let config = configure(Role::Mount, &gateway.name, Some(gateway.metrics))?;
        written.push(NodeConfig { listen: Some(gateway.address), ..config });
    }
    for mut config in written {
        let path = layout.config(&config.name);
        // A local cluster has no flags for its clients, so these keys are the way to give them a disk cache.
        match cairn_runtime::config::load(&path) {
            Ok(old) => {
                (config.cache_dir, config.cache_size, config.cache_free) =
                    (old.cache_dir, old.cache_size, old.cache_free);
            }
            Err(error) if path.exists() => output::line(format!("replacing an unusable configuration: {error}")),
            Err(_) => {}
        }
        let text = config.to_toml().map_err(|e| ControlError::BadFile { path: path.clone(), reason: e.to_string() })?;
        if fs::read_to_string(&path).is_ok_and(|old| old == text) {
            continue;
        }
        durable_file::write(&path, text.as_bytes())?;
    }
    Ok(())
}

/// Returns an admin client for the cluster.
pub(crate) fn admin_client(layout: &Layout, settings: &Settings) -> Result<AdminClient, ControlError> {
    connect(&identity(layout, ADMIN), settings.metadata_addresses())
}

/// Returns the paths of a process's identity files.
fn identity(layout: &Layout, name: &str) -> IdentityFiles {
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
    if exists(&certificate)? {
        return Ok(ClusterAuthority::load(&certificate, &key)?);
    }
    durable_file::create_directory(&pki)?;
    let authority = ClusterAuthority::generate(settings.cluster)?;
    authority.write(&certificate, &key)?;
    Ok(authority)
}

/// Formats the metadata directories that have never been formatted. Returns for each server whether it can start.
pub(crate) fn format_new(layout: &Layout, settings: &mut Settings) -> Result<Vec<DirectoryState>, ControlError> {
    if settings.metadata.iter().any(|server| !server.formatted) {
        members::write(&layout.members(), settings.metadata.iter().map(MetadataEntry::member))?;
    }
    let mut directories = Vec::with_capacity(settings.metadata.len());
    for server in &mut settings.metadata {
        let data = layout.data(&server.name);
        if !server.formatted && !exists(&layout.server_identity(&server.name))? {
            format(layout, server, settings.cluster, &layout.members())?;
        }
        directories.push(if is_unused(&data)? { DirectoryState::Wiped } else { DirectoryState::Ready });
        server.formatted = true;
    }
    settings.read_identities(layout);
    settings.save(layout)?;
    Ok(directories)
}

/// Runs `cairn-meta format` for one server.
pub(crate) fn format(
    layout: &Layout,
    server: &MetadataEntry,
    cluster: ClusterId,
    list: &Path,
) -> Result<(), ControlError> {
    let mut command = members::format_command(&layout.config(&server.name), list, &server.member(), cluster)?;
    let (name, program) = (server.name.clone(), command.get_program().into());
    let output = command.output().map_err(|source| ControlError::Spawn { name, program, source })?;
    let formatted = layout.server_identity(&server.name);
    if output.status.success() && exists(&formatted)? {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let left = if output.status.success() { " but created no identity file" } else { "" };
    let reason = format!("cairn-meta format exited ({}){left}: {}", output.status, stderr.trim());
    Err(ControlError::Format { name: server.name.clone(), reason })
}
