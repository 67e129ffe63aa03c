//! Files of a program beside its certificate: its configuration, and the authority with which metadata servers let others
//! join. Paths in them are relative, so that a folder can be copied.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cairn_common::config::{IdentityFiles, JoiningFiles, NodeConfig};
use cairn_common::durable_file;
use cairn_common::identity::ClusterAuthority;
use cairn_common::limits::{DEFAULT_PARTITIONS, DEFAULT_REPLICAS};

use crate::error::ControlError;

/// Files of the authority with which metadata servers let others join.
pub(crate) const JOINING: [&str; 2] = ["joining.pem", "joining.key"];

/// Writes a configuration under its name.
pub(crate) fn write_config(dir: &Path, config: &NodeConfig) -> Result<PathBuf, ControlError> {
    let path = dir.join(format!("{}.toml", config.name));
    let text = config.to_toml().map_err(|e| ControlError::BadFile { path: path.clone(), reason: e.to_string() })?;
    durable_file::write(&path, text.as_bytes())?;
    Ok(path)
}

/// Paths of identities are relative to the file's folder, so that they can be copied together.
pub(crate) fn identity_config(name: &str, metadata: &[SocketAddr]) -> NodeConfig {
    NodeConfig {
        name: name.to_owned(),
        data: None,
        listen: None,
        metrics: None,
        metadata: metadata.to_vec(),
        partitions: DEFAULT_PARTITIONS,
        replicas: DEFAULT_REPLICAS,
        audit_log: None,
        status_page_hosts: None,
        failure_domain: None,
        disks: Vec::new(),
        capacity_bytes: 0,
        identity: IdentityFiles {
            ca: "ca.pem".into(),
            certificate: format!("{name}.pem").into(),
            key: format!("{name}.key").into(),
        },
        joining: None,
    }
}

/// Writes the authority with which metadata servers let others join.
pub(crate) fn write_joining(authority: &ClusterAuthority, folder: &Path) -> Result<(), ControlError> {
    let [certificate, key] = JOINING.map(|name| folder.join(name));
    Ok(authority.delegate()?.write(&certificate, &key)?)
}

/// Returns the files of the joining authority. `suffix` distinguishes those of several clusters in one directory.
pub(crate) fn joining_files(suffix: &str) -> JoiningFiles {
    let [certificate, key] = JOINING.map(|name| name.replace('.', &format!("{suffix}.")).into());
    JoiningFiles { certificate, key }
}
