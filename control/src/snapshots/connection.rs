//! The connection of the commands that work with an administrator's certificate as well as with a client's.

use std::fs;
use std::path::{Path, PathBuf};

use cairn_net::identity::Identity;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::holds::{Hold, HoldRequest};
use cairn_proto::protocol::inspection::InspectRequest;
use cairn_proto::protocol::snapshots::{SnapshotRequest, SnapshotStatus, SnapshotsOf};
use cairn_proto::protocol::{Role, Typed};
use cairn_proto::typed;
use cairn_runtime::config;
use clap::Args;

use super::copies::interruption;
use super::requests::Leader;
use super::session::{Session, cannot};
use super::view::{DirectoryView, SnapshotView};
use crate::admin::connect::connect;
use crate::admin::{AdminClient, path_bytes};
use crate::confirmation::Consent;
use crate::dev;
use crate::error::ControlError;
use crate::files::locations::{name_ending, only_config};
use crate::paths::{ClusterPath, Reading, Scope};
use crate::system::units::CONFIG_DIRECTORY;
use crate::target::own_administrator;

/// The options that select a cluster and a certificate.
#[derive(Args)]
pub(crate) struct Selection {
    /// The configuration file of an administrator or a client, which specifies the metadata servers and the
    /// certificate to use [default: the only NAME-admin.toml in /etc/cairn, or else the only NAME-mount.toml]
    #[arg(long, value_name = "FILE", help_heading = "Cluster selection")]
    config: Option<PathBuf>,
    /// Act as the client that has this configuration file. Paths then start at the client's root [default: none]
    #[arg(long, value_name = "FILE", help_heading = "Cluster selection", conflicts_with = "config")]
    client_config: Option<PathBuf>,
    /// Use the local cluster that `cairnctl dev up` created in this directory, instead of a configuration file
    /// [default: none]
    #[arg(long, value_name = "DIR", help_heading = "Cluster selection", conflicts_with = "config")]
    data: Option<PathBuf>,
}

/// A cluster that a command has selected.
enum Cluster {
    Administered(AdminClient),
    Joined(Session),
}

/// Sends the requests of a command.
pub(crate) enum Connection<'a> {
    Administrator(Leader<'a>),
    Client(&'a Session),
}

/// Selects a snapshot.
pub(super) enum Wanted<'a> {
    Named(&'a ClusterPath, &'a str),
    Id(SnapshotId),
}

impl Selection {
    /// Connects, runs `work`, and closes the session if there is one.
    pub(crate) async fn with<T>(
        &self,
        work: impl AsyncFnOnce(&mut Connection<'_>) -> Result<T, ControlError>,
    ) -> Result<T, ControlError> {
        let cluster = self.open().await?;
        let mut connection = match &cluster {
            Cluster::Administered(client) => Connection::Administrator(Leader::find(client).await?),
            Cluster::Joined(session) => Connection::Client(session),
        };
        let work = Box::pin(work(&mut connection));
        let Cluster::Joined(session) = &cluster else { return work.await };
        let outcome = interruption::guard(&session.0, work).await;
        session.close().await;
        outcome
    }

    async fn open(&self) -> Result<Cluster, ControlError> {
        let file = match (self.client_config.as_ref().or(self.config.as_ref()), &self.data) {
            (Some(file), _) => file.clone(),
            (None, Some(data)) => return dev::administrator(data).map(Cluster::Administered),
            (None, None) => own_client(Path::new(CONFIG_DIRECTORY)).map_or_else(own_administrator, Ok)?,
        };
        let config = config::load(&file)?;
        match Identity::load(&config.identity)?.peer().role {
            Role::Mount => Session::open(&config).await.map(Cluster::Joined),
            _ if self.client_config.is_some() => Err(ControlError::unusable(
                file,
                "its certificate is not a client's: specify a file such as NAME-mount.toml, or use --config",
            )),
            _ => connect(&config.identity, config.metadata).map(Cluster::Administered),
        }
    }
}

/// Returns the configuration of the only client in a directory that has no administrator's configuration.
fn own_client(directory: &Path) -> Option<PathBuf> {
    let ending = format!("{}.toml", name_ending(Role::Admin));
    let mut files = fs::read_dir(directory).ok()?.flatten();
    let has_administrator = files.any(|file| file.file_name().to_string_lossy().ends_with(&ending));
    only_config(directory, Role::Mount, "").ok().filter(|_| !has_administrator)
}

impl Connection<'_> {
    /// Returns the scope in which the command's paths are read.
    pub(crate) fn scope(&self) -> Scope<'_> {
        match self {
            Self::Administrator(leader) => Scope::Administrator(leader.client),
            Self::Client(session) => Scope::Client(&session.0),
        }
    }

    /// Sends a request of `top` or `info`.
    pub(crate) async fn inspect<T>(
        &mut self,
        what: &'static str,
        request: Typed<InspectRequest, T>,
    ) -> Result<T, ControlError> {
        let reply = match self {
            Self::Administrator(leader) => {
                leader.request(what, &typed!(AdminRequest::Inspect(request.message))).await?
            }
            Self::Client(session) => {
                session.0.inspect(what, request.message).await.map_err(|error| cannot(what, error))?
            }
        };
        request.expected.of(reply).map_err(|_| ControlError::UnexpectedResponse { what })
    }

    /// Asks before the first snapshot of a directory in which a real entry would hide `.snapshots`. Afterwards the
    /// servers refuse that name.
    pub(super) async fn check_visible(&mut self, directory: &Path, consent: &Consent) -> Result<(), ControlError> {
        let entry = directory.join(".snapshots");
        let found = self.inspect("look for .snapshots", typed!(InspectRequest::Path(path_bytes(&entry)))).await;
        if found.as_ref().is_ok_and(|found| found.inode.is_none())
            || self.directories(Some(directory)).await?.iter().any(|own| !own.snapshots.is_empty())
        {
            return Ok(());
        }
        found?;
        consent.require(format!(
            "{} exists, so users would see its contents in place of the snapshots; rename it to show them",
            path_text(&entry)
        ))
    }

    pub(super) async fn create(&mut self, directory: &Path, name: String) -> Result<SnapshotStatus, ControlError> {
        let uuid = SnapshotUuid::random();
        match self {
            Self::Administrator(leader) => {
                let request = typed!(SnapshotRequest::Create { path: path_bytes(directory), name, uuid });
                leader.request("create a snapshot", &request).await
            }
            Self::Client(session) => session.create(directory, name, uuid).await,
        }
    }

    pub(super) async fn delete(&mut self, snapshot: SnapshotId) -> Result<(), ControlError> {
        match self {
            Self::Administrator(leader) => {
                leader.request("delete the snapshot", &typed!(SnapshotRequest::Delete(snapshot))).await
            }
            Self::Client(session) => session.delete(snapshot).await,
        }
    }

    /// Returns one directory or all directories, each with its snapshots. Their holds are not counted.
    pub(super) async fn directories(&mut self, only: Option<&Path>) -> Result<Vec<DirectoryView>, ControlError> {
        match (self, only) {
            (Self::Administrator(leader), Some(path)) => {
                Ok(vec![DirectoryView::of(leader.snapshots(SnapshotsOf::Path(path_bytes(path))).await?)])
            }
            (Self::Administrator(leader), None) => Ok(leader.all().await?.into_iter().map(DirectoryView::of).collect()),
            (Self::Client(session), Some(path)) => Ok(vec![session.directory(path).await?]),
            (Self::Client(session), None) => session.managed_directories().await,
        }
    }

    /// Looks up a snapshot that is to be changed, and returns it with its directory.
    pub(super) async fn find(&mut self, wanted: &Wanted<'_>) -> Result<(InodeId, SnapshotView), ControlError> {
        let (directories, text) = match *wanted {
            Wanted::Named(path, name) => {
                let path = &path.resolve(self.scope(), Reading::Directory).await?;
                (self.directories(Some(path)).await?, format!("{name:?} of {}", path_text(path)))
            }
            Wanted::Id(id) => (self.directories(None).await?, format!("with the ID {id}")),
        };
        let is_wanted = |snapshot: &SnapshotView| match *wanted {
            Wanted::Named(_, name) => snapshot.name == name,
            Wanted::Id(id) => snapshot.id == id.0,
        };
        let found = directories.into_iter().find_map(|DirectoryView { inode, snapshots, .. }| {
            Some((InodeId(inode), snapshots.into_iter().find(is_wanted)?))
        });
        found.ok_or(ControlError::NoSnapshot { wanted: text })
    }

    /// Returns the path of each directory that still exists.
    pub(super) async fn paths(&mut self, directories: &[InodeId]) -> Result<Vec<Option<Vec<u8>>>, ControlError> {
        match self {
            Self::Administrator(leader) => {
                let mut paths = Vec::new();
                for directory in directories {
                    paths.push(leader.snapshots(SnapshotsOf::Number(*directory)).await?.0.path);
                }
                Ok(paths)
            }
            Self::Client(session) => session.paths(directories).await,
        }
    }

    /// Sends a request about holds.
    pub(super) async fn about_holds<T: 'static>(
        &mut self,
        what: &'static str,
        request: Typed<HoldRequest, T>,
    ) -> Result<T, ControlError> {
        match self {
            Self::Administrator(leader) => {
                let reply = leader.request(what, &typed!(SnapshotRequest::Holds(request.message))).await?;
                request.expected.of(reply).map_err(|_| ControlError::UnexpectedResponse { what })
            }
            Self::Client(session) => session.0.snapshot_holds(what, request).await.map_err(|error| cannot(what, error)),
        }
    }

    /// Returns the holds that the certificate may see, on the snapshots of one directory or of all directories.
    pub(super) async fn holds(&mut self, directory: Option<InodeId>) -> Result<Vec<Hold>, ControlError> {
        let mut all: Vec<Hold> = Vec::new();
        loop {
            let after = all.last().map(|last| last.id.clone());
            let page = self.about_holds("list holds", typed!(HoldRequest::List { directory, after })).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }
}

impl<'a> Wanted<'a> {
    /// Returns the snapshot that the arguments of a command select, if they select one.
    pub(super) fn of(directory: Option<&'a ClusterPath>, name: Option<&'a str>, id: Option<u64>) -> Option<Self> {
        let named = directory.zip(name).map(|(directory, name)| Self::Named(directory, name));
        named.or(id.map(|id| Self::Id(SnapshotId(id))))
    }
}

pub(super) fn path_text(path: &Path) -> String {
    Printable(&path.to_string_lossy()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_chosen_only_on_a_machine_without_an_administrator() {
        let directory = tempfile::tempdir().unwrap();
        let add = |name| fs::write(directory.path().join(name), "").unwrap();
        assert_eq!(own_client(directory.path()), None);
        add("a-mount.toml");
        assert_eq!(own_client(directory.path()), Some(directory.path().join("a-mount.toml")));
        for name in ["a-admin.toml", "b-admin.toml"] {
            add(name);
            assert_eq!(own_client(directory.path()), None);
        }
    }
}
