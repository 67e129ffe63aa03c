//! Applies a pod's `fsGroup` to the root of a volume. The files below the root are never visited.

use std::sync::Arc;

use cairn_client::filesystem::{CallerGroups, Filesystem};
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::metadata::AttributeChanges;
use tonic::Status;

use super::files::Files;

/// The setgid bit, and all permissions for the group.
const GROUP_BITS: u32 = 0o2070;

/// Lets a group use a directory. New files inherit the group through the setgid bit, and their permissions through a
/// default ACL. An existing default ACL is kept.
pub(crate) async fn give_to_group(files: &Files, directory: InodeId, group: u32) -> Result<(), Status> {
    let root = files.directory(directory).await?.ok_or_else(|| Status::not_found("the volume has been deleted"))?;
    if root.gid != group || root.mode & GROUP_BITS != GROUP_BITS {
        let changes = AttributeChanges { gid: Some(group), mode: Some(root.mode | GROUP_BITS), ..Default::default() };
        let change =
            move |core: Arc<Filesystem>, caller| async move { core.set_attributes(caller, directory, changes).await };
        files.run("change the group", change).await?;
    }
    if root.xattrs.default_acl {
        return Ok(());
    }
    // A default ACL replaces the umask, so it must not let other users write.
    let entries = [(AclTag::UserObj, 7), (AclTag::GroupObj, 7), (AclTag::Other, (root.mode & 0o5) as u8)];
    let acl = PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).to_vec());
    let acl = acl.expect("the three required entries form a valid ACL").to_xattr();
    let set = move |core: Arc<Filesystem>, caller| async move {
        let groups = std::future::ready(CallerGroups { keeps_setgid: true, ..CallerGroups::default() });
        core.set_acl(caller, directory, AclKind::Default, Some(acl), groups).await
    };
    files.run("set the default ACL", set).await
}
