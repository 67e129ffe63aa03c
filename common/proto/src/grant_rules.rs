//! The rules that decide what a grant allows on one inode. A grant is the access rule of a client's certificate. The
//! metadata servers enforce these rules. A client also applies the rules before it serves a call from its cache.
//! Otherwise the client could acknowledge an operation that the servers would later reject or alter.
//!
//! A client may act as any user or group that its grant covers. The client therefore has the combined permissions of
//! all these users and groups.

use crate::mode::{CAPABILITY_XATTR, SETGID, after_write};
use crate::posix_acl::{AclTag, PosixAcl};
use crate::protocol::access::Grant;
use crate::protocol::metadata::{AttributeChanges, Attributes, NodeKind, TimeChange};

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;
const STICKY: u32 = 0o1000;

/// The kind of access that a request needs to an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The request refers to the inode, or reads the attributes that `stat` shows.
    Reach,
    /// The request reads data, directory entries or `user.` attributes.
    Read,
    /// The request changes data or `user.` attributes.
    Write,
    /// The request does something that any open file descriptor allows, such as `flock`.
    ReadOrWrite,
    /// The request looks up a name in the directory.
    Search,
    /// The request adds or removes an entry in the directory.
    ChangeEntries,
    /// The request changes the mode, owner, times or access control lists.
    Own,
    /// The request creates a hard link to the inode.
    Link,
    /// The request needs root privileges.
    Administer,
}

/// What is known about an inode, as one session sees it.
#[derive(Clone, Debug)]
pub struct InodeFacts {
    /// The inode's attributes.
    pub attributes: Attributes,
    /// The inode's ACL. If this field is `None` although the inode has an ACL, the ACL is assumed to allow nothing.
    pub acl: Option<PosixAcl>,
    /// Whether the session has registered the inode as open for reading.
    pub is_open_to_read: bool,
    /// Whether the session has registered the inode as open for writing.
    pub is_open_to_write: bool,
    /// All hard links to the inode are outside the granted directory.
    pub is_outside: bool,
}

impl InodeFacts {
    /// Creates an instance from the inode's attributes alone. The inode is assumed to be inside the granted directory.
    pub fn of(attributes: Attributes) -> Self {
        Self { attributes, acl: None, is_open_to_read: false, is_open_to_write: false, is_outside: false }
    }

    /// Returns whether the session has registered the inode as open.
    pub fn is_open(&self) -> bool {
        self.is_open_to_read || self.is_open_to_write
    }

    /// Returns whether the grant allows this access to the inode. `Grant::read_only` is not considered.
    pub fn allow(&self, grant: &Grant, need: Need) -> bool {
        if self.is_outside && !self.outlasts_move(need) {
            return false;
        }
        match need {
            Need::Reach => true,
            Need::Read => self.is_open_to_read || self.permit(grant, READ),
            Need::Write => self.is_open_to_write || self.permit(grant, WRITE),
            Need::ReadOrWrite => self.is_open() || self.permit(grant, READ) || self.permit(grant, WRITE),
            Need::Search => self.permit(grant, SEARCH),
            Need::ChangeEntries => self.permit(grant, WRITE | SEARCH),
            Need::Own => owns(grant, &self.attributes),
            // This is the rule of Linux's `fs.protected_hardlinks`.
            Need::Link => {
                let Attributes { kind, mode, .. } = self.attributes;
                let is_plain_file = kind == NodeKind::File && after_write(mode) == mode;
                owns(grant, &self.attributes) || (is_plain_file && self.permit(grant, READ | WRITE))
            }
            Need::Administer => grant.has_root(),
        }
    }

    /// Returns whether this access is still allowed after the file was moved out of the granted directory. The session
    /// must have the file open. To change the file, the session must have it open for writing. The session can never
    /// link the file back into the granted directory.
    fn outlasts_move(&self, need: Need) -> bool {
        match need {
            Need::Reach | Need::Read | Need::ReadOrWrite => self.is_open(),
            Need::Write | Need::Own | Need::Administer => self.is_open_to_write,
            Need::Search | Need::ChangeEntries | Need::Link => false,
        }
    }

    /// Returns whether the mode and the ACL allow the `wanted` permission bits. The file's owner is always allowed,
    /// because the owner could change the mode.
    fn permit(&self, grant: &Grant, wanted: u32) -> bool {
        let Attributes { mode, gid, xattrs, .. } = self.attributes;
        let group = match &self.acl {
            None if !xattrs.access_acl && grant.speaks_for(gid) => 7,
            None => 0,
            Some(acl) => {
                let applying = acl.entries().iter().filter(|entry| match entry.tag {
                    AclTag::User(id) | AclTag::Group(id) => grant.speaks_for(id),
                    AclTag::GroupObj => grant.speaks_for(gid),
                    AclTag::UserObj | AclTag::Mask | AclTag::Other => false,
                });
                applying.fold(0, |all, entry| all | u32::from(entry.permissions))
            }
        };
        // If the inode has an ACL, the group bits of the mode are the ACL's mask.
        owns(grant, &self.attributes) || (group & (mode >> 3) | mode) & wanted == wanted
    }
}

fn owns(grant: &Grant, inode: &Attributes) -> bool {
    grant.has_root() || grant.speaks_for(inode.uid)
}

/// Returns whether the directory has a sticky bit that applies to a client with this grant. If so, the client may
/// remove only files whose owner is one of the grant's users.
pub fn protects_entries(grant: &Grant, directory: &Attributes) -> bool {
    directory.mode & STICKY != 0 && !owns(grant, directory)
}

/// Returns whether the grant may set the setgid bit on an inode of this kind and group. If not, Cairn clears the bit
/// silently, as Linux does.
pub fn may_set_setgid(grant: &Grant, kind: NodeKind, gid: u32) -> bool {
    grant.has_root() || kind == NodeKind::Directory || grant.speaks_for(gid)
}

/// Returns the access that is needed to read an extended attribute.
pub fn need_to_read_xattr(name: &[u8]) -> Need {
    if name.starts_with(b"user.") {
        Need::Read
    } else if name.starts_with(b"security.") || name.starts_with(b"system.") {
        Need::Reach
    } else {
        Need::Administer
    }
}

/// Returns the access that is needed to set an extended attribute.
pub fn need_to_set_xattr(name: &[u8]) -> Need {
    if name.starts_with(b"user.") { Need::Write } else { Need::Administer }
}

/// Returns the access that is needed to remove an extended attribute. Write access is enough to remove file
/// capabilities, because every write removes them anyway.
pub fn need_to_remove_xattr(name: &[u8]) -> Need {
    if name == CAPABILITY_XATTR { Need::Write } else { need_to_set_xattr(name) }
}

/// Returns the access that is needed to change attributes. Write access is enough to change the size or to set the
/// times to the current time. Setting explicit times normally requires ownership. However, a client that has buffered a
/// change sends it later, with the explicit time at which the change was made. Write access is enough for such buffered
/// times too.
pub fn need_to_change(changes: &AttributeChanges) -> Need {
    let AttributeChanges { mode, uid, gid, size: _, atime, mtime, clear_suid_sgid: _, ctime: _ } = *changes;
    let chooses_time = [atime, mtime].into_iter().flatten().any(|time| time != TimeChange::Now);
    let changes_rights = mode.is_some() || uid.is_some() || gid.is_some();
    if changes_rights || (chooses_time && !changes.was_kept_in_memory()) { Need::Own } else { Need::Write }
}

/// Restricts the requested attribute changes to what the grant allows, and returns the result. Fails if the owner or
/// the group changes to one that the grant does not cover. The error contains the rejected user or group ID.
pub fn limit_changes(grant: &Grant, inode: &Attributes, changes: AttributeChanges) -> Result<AttributeChanges, u32> {
    let limit = |requested: Option<u32>, present: u32| match requested {
        // The ID is removed from the request, because it could otherwise undo a concurrent change.
        Some(id) if !grant.speaks_for(id) => {
            if id == present {
                Ok(None)
            } else {
                Err(id)
            }
        }
        covered => Ok(covered),
    };
    let changes =
        AttributeChanges { uid: limit(changes.uid, inode.uid)?, gid: limit(changes.gid, inode.gid)?, ..changes };
    let cleared = if may_set_setgid(grant, inode.kind, changes.gid.unwrap_or(inode.gid)) { 0 } else { SETGID };
    Ok(AttributeChanges {
        mode: changes.mode.map(|mode| mode & !cleared),
        clear_suid_sgid: changes.clear_suid_sgid || (changes.size.is_some() && !grant.has_root()),
        ..changes
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Timestamp;
    use crate::ids::{DataVersion, InodeId};
    use crate::protocol::metadata::XattrPresence;

    /// Returns a file of user 10 and group 20 whose ACL allows user 30 to read and write.
    fn file_with_list(mode: u32) -> InodeFacts {
        let entries: [(u16, u16, u32); 5] = [(1, 6, !0), (2, 6, 30), (4, 0, !0), (0x10, 6, !0), (0x20, 0, !0)];
        let mut value = 2u32.to_le_bytes().to_vec();
        for (tag, permissions, id) in entries {
            value.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
        }
        let time = Timestamp::default();
        let attributes = Attributes {
            inode: InodeId(7),
            kind: NodeKind::File,
            mode,
            links: 1,
            uid: 10,
            gid: 20,
            device: 0,
            size: 0,
            allocated: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            data_version: DataVersion(1),
            xattrs: XattrPresence { access_acl: true, ..XattrPresence::default() },
        };
        InodeFacts { acl: PosixAcl::from_xattr(&value).unwrap(), ..InodeFacts::of(attributes) }
    }

    #[test]
    fn an_id_outside_the_grant_may_stay_but_is_never_written() {
        let limit = |users, uid, gid| {
            let changes = AttributeChanges { uid: Some(uid), gid: Some(gid), ..AttributeChanges::default() };
            let limited = limit_changes(&Grant { users, ..Grant::ALL }, &file_with_list(0o660).attributes, changes);
            limited.map(|changes| (changes.uid, changes.gid))
        };
        assert_eq!(limit((10, 11), 10, 20), Ok((Some(10), None)));
        assert_eq!(limit((0, 5), 10, 5), Ok((None, Some(5))));
        assert_eq!([limit((10, 11), 10, 21), limit((10, 11), 20, 20)], [Err(21), Err(20)]);
    }

    #[test]
    fn a_list_grants_what_its_mask_leaves() {
        let rights = |file: &InodeFacts, id| {
            [Need::Read, Need::Write].map(|need| file.allow(&Grant { users: (id, id), ..Grant::ALL }, need))
        };
        assert_eq!(rights(&file_with_list(0o660), 30), [true, true]);
        assert_eq!(rights(&file_with_list(0o640), 30), [true, false]);
        assert_eq!(rights(&file_with_list(0o660), 20), [false, false], "the group bits are only the mask");
        let unknown_list = InodeFacts { acl: None, ..file_with_list(0o664) };
        assert_eq!([20, 30].map(|id| rights(&unknown_list, id)), [[true, false]; 2]);
    }
}
