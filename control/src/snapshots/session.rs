//! Creates, lists and deletes snapshots with a client's certificate. Paths start at the client's root.

use std::collections::BTreeMap;
use std::path::Path;

use cairn_client::api::{Client, Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_client::lifecycle::startup::Connector;
use cairn_client::settings::{MountSettings, Relatime};
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::snapshots::SnapshotStatus;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;
use cairn_runtime::config::NodeConfig;
use uuid::Uuid;

use super::view::{DirectoryView, SnapshotView};
use crate::error::ControlError;
use crate::paths::{Places, path_for_client};

const LIST: &str = "list snapshots";

/// An open session of a client.
pub(crate) struct Session(pub(super) Client);

impl Session {
    #[boxed(?Send)]
    pub(super) async fn open(config: &NodeConfig) -> Result<Self, ControlError> {
        let label = format!("cairnctl-{}", Uuid::new_v4().simple());
        let settings = MountSettings {
            relatime: Relatime::NEVER,
            call_timeout: super::requests::RETRY_TIMEOUT,
            ..MountSettings::default()
        };
        let connector = Connector::new(config, Path::new("/"), Path::new(&label), settings)?;
        Ok(Self(Client::connect(&connector).await?))
    }

    pub(super) async fn close(&self) {
        // The session has buffered no changes.
        let _ = self.0.close().await;
    }

    pub(super) async fn create(
        &self,
        path: &Path,
        name: String,
        uuid: SnapshotUuid,
    ) -> Result<SnapshotStatus, ControlError> {
        let (what, directory) = ("create a snapshot", self.resolve(path).await?);
        let request = typed!(ManageRequest::CreateSnapshot { directory, name: name.clone(), uuid });
        let reason = match self.0.manage(what, request).await {
            Ok(created) if created.uuid == uuid => return Ok(created),
            // A manager receives its earlier snapshot of the same name.
            Ok(_) | Err(ClientError::Fs(FsError::Exists)) => {
                format!("the directory already has a snapshot named {name:?}; choose another name or delete that one")
            }
            Err(ClientError::Fs(FsError::NotFound)) => {
                "a manager can do that only below its granted directory; choose a subdirectory".to_owned()
            }
            Err(ClientError::Fs(FsError::NoSpace)) => format!(
                "the directory has reached the limit of {} snapshots; delete some with `cairnctl snapshot delete`",
                tunables().snapshots_per_directory
            ),
            Err(error) => error.to_string(),
        };
        Err(cannot(what, reason))
    }

    /// Deletes a snapshot. The leader would also acknowledge the request for a snapshot that is not the manager's own.
    pub(super) async fn delete(&self, snapshot: SnapshotId) -> Result<(), ControlError> {
        let what = "delete the snapshot";
        let after = SnapshotId(snapshot.0.saturating_sub(1));
        let own = self.0.manage(what, typed!(ManageRequest::Snapshots { after })).await;
        if !own.map_err(|error| cannot(what, error))?.iter().any(|(_, own)| own.id == snapshot) {
            return Err(cannot(what, "no manager of the granted directory has created it; ask an administrator"));
        }
        self.0.manage(what, typed!(ManageRequest::DeleteSnapshot(snapshot))).await.map_err(|error| cannot(what, error))
    }

    /// Returns the snapshots in the `.snapshots` of a directory. The client need not be a manager.
    pub(super) async fn directory(&self, path: &Path) -> Result<DirectoryView, ControlError> {
        let inode = self.resolve(path).await?;
        let visible = self.0.snapshots(inode).await.map_err(|error| cannot(LIST, error))?;
        let own = match self.managed().await {
            Err(ClientError::Refused { .. }) => BTreeMap::new(),
            own => own.map_err(|error| cannot(LIST, error))?,
        };
        let own = own.get(&inode).map_or(&[][..], Vec::as_slice);
        let snapshots = visible.into_iter().map(|one| match own.iter().find(|own| own.id == one.id) {
            Some(own) => SnapshotView::of(own.clone()),
            None => SnapshotView::of_unknown_origin(&one),
        });
        let path = [&b"/"[..], &cairn_client::api::parts_of(path).join(&b'/')].concat();
        Ok(DirectoryView::for_client(inode, Some(&path), snapshots.collect()))
    }

    /// Returns the snapshots that the managers of the granted directory have created.
    pub(super) async fn managed_directories(&self) -> Result<Vec<DirectoryView>, ControlError> {
        let own = self.managed().await.map_err(|error| cannot("list the snapshots of all directories", error))?;
        let paths = self.paths(&Vec::from_iter(own.keys().copied())).await?;
        let views = own.into_iter().zip(paths).map(|((inode, snapshots), path)| {
            DirectoryView::for_client(inode, path.as_deref(), snapshots.into_iter().map(SnapshotView::of).collect())
        });
        Ok(views.collect())
    }

    async fn managed(&self) -> Result<BTreeMap<InodeId, Vec<SnapshotStatus>>, ClientError> {
        let (mut all, mut after) = (BTreeMap::<_, Vec<_>>::new(), SnapshotId(0));
        loop {
            let page = self.0.manage(LIST, typed!(ManageRequest::Snapshots { after })).await?;
            let Some((_, last)) = page.last() else { return Ok(all) };
            after = last.id;
            page.into_iter().for_each(|(directory, snapshot)| all.entry(directory).or_default().push(snapshot));
        }
    }

    /// Returns the path of each directory that the client can find below its root.
    pub(super) async fn paths(&self, directories: &[InodeId]) -> Result<Vec<Option<Vec<u8>>>, ControlError> {
        let (mut places, mut paths) = (Places::new(), Vec::new());
        for directory in directories {
            paths.push(path_for_client(&self.0, *directory, &mut places).await?);
        }
        Ok(paths)
    }

    async fn resolve(&self, path: &Path) -> Result<InodeId, ControlError> {
        let resolved = self.0.resolve(View::Uncached, InodeId::ROOT, path).await;
        match resolved.map_err(|error| cannot("find the directory", error))? {
            Resolved::Directory(inode) => Ok(inode),
            _ => Err(cairn_transfer::Error::NoDirectory { path: path.to_string_lossy().into_owned() }.into()),
        }
    }
}

pub(super) fn cannot(what: &str, reason: impl ToString) -> ControlError {
    ControlError::failed(format!("cannot {what}"), reason)
}
