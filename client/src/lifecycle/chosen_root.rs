//! Resolves the cluster directory that was chosen as the root of a mount. The client looks up the path only once. If
//! the directory is moved later, the mount keeps showing that directory and ignores any new directory at the old path.

use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use crate::cluster::{ClientError, MetadataClient};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NodeKind, Query};
use cairn_proto::typed;

/// The reason why a directory cannot be the root of a mount.
#[derive(Debug, thiserror::Error)]
pub enum RootError {
    /// The directory does not exist.
    #[error(
        "the cluster has no directory {}: create it through a mount of the whole file system, or mount another \
         directory. If a grant restricts this client, the path starts at the granted directory", path.display())]
    Absent {
        /// The path up to the component that is missing.
        path: PathBuf,
    },
    /// A component of the path is not a directory.
    #[error(
        "{} is {is} in the cluster: only a directory can be the root of a mount, and symlinks are not \
         followed", path.display())]
    NotDirectory {
        /// The path up to the component that is not a directory.
        path: PathBuf,
        /// A description of the component's file type.
        is: &'static str,
    },
    /// The lookup in the cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClientError),
}

/// Returns the inode of a directory. The path starts at the root that the cluster exposes to this client.
pub(crate) async fn find(metadata: &MetadataClient, folder: &Path) -> Result<InodeId, RootError> {
    let (mut found, mut path) = (InodeId::ROOT, PathBuf::from("/"));
    for component in folder.components() {
        let Component::Normal(part) = component else {
            if component == Component::ParentDir {
                return Err(RootError::Absent { path: folder.to_owned() });
            }
            continue;
        };
        path.push(part);
        let name = Name::new(part.as_bytes().to_vec()).map_err(ClientError::Fs)?;
        let query = typed!(Query::Lookup { parent: found, name });
        let there = match metadata.query(RequestId::random(), query.message, false).await?.result {
            Err(FsError::NotFound) => return Err(RootError::Absent { path }),
            result => query.expected.of(result.map_err(ClientError::Fs)?).map_err(ClientError::from)?,
        };
        if there.kind != NodeKind::Directory {
            let is = if there.kind == NodeKind::Symlink { "a symlink" } else { "not a directory" };
            return Err(RootError::NotDirectory { path, is });
        }
        found = there.inode;
    }
    Ok(found)
}
