//! Checks modes and access control lists as Linux does (`generic_permission` and `may_delete` in its `fs/namei.c`).

use cairn_proto::posix_acl::{AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::metadata::Attributes;

use super::files::Files;
use crate::accounts::AccessKey;
use crate::failure::{Failure, Result, if_present, refuse};

pub(crate) const READ: u8 = 4;
pub(crate) const WRITE: u8 = 2;
pub(crate) const SEARCH: u8 = 1;
const STICKY: u32 = 0o1000;

/// Returns whether the user has all the permissions in `wanted`.
pub(crate) async fn permits(files: &Files, inode: &Attributes, wanted: u8) -> Result<bool> {
    let user = &*files.user;
    let mut acl = None;
    if !owns(user, inode)
        && let Some(value) = files.xattr(inode, AclKind::Access.xattr_name()).await?
    {
        acl = PosixAcl::from_xattr(&value).map_err(s3s::S3Error::internal_error)?;
    }
    Ok(decide(user, (inode.uid, inode.gid, inode.mode), acl.as_ref(), wanted))
}

/// Works like [`permits`], but returns `false` if the inode has been removed.
pub(crate) async fn permits_if_present(files: &Files, inode: &Attributes, wanted: u8) -> Result<bool> {
    match permits(files, inode, wanted).await {
        Err(Failure::Client(error)) => Ok(if_present(Err::<(), _>(error))?.is_some()),
        result => result,
    }
}

/// Fails with `AccessDenied` unless the user has all the permissions in `wanted`.
pub(crate) async fn require(files: &Files, inode: &Attributes, wanted: u8) -> Result<()> {
    if permits(files, inode, wanted).await? {
        return Ok(());
    }
    let (uid, action) = (files.user.uid, if wanted & WRITE == 0 { "read" } else { "change" });
    refuse!(AccessDenied, "User {uid} may not {action} a file or directory on this path. Check its mode and its ACL.")
}

/// Returns whether the user is the owner or root.
pub(crate) fn owns(user: &AccessKey, inode: &Attributes) -> bool {
    user.uid == 0 || user.uid == inode.uid
}

/// Returns whether the directory's sticky bit limits the user to removing and replacing the user's own entries.
pub(crate) fn is_limited_to_own(user: &AccessKey, directory: &Attributes) -> bool {
    directory.mode & STICKY != 0 && !owns(user, directory)
}

/// Fails with `AccessDenied` unless the user may remove or replace this entry of the directory.
pub(crate) async fn require_removal(files: &Files, directory: &Attributes, entry: &Attributes) -> Result<()> {
    require(files, directory, WRITE | SEARCH).await?;
    if is_limited_to_own(&files.user, directory) && !owns(&files.user, entry) {
        refuse!(AccessDenied, "The directory has the sticky bit, so only user {} may remove this entry.", entry.uid);
    }
    Ok(())
}

/// Fails with `AccessDenied` unless the user may change the inode's extended attributes.
pub(crate) async fn require_xattr_change(files: &Files, inode: &Attributes) -> Result<()> {
    if inode.kind == cairn_proto::protocol::metadata::NodeKind::Directory && is_limited_to_own(&files.user, inode) {
        refuse!(AccessDenied, "The directory has the sticky bit, so only user {} may change its settings.", inode.uid);
    }
    require(files, inode, WRITE).await
}

fn decide(user: &AccessKey, (uid, gid, mode): (u32, u32, u32), acl: Option<&PosixAcl>, wanted: u8) -> bool {
    let grants = |bits: u8| bits & wanted == wanted;
    let [owner, group, other] = [6, 3, 0].map(|shift| (mode >> shift & 7) as u8);
    let is_member = |gid: u32| user.gid == gid || user.groups.contains(&gid);
    if user.uid == 0 || user.uid == uid {
        return user.uid == 0 || grants(owner);
    }
    // With an ACL, the group bits are its mask. Linux does not consult an ACL whose mask is empty.
    let Some(acl) = acl.filter(|_| group != 0) else { return grants(if is_member(gid) { group } else { other }) };
    if let Some(entry) = acl.entries().iter().find(|entry| entry.tag == AclTag::User(user.uid)) {
        return grants(entry.permissions & group);
    }
    let applies = |tag| match tag {
        AclTag::GroupObj => is_member(gid),
        AclTag::Group(gid) => is_member(gid),
        _ => false,
    };
    let mut groups = acl.entries().iter().filter(|entry| applies(entry.tag)).peekable();
    if groups.peek().is_some() { groups.any(|entry| grants(entry.permissions & group)) } else { grants(other) }
}

#[cfg(test)]
mod tests {
    use cairn_proto::posix_acl::AclEntry;

    use super::*;

    fn user(uid: u32, groups: &[u32]) -> AccessKey {
        AccessKey::of_user(uid, 99, groups.to_vec())
    }

    #[test]
    fn only_the_first_matching_class_of_a_mode_counts() {
        let reads = |user: AccessKey, mode| decide(&user, (1, 10, mode), None, READ);
        assert!(reads(user(1, &[10]), 0o400) && !reads(user(1, &[10]), 0o044));
        assert!(reads(user(2, &[10]), 0o040) && !reads(user(2, &[10]), 0o404));
        assert!(reads(user(2, &[]), 0o004) && !reads(user(2, &[]), 0o440));
        assert!(reads(user(0, &[]), 0));
    }

    #[test]
    fn the_mask_limits_named_entries_and_groups_do_not_add_up() {
        use AclTag::{Group, GroupObj, Mask, Other, User, UserObj};
        let entries = [(UserObj, 7), (User(2), 7), (User(3), 0), (GroupObj, 4), (Group(11), 2), (Mask, 6), (Other, 5)];
        let acl = PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).to_vec()).unwrap();
        let may = |user: AccessKey, wanted| decide(&user, (1, 10, 0o765), Some(&acl), wanted);
        assert!(may(user(2, &[]), READ | WRITE) && !may(user(2, &[]), SEARCH));
        assert!(!may(user(3, &[10]), READ));
        assert!(may(user(4, &[10, 11]), READ) && may(user(4, &[10, 11]), WRITE));
        assert!(!may(user(4, &[10, 11]), READ | WRITE) && !may(user(4, &[11]), READ));
        assert!(may(user(5, &[]), READ | SEARCH));
    }
}
