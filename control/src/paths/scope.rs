//! Looks up paths and directories with the certificate that a command uses.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_client::xattrs::origin::{self, Origin};
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::admin::{AdminRequest, LeasesOf};
use cairn_proto::protocol::inspection::InspectRequest;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query};
use cairn_proto::protocol::snapshots::{SnapshotRequest, SnapshotsOf};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use crate::admin::{AdminClient, Request, path_bytes};
use crate::error::ControlError;

const WHAT: &str = "look up the path";

/// The parent and the name of each directory that has been seen in a listing.
pub(crate) type Places = BTreeMap<InodeId, (InodeId, Name)>;

/// The connection of a command, which determines where its paths start.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// Paths start at the root of the cluster.
    Administrator(&'a AdminClient),
    /// Paths start at the granted directory.
    Client(&'a Client),
}

impl Scope<'_> {
    /// Returns the path of a directory, unless it has been removed or lies outside the scope.
    pub(crate) async fn path_of(self, directory: InodeId) -> Result<Option<PathBuf>, ControlError> {
        let path = match self {
            Self::Administrator(client) => {
                ask(client, &typed!(SnapshotRequest::List(SnapshotsOf::Number(directory)))).await?.0.path
            }
            Self::Client(client) => path_for_client(client, directory, &mut Places::new()).await?,
        };
        Ok(path.as_deref().map(absolute))
    }

    pub(super) async fn origin(self) -> Result<Origin, ControlError> {
        let origin = match self {
            Self::Administrator(client) => {
                client.cluster().map(|cluster| Origin { cluster, root: InodeId::ROOT, confined: None })
            }
            Self::Client(client) => {
                Origin::parse(&client.xattr(InodeId::ROOT, origin::XATTR.as_bytes()).await.map_err(failed)?)
            }
        };
        origin.ok_or(ControlError::UnexpectedResponse { what: WHAT })
    }

    /// Returns the directory of a certificate's grant, which only an administrator can find out.
    pub(super) async fn granted_to(self, certificate: &str) -> Result<Option<PathBuf>, ControlError> {
        let Self::Administrator(client) = self else { return Ok(None) };
        let grants = ask(client, &typed!(AdminRequest::Grants)).await?;
        Ok(grants.iter().find(|one| one.certificate == certificate).and_then(|one| one.path.as_deref()).map(absolute))
    }

    /// Returns the attributes at a path, if the certificate can reach it.
    pub(super) async fn attributes(self, path: &Path) -> Result<Option<Attributes>, ControlError> {
        let request = typed!(InspectRequest::Path(path_bytes(path)));
        let reply = match self {
            Self::Administrator(client) => ask(client, &typed!(AdminRequest::Inspect(request.message))).await?,
            Self::Client(client) => match client.inspect(WHAT, request.message).await {
                Err(ClientError::Refused { .. }) => return Ok(None),
                reply => reply.map_err(failed)?,
            },
        };
        let details = request.expected.of(reply).map_err(|_| ControlError::UnexpectedResponse { what: WHAT })?;
        Ok(details.inode.map(|details| details.stored.attributes))
    }

    /// Returns whether a path exists. For an administrator, this leaves the leases on its inode as they are.
    pub(super) async fn has(self, path: &Path) -> Result<bool, ControlError> {
        if let Self::Administrator(client) = self {
            match ask(client, &typed!(AdminRequest::Leases(LeasesOf::Path(path_bytes(path))))).await {
                Err(ControlError::Refused { error: ServiceError::Invalid { .. }, .. }) => return Ok(false),
                // Only the other request gets past a client that hangs.
                Err(error) if error.is_unavailable() => {}
                report => return report.map(|_| true),
            }
        }
        Ok(self.attributes(path).await?.is_some())
    }
}

async fn ask<T>(client: &AdminClient, request: &Request<T>) -> Result<T, ControlError> {
    client.request_at(client.leader().await?, WHAT, request).await
}

fn absolute(path: &[u8]) -> PathBuf {
    Path::new("/").join(OsStr::from_bytes(path))
}

fn failed(error: ClientError) -> ControlError {
    ControlError::failed(format!("cannot {WHAT}"), error)
}

/// Returns the path of a directory if the client can find it below its root.
pub(crate) async fn path_for_client(
    client: &Client,
    directory: InodeId,
    places: &mut Places,
) -> Result<Option<Vec<u8>>, ControlError> {
    match climb(client, directory, places).await {
        Err(ClientError::Fs(FsError::NotFound | FsError::Stale) | ClientError::Refused { .. }) => Ok(None),
        found => found.map_err(failed),
    }
}

/// Works like [`path_for_client`], but passes on all errors.
pub(crate) async fn climb(
    client: &Client,
    mut directory: InodeId,
    places: &mut Places,
) -> Result<Option<Vec<u8>>, ClientError> {
    let mut names: Vec<Name> = Vec::new();
    while directory != InodeId::ROOT {
        if !places.contains_key(&directory) {
            add_subdirectories(client, client.parent(directory).await?, places).await?;
        }
        // Concurrent renames could make the remembered places form a loop.
        let Some((parent, name)) = places.get(&directory).filter(|_| names.len() < places.len()) else {
            return Ok(None);
        };
        names.push(name.clone());
        directory = *parent;
    }
    Ok(Some(names.iter().rev().flat_map(|name| [&b"/"[..], name.as_bytes()].concat()).collect()))
}

async fn add_subdirectories(client: &Client, inode: InodeId, places: &mut Places) -> Result<(), ClientError> {
    let (mut after, limit) = (0, tunables().page_entries);
    loop {
        let query = typed!(Query::ReadDirectory { inode, after, up_to: u64::MAX, limit, attributes: false });
        let (entries, ..) = client.query(None, query).await?;
        let Some(last) = entries.last() else { return Ok(()) };
        after = last.cookie;
        let directories = entries.into_iter().filter(|entry| entry.kind == NodeKind::Directory);
        places.extend(directories.map(|entry| (entry.inode, (inode, entry.name))));
    }
}
