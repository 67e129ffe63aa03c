//! `CreateVolume`. A volume is built under a temporary name and then renamed, so it is complete once it has its name.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode, NodeKind};
use cairn_proto::protocol::quotas::{Quota, Usage};
use cairn_transfer::{Directory, Progress, Tree};
use tonic::{Code, Status};

use super::capacity::{Capacity, set_quota};
use super::mark::Mark;
use super::parameters::{DIRECTORY, Parameters};
use super::snapshots::{self, Found};
use super::state::{CREATING, Controller};
use crate::access::{Access, IDMAP, LIMITS, only_reads};
use crate::cluster::{Files, status_of};
use crate::grpc::caller_has_left;
use crate::handles::{VolumeHandle, file_name};
use crate::messages::{CreateVolumeRequest, CreateVolumeResponse, Volume, VolumeContentSource};

/// The permission bits of a volume's root, unless a parameter or the source sets others.
const DEFAULT_MODE: u32 = 0o755;

/// A valid request.
struct Wanted {
    name: String,
    capacity: Capacity,
    parameters: Parameters,
    directory: Option<String>,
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
        // The kubelet mounts a volume with its first access mode, whatever the pod asks for.
        if only_reads(&request.volume_capabilities[0]) && !request.volume_capabilities.iter().all(only_reads) {
            return Err(Status::invalid_argument(
                "the first access mode makes the volume read-only for all pods; list ReadOnlyMany last in the claim's \
                 accessModes, and set `readOnly: true` in the pods that only read",
            ));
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
        let (parameters, directory) =
            (Parameters::parse(&request.parameters)?, request.parameters.get(DIRECTORY).cloned());
        Ok(Self { name, capacity, parameters, directory, source })
    }

    /// Returns the directory in which the volume belongs.
    async fn parent(&self, files: &Files) -> Result<InodeId, Status> {
        let Some(name) = &self.directory else { return Ok(InodeId::ROOT) };
        match files.lookup(InodeId::ROOT, &entry_name(name)?).await? {
            Some(found) if found.kind == NodeKind::Directory && Mark::read(files, found.inode).await?.is_none() => {
                Ok(found.inode)
            }
            _ => Err(Status::invalid_argument(format!(
                "the parameter directory names {name:?}, which is missing, is no directory or is a volume; create it in \
                 the driver's directory, and give it a class with `cairnctl class set`"
            ))),
        }
    }

    fn quota(&self) -> Quota {
        Quota { bytes: self.capacity.bytes(), inodes: self.parameters.inodes }
    }

    fn mark(&self, directory: InodeId) -> Mark {
        let source = self.source.as_ref().map(|(Source::Snapshot(id) | Source::Volume(id))| id.clone());
        Mark {
            inode: directory.0,
            name: self.name.clone(),
            source,
            parameters: self.parameters,
            quota: Some(self.quota()),
        }
    }
}

pub(super) async fn create_volume(
    controller: Arc<Controller>,
    request: CreateVolumeRequest,
) -> Result<CreateVolumeResponse, Status> {
    let wanted = Wanted::of(&request)?;
    let _operation = controller.pending.begin(format!("the volume name {}", wanted.name))?;
    // A copy can take longer than any caller waits. The caller would repeat it forever without learning why it fails.
    if let Some((_, failure)) = controller.unheard_failures.lock().remove(&wanted.name).filter(|(of, _)| *of == request)
    {
        return Err(failure);
    }
    let files = controller.session.files().await?;
    let parent = wanted.parent(&files).await?;
    let (inode, bytes) = match files.lookup(parent, &entry_name(&wanted.name)?).await? {
        Some(found) => (found.inode, check_existing(&files, found.inode, &wanted).await?),
        None => {
            let temporary = format!("{CREATING}{:016x}{:016x}", parent.0, rand::random::<u64>());
            let building = controller.pending.begin(temporary.clone())?;
            let built = build(&files, &wanted, parent, &temporary).await;
            drop(building);
            if built.is_err() || parent != InodeId::ROOT || matches!(wanted.source, Some(Source::Volume(_))) {
                controller.has_removals.notify_one();
            }
            if let Err(failure) = &built
                && failure.code() != Code::Unavailable
                && caller_has_left()
            {
                controller.unheard_failures.lock().insert(wanted.name.clone(), (request.clone(), failure.clone()));
            }
            (built?, wanted.capacity.bytes())
        }
    };
    let volume = Volume {
        capacity_bytes: bytes.unwrap_or(0).try_into().unwrap_or(i64::MAX),
        volume_id: VolumeHandle { cluster: files.cluster, inode }.to_string(),
        volume_context: request
            .parameters
            .into_iter()
            .filter(|(key, _)| key == IDMAP || LIMITS.contains(&key.as_str()))
            .collect(),
        content_source: request.volume_content_source,
    };
    Ok(CreateVolumeResponse { volume: Some(volume) })
}

/// Checks that an earlier call with the same request has created a directory. Returns the directory's byte quota.
async fn check_existing(files: &Files, inode: InodeId, wanted: &Wanted) -> Result<Option<u64>, Status> {
    let conflict = |what| Err(Status::already_exists(format!("{} exists {what}; choose another name", wanted.name)));
    match Mark::read(files, inode).await? {
        None => conflict("but was not created by the driver"),
        Some(mark) if mark != Mark { quota: mark.quota, ..wanted.mark(inode) } => {
            conflict("with other parameters or another source")
        }
        Some(_) => match files.usage(inode).await?.quota.bytes {
            bytes if wanted.capacity.allows(bytes) => Ok(bytes),
            _ => conflict("with another capacity"),
        },
    }
}

/// Creates a volume. The temporary snapshot, and the directory after an error, are removed in the background.
async fn build(files: &Files, wanted: &Wanted, parent: InodeId, temporary: &str) -> Result<InodeId, Status> {
    let source = match &wanted.source {
        None => None,
        Some(Source::Snapshot(id)) => Some(snapshots::find(files, id).await?.ok_or_else(|| no_snapshot(id))?),
        Some(Source::Volume(id)) => {
            let directory = files.volume(id, &BTreeMap::new()).await?;
            Some((directory, snapshots::take(files, directory, temporary).await?))
        }
    };
    let (client, name) = (files.client.for_purpose("create a volume"), entry_name(temporary)?);
    if parent != InodeId::ROOT {
        // The search for remains looks only in the root. This entry leads it to the parent, whose number is in the name.
        client.make_node(InodeId::ROOT, name.clone(), NewNode::Directory, DEFAULT_MODE).await.map_err(status_of)?;
    }
    let inode = client.make_node(parent, name, NewNode::Directory, DEFAULT_MODE).await.map_err(status_of)?.inode;
    let (Parameters { mode, uid, gid, .. }, quota) = (wanted.parameters, wanted.quota());
    if let Some(source) = source {
        let allowed = quota_of_source(files, wanted, &source).await?;
        // The directory gets its quota afterwards, because the source may exceed its own.
        let path =
            wanted.directory.as_ref().map_or_else(|| temporary.to_owned(), |parent| format!("{parent}/{temporary}"));
        copy(files, (source.1.id, source.0), &path).await?;
        check_fit(files.usage(inode).await?.used.unwrap_or_default(), quota, allowed)?;
    } else if (mode, uid, gid) != (None, None, None) {
        let changes = AttributeChanges { mode, uid, gid, ..AttributeChanges::default() };
        client.for_purpose("set the owner of a volume").set_attributes(inode, changes).await.map_err(status_of)?;
    }
    wanted.mark(inode).write(files).await?;
    set_quota(files, inode, quota).await?;
    if !files.rename((parent, entry_name(temporary)?), (parent, entry_name(&wanted.name)?)).await? {
        return Err(Status::aborted(format!("another client has just created {}", wanted.name)));
    }
    tracing::info!(name = wanted.name, %inode, bytes = quota.bytes, "created a volume");
    Ok(inode)
}

/// Returns the quota under which a source was written. If a snapshot lacks it, this is the present quota of its volume.
async fn quota_of_source(files: &Files, wanted: &Wanted, source: &Found) -> Result<Quota, Status> {
    if matches!(wanted.source, Some(Source::Snapshot(_)))
        && let Some(recorded) = snapshots::recorded_quota(files, source).await?
    {
        return Ok(recorded);
    }
    Ok(if files.is_volume(source.0).await? { files.usage(source.0).await?.quota } else { Quota::default() })
}

/// Checks that a copy may have a quota. The cluster stores buffered changes even if they exceed a quota, so a limit
/// that is as high as that of the source is always enough.
fn check_fit(used: Usage, quota: Quota, of_source: Quota) -> Result<(), Status> {
    for (used, limit, of_source, unit, remedy) in [
        (used.bytes, quota.bytes, of_source.bytes, "bytes", "raise the claim's request"),
        (used.inodes, quota.inodes, of_source.inodes, "inodes", "use a StorageClass with a higher parameter `inodes`"),
    ] {
        let needed = of_source.map_or(used, |of_source| of_source.min(used));
        if let Some(limit) = limit.filter(|limit| *limit < needed) {
            let reason = format!("a copy of the source needs at least {needed} {unit}, not {limit}");
            return Err(Status::out_of_range(format!("{reason}; {remedy}")));
        }
    }
    Ok(())
}

/// Copies a directory of a snapshot. The copy shares all blocks with the snapshot, which is held in the meantime.
async fn copy(files: &Files, (snapshot, top): (SnapshotId, InodeId), to: &str) -> Result<(), Status> {
    let (client, progress) = (files.client.pinned(), Progress::default());
    let copied = async {
        let (source, destination) = (Tree::new(&client, snapshot, top)?, Directory::open(&client, to.as_ref()).await?);
        cairn_transfer::clone(&source, &destination, &progress).await
    };
    copied.await.map(drop).map_err(|error| match error {
        // Only the quotas above the new volume apply, so a larger request would not help.
        cairn_transfer::Error::NoRoom { reason } => Status::resource_exhausted(reason),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_needs_its_usage_or_the_quota_of_its_source() {
        let used = Usage { bytes: 20, inodes: 7 };
        let of = |bytes, inodes| Quota { bytes, inodes };
        let refusal = |quota, source| check_fit(used, quota, source).err().map(|status| status.message().to_owned());
        for (source, bytes, inodes) in
            [(of(None, None), 20, 7), (of(Some(8), Some(9)), 8, 7), (of(Some(30), Some(5)), 20, 5)]
        {
            assert_eq!([refusal(of(Some(bytes), Some(inodes)), source), refusal(of(None, None), source)], [None, None]);
            assert!(refusal(of(Some(bytes - 1), None), source).unwrap().contains(&format!("least {bytes} bytes")));
            assert!(refusal(of(None, Some(inodes - 1)), source).unwrap().contains(&format!("least {inodes} inodes")));
        }
    }
}
