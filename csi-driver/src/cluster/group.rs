//! Applies a pod's `fsGroup` to the root of a volume. The files below the root are never visited.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::AttributeChanges;
use tonic::Status;

use super::failure::status_of;
use super::files::Files;

/// The setgid bit, and all permissions for the group.
const GROUP_BITS: u32 = 0o2070;

/// Lets a group use a directory, as the kubelet does. New files inherit the group through the setgid bit. The directory
/// gets no default ACL, because that would replace the umask of applications.
pub(crate) async fn give_to_group(files: &Files, directory: InodeId, group: u32) -> Result<(), Status> {
    let root = files.directory(directory).await?.ok_or_else(|| Status::not_found("the volume has been deleted"))?;
    let client = files.client.for_purpose("change the group");
    // The group changes first, so that the former group gains no rights.
    if root.gid != group {
        let changes = AttributeChanges { gid: Some(group), ..Default::default() };
        client.set_attributes(directory, changes).await.map_err(status_of)?;
    }
    if root.mode & GROUP_BITS != GROUP_BITS {
        client.change_mode(directory, GROUP_BITS, 0).await.map_err(status_of)?;
    }
    Ok(())
}
