//! `CreateVolume`. A volume is built under a temporary name and then renamed, so it is complete once it has its name.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode};
use cairn_proto::protocol::quotas::Quota;
use cairn_transfer::{Directory, Progress, Tree};
use tonic::Status;

use super::capacity::{Capacity, set_quota};
use super::mark::Mark;
use super::parameters::Parameters;
use super::snapshots;
use super::state::{CREATING, Controller};
use crate::access::Access;
use crate::cluster::{Files, status_of};
use crate::handles::{VolumeHandle, file_name};
use crate::messages::{CreateVolumeRequest, CreateVolumeResponse, Volume, VolumeContentSource};

/// The permission bits of a volume's root, unless a parameter or the source sets others.
const DEFAULT_MODE: u32 = 0o755;

/// A valid request.
struct Wanted {
    name: String,
    capacity: Capacity,
    parameters: Parameters,
    source: Option<Source>,
}

/// The handle of what a new volume is a copy of.
enum Source {
    Snapshot(String),
    Volume(String),
}

impl Wanted {
    fn of(request: &CreateVolumeRequest) -> Result<Self, Status> {
        let name = file_name(&request.name)?;
        if request.volume_capabilities.is_empty() {
            return Err(Status::invalid_argument("the request needs a volume capability"));
        }
        for capability in &request.volume_capabilities {
            Access::of(Some(capability)).map_err(|refusal| refusal.status(Status::invalid_argument))?;
        }
        if !request.mutable_parameters.is_empty() {
            return Err(Status::invalid_argument("a volume has no mutable parameters; remove its attributes class"));
        }
        let source = match request.volume_content_source.clone() {
            None => None,
            Some(VolumeContentSource { snapshot: Some(one), volume: None }) => Some(Source::Snapshot(one.id)),
            Some(VolumeContentSource { snapshot: None, volume: Some(one) }) => Some(Source::Volume(one.id)),
            Some(_) => return Err(Status::invalid_argument("the content source must be one snapshot or one volume")),
        };
        let capacity = Capacity::of(request.capacity_range.as_ref())?;
        Ok(Self { name, capacity, parameters: Parameters::parse(&request.parameters)?, source })
    }

    fn mark(&self, directory: InodeId) -> Mark {
        let source = self.source.as_ref().map(|(Source::Snapshot(id) | Source::Volume(id))| id.clone());
        Mark { inode: directory.0, name: self.name.clone(), source, parameters: self.parameters }
    }
}

pub(super) async fn create_volume(
    controller: Arc<Controller>,
    request: CreateVolumeRequest,
) -> Result<CreateVolumeResponse, Status> {
    let wanted = Wanted::of(&request)?;
    let _operation = controller.pending.begin(format!("the volume name {}", wanted.name))?;
    let files = controller.session.files().await?;
    let (inode, bytes) = match files.lookup(InodeId::ROOT, &entry_name(&wanted.name)?).await? {
        Some(found) => (found.inode, check_existing(&files, found.inode, &wanted).await?),
        None => {
            let temporary = format!("{CREATING}{:032x}", rand::random::<u128>());
            let building = controller.pending.begin(temporary.clone())?;
            let built = build(&files, &wanted, &temporary).await;
            drop(building);
            if built.is_err() || matches!(wanted.source, Some(Source::Volume(_))) {
                controller.has_trash.notify_one();
            }
            (built?, wanted.capacity.bytes())
        }
    };
    let volume = Volume {
        capacity_bytes: bytes.unwrap_or(0).try_into().unwrap_or(i64::MAX),
        volume_id: VolumeHandle { cluster: files.cluster, inode }.to_string(),
        volume_context: BTreeMap::new(),
        content_source: request.volume_content_source,
    };
    Ok(CreateVolumeResponse { volume: Some(volume) })
}

/// Checks that an earlier call with the same request has created a directory. Returns the directory's byte quota.
async fn check_existing(files: &Files, inode: InodeId, wanted: &Wanted) -> Result<Option<u64>, Status> {
    let conflict = |what| Err(Status::already_exists(format!("{} exists {what}; choose another name", wanted.name)));
    match Mark::read(files, inode).await? {
        None => conflict("but was not created by the driver"),
        Some(mark) if mark != wanted.mark(inode) => conflict("with other parameters or another source"),
        Some(_) => match files.usage(inode).await?.quota.bytes {
            bytes if wanted.capacity.allows(bytes) => Ok(bytes),
            _ => conflict("with another capacity"),
        },
    }
}

/// Creates a volume. The temporary snapshot, and the directory after an error, are removed in the background.
async fn build(files: &Files, wanted: &Wanted, temporary: &str) -> Result<InodeId, Status> {
    let source = match &wanted.source {
        None => None,
        Some(Source::Snapshot(id)) => Some(snapshots::find(files, id).await?.ok_or_else(|| no_snapshot(id))?),
        Some(Source::Volume(id)) => {
            let directory = files.volume(id, &BTreeMap::new()).await?;
            Some((directory, snapshots::take(files, directory, temporary).await?))
        }
    };
    let (client, name) = (files.client.for_purpose("create a volume"), entry_name(temporary)?);
    let inode = client.make_node(InodeId::ROOT, name, NewNode::Directory, DEFAULT_MODE).await.map_err(status_of)?.inode;
    let Parameters { mode, uid, gid, inodes } = wanted.parameters;
    let quota = Quota { bytes: wanted.capacity.bytes(), inodes };
    set_quota(files, inode, quota).await?;
    if let Some((top, snapshot)) = source {
        copy(files, (snapshot.id, top), temporary).await?;
        // The cluster stores buffered changes even if they exceed the quota.
        let used = files.usage(inode).await?.used.unwrap_or_default();
        if used.bytes > quota.bytes.unwrap_or(u64::MAX) || used.inodes > quota.inodes.unwrap_or(u64::MAX) {
            return Err(too_small());
        }
    } else if (mode, uid, gid) != (None, None, None) {
        let changes = AttributeChanges { mode, uid, gid, ..AttributeChanges::default() };
        client.for_purpose("set the owner of a volume").set_attributes(inode, changes).await.map_err(status_of)?;
    }
    wanted.mark(inode).write(files).await?;
    if !files.rename((InodeId::ROOT, entry_name(temporary)?), (InodeId::ROOT, entry_name(&wanted.name)?)).await? {
        return Err(Status::aborted(format!("another client has just created {}", wanted.name)));
    }
    tracing::info!(name = wanted.name, %inode, bytes = quota.bytes, "created a volume");
    Ok(inode)
}

/// Copies a directory of a snapshot. The copy shares all blocks with the snapshot, which is held in the meantime.
async fn copy(files: &Files, (snapshot, top): (SnapshotId, InodeId), to: &str) -> Result<(), Status> {
    let (client, progress) = (files.client.pinned(), Progress::default());
    let copied = async {
        let (source, destination) = (Tree::new(&client, snapshot, top)?, Directory::open(&client, to.as_ref()).await?);
        cairn_transfer::clone(&source, &destination, &progress).await
    };
    copied.await.map(drop).map_err(|error| match error {
        cairn_transfer::Error::NoRoom { .. }
        | cairn_transfer::Error::Destination { cause: ClientError::Fs(FsError::QuotaExceeded), .. } => too_small(),
        cairn_transfer::Error::Destination { cause: error, .. } | cairn_transfer::Error::Cluster(error) => {
            status_of(error)
        }
        cairn_transfer::Error::SnapshotGone => Status::not_found("the source was deleted while it was being copied"),
        error => Status::internal(error.to_string()),
    })
}

fn entry_name(name: &str) -> Result<Name, Status> {
    Name::new(name.to_owned()).map_err(|error| status_of(error.into()))
}

fn no_snapshot(id: &str) -> Status {
    Status::not_found(format!("there is no snapshot {id:?}"))
}

fn too_small() -> Status {
    Status::out_of_range("the source does not fit into the new volume's quota, or into a quota above it; request more")
}
