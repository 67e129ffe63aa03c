//! The identity of this server. In the data directory, `identity.toml` contains the cluster ID, the node ID and the
//! incarnation, and `members.toml` lists the initial members. [`format()`] writes both files once. A server refuses to
//! start without these files, because a server that has lost its Raft log must not vote under its old ID.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::MetadataMember;
use cairn_runtime::durable_file::{self, DurableFileError};
use serde::{Deserialize, Serialize};

pub(super) const IDENTITY_FILE: &str = "identity.toml";
const MEMBERS_FILE: &str = "members.toml";
/// The version of `identity.toml`. It rises with the format of the metadata, so that a release refuses a directory that
/// a later one has used. See [`super::checkpoint`].
const VERSION: u32 = 2;

/// The cluster ID, node ID and incarnation of this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The server's ID in the group, which is never reused.
    pub node: MetadataNodeId,
    /// The incarnation of the data directory.
    pub incarnation: Incarnation,
}

/// The reason why a data directory cannot be formatted or used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory contains no identity: it is new or was wiped.
    #[error(
        "{directory} is not formatted as a metadata server's data directory: it has no identity.toml. If its volume is \
         locked or not mounted, mount it and start the server again. To create a new cluster, run `cairnctl cluster \
         init` (or `cairnctl dev up`). If this server has lost its data, its old ID must not be used again: run \
         `cairnctl node replace`, which assigns it a new ID and lets the group copy the state to it. \
         Without a majority of other servers, use `cairnctl meta restore` instead"
    )]
    NotFormatted {
        /// The data directory.
        directory: PathBuf,
    },
    /// The directory already has an identity.
    #[error(
        "{directory} is already formatted as metadata server {node}; formatting it again would lose its vote. \
         Use an empty data directory"
    )]
    AlreadyFormatted {
        /// The data directory.
        directory: PathBuf,
        /// The server that the directory belongs to.
        node: MetadataNodeId,
    },
    /// The directory contains unrelated files.
    #[error("refusing to format {directory}, because it is not empty and contains no server identity")]
    NotEmpty {
        /// The data directory.
        directory: PathBuf,
    },
    /// A file has invalid contents.
    #[error(
        "{file}: {reason}. If you cannot restore the file, replace this server with `cairnctl node replace`. Without a \
         majority of other servers, use `cairnctl meta restore` instead"
    )]
    Broken {
        /// The file.
        file: PathBuf,
        /// A description of the problem.
        reason: String,
    },
    /// A later release has used the directory.
    #[error(
        "{file} was written by a later release. Install that release, or roll back with it first (see \"Roll back\" \
         in docs/operations/upgrade.md)"
    )]
    Upgraded {
        /// The identity file.
        file: PathBuf,
    },
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] DurableFileError),
    /// The directory cannot be read.
    #[error("{directory}: {source}")]
    Folder {
        /// The data directory.
        directory: PathBuf,
        /// The error.
        source: std::io::Error,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityText {
    version: u32,
    cluster: String,
    node: u64,
    incarnation: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MembersText {
    #[serde(default)]
    member: Vec<MemberText>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberText {
    node: u64,
    incarnation: String,
    name: String,
    address: SocketAddr,
}

/// Reads a list of initial members from a TOML file with `[[member]]` tables.
pub fn read_members(file: &Path) -> Result<Vec<MetadataMember>, IdentityError> {
    let broken = |reason: String| IdentityError::Broken { file: file.to_owned(), reason };
    let parsed: MembersText = toml::from_slice(&durable_file::read(file)?).map_err(|e| broken(e.to_string()))?;
    let mut members = Vec::with_capacity(parsed.member.len());
    for text in parsed.member {
        members.push(MetadataMember {
            node: MetadataNodeId(text.node),
            incarnation: text.incarnation.parse().map_err(|e| broken(format!("member {}: {e}", text.node)))?,
            name: text.name,
            address: text.address,
        });
    }
    members.sort_by_key(|member| member.node);
    if let Some(pair) = members.windows(2).find(|pair| pair[0].node == pair[1].node) {
        return Err(broken(format!("node {} is listed twice", pair[0].node)));
    }
    Ok(members)
}

/// Durably formats an empty or missing directory. `members` is empty for a server that joins later.
pub fn format(data: &Path, identity: &NodeIdentity, members: &[MetadataMember]) -> Result<(), IdentityError> {
    check_empty(data)?;
    if !may_be_among(identity, members) {
        return Err(IdentityError::Broken {
            file: data.join(MEMBERS_FILE),
            reason: format!("the member list does not contain node {} with this incarnation", identity.node),
        });
    }
    write(data, identity, members)
}

/// Creates the directory if it is missing, and returns an error if it is not empty.
pub(super) fn check_empty(data: &Path) -> Result<(), IdentityError> {
    let unreadable = |source| IdentityError::Folder { directory: data.to_owned(), source };
    match load(data) {
        Ok((present, _)) => {
            return Err(IdentityError::AlreadyFormatted { directory: data.to_owned(), node: present.node });
        }
        Err(IdentityError::NotFormatted { .. }) => {}
        Err(error) => return Err(error),
    }
    durable_file::create_private_directory(data)?;
    let leftovers = std::fs::read_dir(data).map_err(unreadable)?;
    for entry in leftovers {
        let name = entry.map_err(unreadable)?.file_name();
        let ours = [IDENTITY_FILE, MEMBERS_FILE].iter().any(|file| name.to_string_lossy().starts_with(file));
        if !ours && name != "lost+found" {
            return Err(IdentityError::NotEmpty { directory: data.to_owned() });
        }
    }
    Ok(())
}

/// Writes the identity and the initial members to the data directory.
pub(super) fn write(data: &Path, identity: &NodeIdentity, members: &[MetadataMember]) -> Result<(), IdentityError> {
    let members = MembersText {
        member: members
            .iter()
            .map(|m| MemberText {
                node: m.node.0,
                incarnation: m.incarnation.to_string(),
                name: m.name.clone(),
                address: m.address,
            })
            .collect(),
    };
    // The identity file is written last, because a directory without that file counts as not formatted.
    write_file(&data.join(MEMBERS_FILE), &members)?;
    write_identity(data, identity)
}

/// Writes the identity in the present version.
pub(super) fn write_identity(data: &Path, identity: &NodeIdentity) -> Result<(), IdentityError> {
    let identity = IdentityText {
        version: VERSION,
        cluster: identity.cluster.to_string(),
        node: identity.node.0,
        incarnation: identity.incarnation.to_string(),
    };
    write_file(&data.join(IDENTITY_FILE), &identity)
}

/// Returns whether only earlier releases have run a server with this data directory.
pub(super) fn is_of_earlier_release(data: &Path) -> Result<bool, IdentityError> {
    Ok(read_identity(data)?.version < VERSION)
}

fn read_identity(data: &Path) -> Result<IdentityText, IdentityError> {
    let file = data.join(IDENTITY_FILE);
    let text = match durable_file::read_settled(&file) {
        Ok(text) => text,
        Err(error) if error.is_not_found() => return Err(IdentityError::NotFormatted { directory: data.to_owned() }),
        Err(error) => return Err(error.into()),
    };
    let broken = |reason: String| IdentityError::Broken { file: file.clone(), reason };
    let parsed: IdentityText = toml::from_slice(&text).map_err(|e| broken(e.to_string()))?;
    match parsed.version {
        1..=VERSION => Ok(parsed),
        0 => Err(broken("there is no format version 0".to_owned())),
        _ => Err(IdentityError::Upgraded { file }),
    }
}

/// Reads the identity and the initial members from the data directory.
pub fn load(data: &Path) -> Result<(NodeIdentity, Vec<MetadataMember>), IdentityError> {
    let parsed = read_identity(data)?;
    let broken = |reason: String| IdentityError::Broken { file: data.join(IDENTITY_FILE), reason };
    let identity = NodeIdentity {
        cluster: parsed.cluster.parse().map_err(|e| broken(format!("cluster: {e}")))?,
        node: MetadataNodeId(parsed.node),
        incarnation: parsed.incarnation.parse().map_err(|e| broken(format!("incarnation: {e}")))?,
    };
    let list = data.join(MEMBERS_FILE);
    let members = read_members(&list).map_err(|error| match error {
        IdentityError::File(error) if error.is_not_found() => {
            IdentityError::Broken { file: list.clone(), reason: "it is missing".to_owned() }
        }
        other => other,
    })?;
    if !may_be_among(&identity, &members) {
        return Err(broken(format!("it does not match any member in {}", list.display())));
    }
    Ok((identity, members))
}

fn may_be_among(identity: &NodeIdentity, members: &[MetadataMember]) -> bool {
    members.is_empty() || members.iter().any(|m| m.node == identity.node && m.incarnation == identity.incarnation)
}

fn write_file<T: Serialize>(file: &Path, value: &T) -> Result<(), IdentityError> {
    let text = toml::to_string(value)
        .map_err(|e| IdentityError::Broken { file: file.to_owned(), reason: format!("cannot be written: {e}") })?;
    Ok(durable_file::write(file, text.as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64) -> MetadataMember {
        MetadataMember {
            node: MetadataNodeId(node),
            incarnation: Incarnation(u128::from(node) + 7),
            name: format!("meta{node}"),
            address: SocketAddr::from(([127, 0, 0, 1], 7000 + node as u16)),
        }
    }

    #[test]
    fn formats_once_and_reads_back() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("meta2");
        let members = vec![member(1), member(2), member(3)];
        let identity =
            NodeIdentity { cluster: ClusterId(99), node: MetadataNodeId(2), incarnation: members[1].incarnation };
        assert!(matches!(load(&data), Err(IdentityError::NotFormatted { .. })));
        let message = load(&data).unwrap_err().to_string();
        assert!(message.contains("cairnctl node replace"), "{message}");
        format(&data, &identity, &members).unwrap();
        assert_eq!(load(&data).unwrap(), (identity, members.clone()));
        assert!(matches!(format(&data, &identity, &members), Err(IdentityError::AlreadyFormatted { .. })));
    }

    #[test]
    fn a_replacement_has_no_members_and_a_stranger_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let identity = NodeIdentity { cluster: ClusterId(99), node: MetadataNodeId(2), incarnation: Incarnation(1) };
        let data = directory.path().join("other");
        assert!(matches!(format(&data, &identity, &[member(2)]), Err(IdentityError::Broken { .. })));
        format(&data, &identity, &[]).unwrap();
        assert_eq!(load(&data).unwrap(), (identity, vec![]));
    }

    #[test]
    fn refuses_foreign_folders_and_broken_files() {
        let directory = tempfile::tempdir().unwrap();
        let identity = NodeIdentity { cluster: ClusterId(99), node: MetadataNodeId(2), incarnation: Incarnation(1) };
        std::fs::write(directory.path().join("letters.txt"), "dear").unwrap();
        assert!(matches!(format(directory.path(), &identity, &[]), Err(IdentityError::NotEmpty { .. })));
        std::fs::write(directory.path().join(IDENTITY_FILE), "version = 1\ncluster = 5").unwrap();
        assert!(matches!(load(directory.path()), Err(IdentityError::Broken { .. })));
    }
}
