//! Generates the files that a server, a client or an administrator needs: a certificate, a key and a configuration. It
//! also generates the joining CA, with which metadata servers issue certificates to new machines. A configuration
//! refers to these files by relative paths, so that the directory can be copied.

use std::net::SocketAddr;

use cairn_net::identity::ClusterAuthority;
use cairn_proto::limits::{DEFAULT_PARTITIONS, DEFAULT_REPLICAS};
use cairn_proto::protocol::Role;
use cairn_runtime::config::{IdentityFiles, JoiningFiles, NodeConfig};

use super::pending::NewFile;
use crate::error::ControlError;

/// The file names of the joining CA's certificate and key.
pub(crate) const JOINING: [&str; 2] = ["joining.pem", "joining.key"];

/// Returns the file `INSTANCE.toml`, which contains the given configuration.
pub(crate) fn config_file(instance: &str, config: &NodeConfig) -> Result<NewFile, ControlError> {
    let name = format!("{instance}.toml");
    let text = config.to_toml().map_err(|error| ControlError::unusable(&name, error.to_string()))?;
    Ok(NewFile::public(name, text))
}

/// Returns the key and the certificate of a new identity.
pub(crate) fn issue(authority: &ClusterAuthority, role: Role, name: &str) -> Result<[NewFile; 2], ControlError> {
    let issued = authority.issue(role, name)?;
    Ok([
        NewFile::secret(format!("{name}.key"), issued.key_pem),
        NewFile::public(format!("{name}.pem"), issued.certificate_pem),
    ])
}

/// Returns a minimal configuration. The paths of the identity files are relative to the configuration's directory, so
/// that the files can be copied together.
pub(crate) fn identity_config(name: &str, metadata: &[SocketAddr]) -> NodeConfig {
    NodeConfig {
        name: name.to_owned(),
        data: None,
        listen: None,
        metrics: None,
        metadata: metadata.to_vec(),
        partitions: DEFAULT_PARTITIONS,
        replicas: DEFAULT_REPLICAS,
        trash_keep_s: None,
        audit_log: None,
        status_page_hosts: None,
        cache_mib: None,
        compaction_threads: None,
        retained_log_mib: None,
        recovery_dir: None,
        cache_dir: None,
        cache_size: None,
        cache_free: None,
        lease_timeout_s: None,
        session_timeout_s: None,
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

/// Returns the key and the certificate of a new joining CA.
pub(crate) fn joining_authority(authority: &ClusterAuthority) -> Result<[NewFile; 2], ControlError> {
    let ([certificate, key], joining) = (JOINING, authority.delegate()?);
    Ok([NewFile::secret(key, joining.key_pem()), NewFile::public(certificate, joining.certificate_pem())])
}

/// Returns the paths of the joining CA's files. `suffix` distinguishes the files of several clusters in one directory.
pub(crate) fn joining_files(suffix: &str) -> JoiningFiles {
    let [certificate, key] = JOINING.map(|name| name.replace('.', &format!("{suffix}.")).into());
    JoiningFiles { certificate, key }
}
