//! A client's session with one cluster, and the connection through which snapshots are created there.

use std::path::Path;

use cairn_client::api::Client;
use cairn_client::lifecycle::startup::Connector;
use cairn_client::settings::{MountSettings, Relatime};
use cairn_proto::ids::{ClusterId, SnapshotId};
use cairn_proto::printable::PrintableLines;
use cairn_runtime::boxed;
use cairn_transfer::{Directory, Manager, SnapshotAdmin, Tree};
use uuid::Uuid;

use super::admin::Administrator;
use super::configs::Configs;
use super::display::PlaceView;
use super::interruption;
use super::location::Location;
use crate::admin::connect::connect;
use crate::error::ControlError;

/// An open session.
pub(crate) struct Site {
    pub(crate) client: Client,
    pub(super) cluster: ClusterId,
    /// The name in the client's certificate.
    name: String,
    administrator: Option<Administrator>,
    manager: Manager,
}

impl Site {
    /// Opens a session, runs `work`, and closes the session.
    ///
    /// `job` is a command with its object, such as the destination of a transfer. The session supersedes an earlier one
    /// of this machine with the same job, so the leases and open files of a killed process do not stay until it expires.
    pub(crate) async fn with<T>(
        configs: Configs,
        job: Option<(&'static str, String)>,
        work: impl AsyncFnOnce(&Self) -> Result<T, ControlError>,
    ) -> Result<T, ControlError> {
        let site = Self::open(configs, job).await?;
        let outcome = interruption::guard(&site.client, Box::pin(work(&site))).await;
        // An operation that has succeeded has already made its changes durable.
        let _ = site.client.close().await;
        outcome
    }

    #[boxed(?Send)]
    async fn open(configs: Configs, job: Option<(&'static str, String)>) -> Result<Self, ControlError> {
        let label = match job {
            Some((command, path)) => {
                let hash = cairn_proto::block::BlockHash::of(path.as_bytes());
                format!("cairnctl-{command}-{}", &format!("{hash:?}")[..16])
            }
            None => format!("cairnctl-{}", Uuid::new_v4().simple()),
        };
        let admin = configs.admin.map(|admin| connect(&admin.identity, admin.metadata)).transpose()?;
        let settings = MountSettings { relatime: Relatime::NEVER, delays_names: true, ..MountSettings::default() };
        let connector = Connector::new(&configs.client, Path::new("/"), Path::new(&label), settings)?;
        let client = Client::connect(&connector).await?;
        let is_client_confined = client.is_in_subdirectory();
        let administrator = admin.map(|client| Administrator { client, is_client_confined });
        let (cluster, name) = (configs.cluster, configs.client.name);
        Ok(Self { manager: Manager(client.clone()), administrator, client, cluster, name })
    }

    pub(super) fn place(&self, location: &Location<'_>) -> PlaceView {
        PlaceView { cluster: self.cluster.to_string(), path: location.absolute() }
    }

    /// Returns a text that tells a directory from all others, including those of clients with other roots.
    pub(super) fn address(&self, location: &Location<'_>) -> String {
        let client = if self.client.is_in_subdirectory() { format!(" of {}", self.name) } else { String::new() };
        format!("{}:{}{client}", self.cluster, location.absolute())
    }

    /// Runs `work` on a directory that is created if necessary. A refusal leaves no new directory behind.
    pub(super) async fn fill<T, E: Into<ControlError>>(
        &self,
        location: &Location<'_>,
        work: impl AsyncFnOnce(&Directory) -> Result<T, E>,
    ) -> Result<T, ControlError> {
        let directory = Directory::open_or_create(&self.client, location.path()).await?;
        let outcome = work(&directory).await;
        if outcome.is_err()
            && let Err(error) = directory.undo_creation().await
        {
            eprintln!("warning: the new directory {location} remains: {}", PrintableLines(error));
        }
        outcome.map_err(Into::into)
    }

    pub(super) fn admin(&self) -> &dyn SnapshotAdmin {
        match &self.administrator {
            Some(administrator) => administrator,
            None => &self.manager,
        }
    }

    /// Returns the whole tree of a snapshot, even if its directory has been removed.
    pub(super) async fn tree_by_id(&self, id: SnapshotId) -> Result<Tree, ControlError> {
        let directory = match &self.administrator {
            Some(administrator) => administrator.directory_of(id).await?,
            None => self.manager.directory_of(id).await?.map(|(directory, _)| directory),
        };
        let directory = directory.ok_or_else(|| ControlError::NoSnapshot { wanted: format!("with the ID {id}") })?;
        Ok(Tree::new(&self.client, id, directory)?)
    }
}
