//! Finds the settings of a directory that would be lost if S3 removed the directory and an upload made it again.

use bytes::Bytes;
use cairn_proto::mode::SETGID;
use cairn_proto::posix_acl::{AclKind, PosixAcl};
use cairn_proto::protocol::metadata::Attributes;

use super::files::{DIRECTORY_MODE, Files, UMASK};
use super::label::IMPLICIT;
use crate::failure::Result;

/// The mode of the directories that an upload makes, unless a default ACL applies.
const NEW_MODE: u32 = DIRECTORY_MODE & !UMASK;
/// The permission of all other users to read and search a directory.
const PUBLIC: u32 = 0o005;

/// A directory that may be removed.
#[derive(Clone)]
pub(super) struct Candidate {
    pub(super) directory: Attributes,
    pub(super) label: Bytes,
    pub(super) parent: Attributes,
    /// Whether the parent is the directory of the bucket.
    pub(super) is_top: bool,
}

impl Candidate {
    /// Names a setting of the directory, if it has one. The cluster looks for the other settings at the removal.
    pub(super) async fn setting(&self, files: &Files) -> Result<Option<&'static str>> {
        let [access, default] = AclKind::ALL.map(AclKind::xattr_name);
        // The parent may have got its default ACL later.
        let has_acl = self.directory.xattrs.access_acl || self.directory.xattrs.default_acl;
        let inherited = if has_acl { files.xattr(&self.parent, default).await? } else { None };
        let (access, default) =
            (files.xattr(&self.directory, access).await?, files.xattr(&self.directory, default).await?);
        let acl = inherited.as_ref().and_then(|acl| PosixAcl::from_xattr(acl).ok().flatten());
        // The mode alone holds an access ACL that has only the entries of the owner, the group and others.
        let needs_access = acl.as_ref().is_some_and(|acl| acl.entries().len() > 3);
        if default != inherited || ((access.is_some() || needs_access) && access != inherited) {
            return Ok(Some("an ACL of its own"));
        }
        if !self.has_usual_mode(acl.map(|acl| acl.permission_bits())) {
            return Ok(Some("a mode of its own"));
        }
        Ok((!self.has_usual_group(files.user.gid)).then_some("a group of its own"))
    }

    /// Returns whether `mkdir` would usually give the directory its mode, or the parent imposes the same restrictions.
    fn has_usual_mode(&self, inherited: Option<u32>) -> bool {
        let Self { directory, parent, is_top, .. } = self;
        let (new, mode) = (inherited.unwrap_or(NEW_MODE), self.own_mode());
        // Users with a group of their own commonly let that group write.
        let is_new = mode == new || (mode == new | 0o020 && directory.gid == directory.uid);
        // The parent must stop everybody who may not list the directory. A new bucket is private until it is shared, so
        // its mode does not stand in for the mode of a directory.
        let only_searches = [mode >> 3, mode].iter().any(|class| class & PUBLIC == 0o001);
        let is_shielded = directory.uid == parent.uid && !is_top && !parent.xattrs.access_acl;
        let is_covered = !only_searches && (mode & PUBLIC == PUBLIC || is_shielded);
        is_new || (is_covered && (directory.mode, directory.gid) == (parent.mode, parent.gid))
    }

    /// Returns whether the group makes no difference, or is one that `mkdir` would usually give the directory.
    fn has_usual_group(&self, of_user: u32) -> bool {
        let Self { directory, parent, label, .. } = self;
        let is_creators = parent.mode & SETGID == 0 && [directory.uid, of_user].contains(&directory.gid);
        let has_no_effect = (directory.mode >> 3) & 0o7 == directory.mode & 0o7 && !directory.xattrs.access_acl;
        has_no_effect || is_creators || directory.gid == parent.gid || *label == IMPLICIT
    }

    /// Returns the mode without an inherited setgid bit.
    fn own_mode(&self) -> u32 {
        let inherited = if self.directory.gid == self.parent.gid { self.parent.mode & SETGID } else { 0 };
        self.directory.mode & !inherited
    }

    /// Returns whether the directory may go without a request for its own key. It must have no extended attributes,
    /// and its owner must be able to make it again.
    pub(super) async fn is_plain(&self, files: &Files) -> Result<bool> {
        let is_parent_shared = self.parent.mode & 0o022 != 0;
        if !is_parent_shared && ![0, files.user.uid, self.parent.uid].contains(&self.directory.uid) {
            return Ok(false);
        }
        let names = files.xattr_names(self.directory.inode).await?;
        Ok(names.split(|byte| *byte == 0).all(|name| name.is_empty() || AclKind::of_xattr(name).is_some()))
    }
}
