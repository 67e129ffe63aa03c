//! Applies a pod's `fsGroup` to the root of a volume. The files below the root are never visited.

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::AttributeChanges;
use tonic::Status;

use super::failure::status_of;
use super::files::Files;

/// The setgid bit, and all permissions for the group.
const GROUP_BITS: u32 = 0o2070;

/// Lets a group use a directory. New files inherit the group through the setgid bit, and their permissions through a
/// default ACL. An existing default ACL is kept.
pub(crate) async fn give_to_group(files: &Files, directory: InodeId, group: u32) -> Result<(), Status> {
    let root = files.directory(directory).await?.ok_or_else(|| Status::not_found("the volume has been deleted"))?;
    if root.gid != group || root.mode & GROUP_BITS != GROUP_BITS {
        let changes = AttributeChanges { gid: Some(group), mode: Some(root.mode | GROUP_BITS), ..Default::default() };
        files.client.for_purpose("change the group").set_attributes(directory, changes).await.map_err(status_of)?;
    }
    if root.xattrs.default_acl {
        return Ok(());
    }
    // A default ACL replaces the umask, so it must not let other users write.
    let entries = [(AclTag::UserObj, 7), (AclTag::GroupObj, 7), (AclTag::Other, (root.mode & 0o5) as u8)];
    let acl = PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).to_vec());
    let acl = acl.expect("the three required entries form a valid ACL").to_xattr();
    let name = AclKind::Default.xattr_name().as_bytes();
    match files.client.for_purpose("set the default ACL").set_xattr(directory, name, Some(acl)).await {
        // A pod must be able to mount a full volume in order to make room. The next mount tries again.
        Err(ClientError::Fs(FsError::QuotaExceeded)) => {
            tracing::warn!(%directory, "the volume is full, so it gets no default ACL for the pod's group yet");
            Ok(())
        }
        result => result.map_err(status_of),
    }
}
