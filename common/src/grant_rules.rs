//! What a grant allows on one inode. The metadata servers enforce these rules. A client applies them before it answers
//! a call from memory, so that it never acknowledges what the servers would refuse or change later.
//!
//! A client may act as any user and group of its grant, so it has the rights of all of them together.

use crate::mode::{CAPABILITY_XATTR, SETGID, after_write};
use crate::posix_acl::{AclTag, PosixAcl};
use crate::protocol::access::Grant;
use crate::protocol::metadata::{AttributeChanges, Attributes, NodeKind, TimeChange};

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;
const STICKY: u32 = 0o1000;

/// What a request does with an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// It names the inode, or reads what `stat` shows.
    Reach,
    /// It reads data, entries or `user.` attributes.
    Read,
    /// It changes data or `user.` attributes.
    Write,
    /// It does what any descriptor of the file allows, such as `flock`.
    ReadOrWrite,
    /// It looks up a name in the directory.
    Search,
    /// It adds or removes a name in the directory.
    ChangeEntries,
    /// It changes the mode, owner, times or access control lists.
    Own,
    /// It gives the inode another name.
    Link,
    /// It does what only root may do.
    Administer,
}

/// What is known about an inode, as one session sees it.
#[derive(Clone, Debug)]
pub struct InodeFacts {
    /// Its attributes.
    pub attributes: Attributes,
    /// Its access control list. If it has one that is not given here, the list grants nothing.
    pub acl: Option<PosixAcl>,
    /// The session has registered it as open for reading.
    pub is_open_to_read: bool,
    /// The session has registered it as open for writing.
    pub is_open_to_write: bool,
    /// All its names are outside of the granted directory.
    pub is_outside: bool,
}

impl InodeFacts {
    /// The facts about an inode in the granted directory of which only the attributes are known.
    pub fn of(attributes: Attributes) -> Self {
        Self { attributes, acl: None, is_open_to_read: false, is_open_to_write: false, is_outside: false }
    }

    /// Whether the session has registered it as open.
    pub fn is_open(&self) -> bool {
        self.is_open_to_read || self.is_open_to_write
    }

    /// Whether the grant allows this use of the inode. It does not consider `Grant::read_only`.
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

    /// Whether an open file keeps this use after it was moved out of the granted directory. Only a writer can change it,
    /// and nobody can link it back.
    fn outlasts_move(&self, need: Need) -> bool {
        match need {
            Need::Reach | Need::Read | Need::ReadOrWrite => self.is_open(),
            Need::Write | Need::Own | Need::Administer => self.is_open_to_write,
            Need::Search | Need::ChangeEntries | Need::Link => false,
        }
    }

    /// Whether the mode and the access control list give these permission bits. An owner could give them to itself.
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
        // With a list, the group bits of the mode are its mask.
        owns(grant, &self.attributes) || (group & (mode >> 3) | mode) & wanted == wanted
    }
}

fn owns(grant: &Grant, inode: &Attributes) -> bool {
    grant.has_root() || grant.speaks_for(inode.uid)
}

/// Whether only the owner of an entry can remove it from this directory, as far as this grant is concerned.
pub fn protects_entries(grant: &Grant, directory: &Attributes) -> bool {
    directory.mode & STICKY != 0 && !owns(grant, directory)
}

/// Whether an inode of this kind and group may get the setgid bit. Linux clears it silently for others, and so does Cairn.
pub fn may_set_setgid(grant: &Grant, kind: NodeKind, gid: u32) -> bool {
    grant.has_root() || kind == NodeKind::Directory || grant.speaks_for(gid)
}

/// What reading an extended attribute needs.
pub fn need_to_read_xattr(name: &[u8]) -> Need {
    if name.starts_with(b"user.") {
        Need::Read
    } else if name.starts_with(b"security.") || name.starts_with(b"system.") {
        Need::Reach
    } else {
        Need::Administer
    }
}

/// What setting an extended attribute needs.
pub fn need_to_set_xattr(name: &[u8]) -> Need {
    if name.starts_with(b"user.") { Need::Write } else { Need::Administer }
}

/// What removing an extended attribute needs. Every write removes a program's capabilities.
pub fn need_to_remove_xattr(name: &[u8]) -> Need {
    if name == CAPABILITY_XATTR { Need::Write } else { need_to_set_xattr(name) }
}

/// What a change of attributes needs. A writer may change the length and set the times to the present, which a client that
/// has kept the change in memory sends as explicit times.
pub fn need_to_change(changes: &AttributeChanges) -> Need {
    let AttributeChanges { mode, uid, gid, size: _, atime, mtime, clear_suid_sgid: _, ctime: _ } = *changes;
    let chooses_time = [atime, mtime].into_iter().flatten().any(|time| time != TimeChange::Now);
    let changes_rights = mode.is_some() || uid.is_some() || gid.is_some();
    if changes_rights || (chooses_time && !changes.was_kept_in_memory()) { Need::Own } else { Need::Write }
}

/// Returns the changes as they are carried out under a grant, or the new owner or group that it does not speak for.
pub fn limit_changes(grant: &Grant, inode: &Attributes, changes: AttributeChanges) -> Result<AttributeChanges, u32> {
    if let Some(id) = [changes.uid, changes.gid].into_iter().flatten().find(|id| !grant.speaks_for(*id)) {
        return Err(id);
    }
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

    /// A file of user 10 and group 20 whose list lets user 30 read and write.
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
