//! Finds a directory by its path. Symbolic links are not followed and `..` is refused, so a path cannot lead upwards.

use std::path::Path;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NodeKind, Query};
use cairn_proto::typed;

use super::{Call, Client};
use crate::cluster::ClientError;

/// The state in which names are looked up.
#[derive(Clone, Copy, Debug)]
pub enum View {
    /// The present state, through the cache and its leases.
    Cached,
    /// The present state, without taking leases.
    Uncached,
    /// A snapshot.
    Snapshot(SnapshotId),
}

/// What a path leads to.
#[derive(Debug, PartialEq, Eq)]
pub enum Resolved {
    /// A directory.
    Directory(InodeId),
    /// Only the last name is missing, from this directory.
    LastMissing(InodeId, Name),
    /// An earlier name is missing, or a name does not refer to a directory.
    NoDirectory,
    /// This part of the path is not a valid name.
    InvalidName(String),
}

/// Returns the parts of a path, without the empty ones and `.`.
pub fn parts_of(path: &Path) -> Vec<Vec<u8>> {
    let parts = path.as_os_str().as_encoded_bytes().split(|byte| *byte == b'/');
    parts.filter(|part| !matches!(part, [] | [b'.'])).map(<[u8]>::to_vec).collect()
}

impl Client {
    /// Follows a path, which starts at `directory` even if it is absolute.
    pub fn resolve(&self, view: View, mut directory: InodeId, path: &Path) -> Call<Resolved> {
        let (client, mut parts) = (self.clone(), parts_of(path).into_iter());
        Box::pin(async move {
            while let Some(part) = parts.next() {
                let Ok(name) = Name::new(part.clone()) else {
                    return Ok(Resolved::InvalidName(String::from_utf8_lossy(&part).into_owned()));
                };
                let query = typed!(Query::Lookup { parent: directory, name: name.clone() });
                let lookup = match view {
                    View::Cached => client.lookup(directory, name.clone()),
                    View::Uncached => client.query(None, query),
                    View::Snapshot(snapshot) => client.query(Some(snapshot), query),
                };
                directory = match lookup.await {
                    Ok(found) if found.kind == NodeKind::Directory => found.inode,
                    Err(ClientError::Fs(FsError::NotFound)) if parts.len() == 0 => {
                        return Ok(Resolved::LastMissing(directory, name));
                    }
                    Ok(_) | Err(ClientError::Fs(FsError::NotFound)) => return Ok(Resolved::NoDirectory),
                    Err(error) => return Err(error),
                };
            }
            Ok(Resolved::Directory(directory))
        })
    }
}
