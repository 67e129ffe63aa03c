//! Everything that decides who may use a file, and the rules that keep a copy as private as its source.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::posix_acl::{AclEntry, AclTag, PosixAcl};
use crate::protocol::FsError;
use crate::protocol::attributes::Attributes;

const READ: u8 = 4;
const WRITE: u8 = 2;

/// The owner, group, mode and access ACL of a file. The methods fail with `Invalid` or `TooBig` if the ACL is not valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The mode. If there is an ACL, the group bits are its mask.
    pub mode: u32,
    /// The access ACL, encoded as the value of its extended attribute.
    pub acl: Option<Bytes>,
}

impl Permissions {
    /// Returns the permissions of an inode that has this access ACL.
    pub fn of(inode: &Attributes, acl: Option<Bytes>) -> Self {
        Self { uid: inode.uid, gid: inode.gid, mode: inode.mode, acl }
    }

    /// Returns whether a user with these groups may write the file, or may change its mode to allow that.
    pub fn lets_write(&self, uid: u32, groups: impl Iterator<Item = u32>) -> Result<bool, FsError> {
        let rights = Rights::of(self)?;
        let of_groups = groups.filter_map(|gid| rights.groups.get(&gid).copied()).reduce(|all, bits| all | bits);
        let bits = rights.users.get(&uid).copied().or(of_groups).unwrap_or(rights.other);
        Ok(rights.is_owner(uid) || bits & WRITE != 0)
    }

    /// Returns whether a user may read the file, whichever groups the user is in.
    pub fn surely_lets_read(&self, uid: u32) -> Result<bool, FsError> {
        Ok(Rights::of(self)?.user_reads(uid))
    }

    /// Returns these permissions without the classes and ACL entries through which somebody could read this file but
    /// not `source`. The owner keeps all rights. The result does not depend on who is in which group.
    pub fn limited_by(&self, source: &Self) -> Result<Self, FsError> {
        let (own, source) = (Rights::of(self)?, Rights::of(source)?);
        // Somebody whom an entry of the source excludes falls into a wider class here, unless there is an entry too.
        let names_users = source.users.iter().all(|(uid, bits)| reads(*bits) || own.names(*uid));
        let names_groups = source.groups.iter().all(|(gid, bits)| reads(*bits) || own.groups.contains_key(gid));
        let limited = |tag, bits: u8| {
            let is_safe = match tag {
                AclTag::UserObj | AclTag::Mask => true,
                AclTag::User(uid) => uid == self.uid || source.user_reads(uid),
                AclTag::GroupObj => names_users && source.group_reads(self.gid),
                AclTag::Group(gid) => names_users && source.group_reads(gid),
                AclTag::Other => names_users && names_groups && reads(source.other),
            };
            let mask = if tag == AclTag::Other { 7 } else { class(self.mode, 3) };
            if is_safe || !reads(bits & mask) { bits } else { 0 }
        };
        let list = self.list()?;
        let entries = list
            .entries()
            .iter()
            .map(|entry| AclEntry { permissions: limited(entry.tag, entry.permissions), ..*entry });
        let mut narrow = PosixAcl::new(entries.collect())?;
        let is_unused =
            |entry: &AclEntry| matches!(entry.tag, AclTag::UserObj | AclTag::Mask) || entry.permissions == 0;
        if narrow != list && narrow.entries().iter().all(is_unused) {
            // The mode would otherwise show a mask that applies to nobody.
            narrow = narrow.with_permission_bits(self.mode & 0o700);
        }
        let acl = (!narrow.is_minimal()).then(|| narrow.to_xattr());
        Ok(Self { uid: self.uid, gid: self.gid, mode: self.mode & !0o777 | narrow.permission_bits(), acl })
    }

    /// Returns the ACL, or the one that is equivalent to the mode.
    fn list(&self) -> Result<PosixAcl, FsError> {
        let plain = [AclTag::UserObj, AclTag::GroupObj, AclTag::Other].map(|tag| AclEntry { tag, permissions: 0 });
        let list = match PosixAcl::from_xattr(self.acl.as_deref().unwrap_or_default())? {
            Some(list) => list,
            None => PosixAcl::new(plain.to_vec())?,
        };
        Ok(list.with_permission_bits(self.mode))
    }
}

/// The permission bits that are in effect for each user and group.
struct Rights {
    owner: u32,
    users: BTreeMap<u32, u8>,
    groups: BTreeMap<u32, u8>,
    other: u8,
    /// Whether every group and the class of others may read.
    is_public: bool,
}

impl Rights {
    fn of(file: &Permissions) -> Result<Self, FsError> {
        let (mask, other) = (class(file.mode, 3), class(file.mode, 0));
        let (mut users, mut groups) = (BTreeMap::new(), BTreeMap::from([(file.gid, 0)]));
        // Linux does not consult an ACL whose mask is empty.
        for entry in file.list()?.entries().iter().filter(|_| mask != 0) {
            let bits = match entry.tag {
                AclTag::User(uid) if uid != file.uid => users.entry(uid).or_insert(0),
                AclTag::GroupObj => groups.entry(file.gid).or_insert(0),
                AclTag::Group(gid) => groups.entry(gid).or_insert(0),
                AclTag::User(_) | AclTag::UserObj | AclTag::Mask | AclTag::Other => continue,
            };
            *bits |= entry.permissions & mask;
        }
        let is_public = reads(other) && groups.values().all(|bits| reads(*bits));
        Ok(Self { owner: file.uid, users, groups, other, is_public })
    }

    fn is_owner(&self, uid: u32) -> bool {
        uid == 0 || uid == self.owner
    }

    /// Returns whether the user's rights are independent of the groups and of the class of others.
    fn names(&self, uid: u32) -> bool {
        self.is_owner(uid) || self.users.contains_key(&uid)
    }

    fn user_reads(&self, uid: u32) -> bool {
        self.is_owner(uid) || self.users.get(&uid).map_or(self.is_public, |bits| reads(*bits))
    }

    /// Returns whether all members of a group may read, except for those who have an entry of their own.
    fn group_reads(&self, gid: u32) -> bool {
        self.groups.get(&gid).map_or(self.is_public, |bits| reads(*bits))
    }
}

fn reads(bits: u8) -> bool {
    bits & READ != 0
}

fn class(mode: u32, shift: u32) -> u8 {
    (mode >> shift & 7) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_emptied_only_if_it_may_contain_a_new_reader() {
        let file = |gid, mode| Permissions { uid: 1, gid, mode, acl: None };
        let cases = [
            (file(10, 0o664), file(20, 0o644), 0o664),
            (file(10, 0o664), file(10, 0o640), 0o660),
            (file(10, 0o664), file(20, 0o640), 0o600),
            (file(10, 0o644), file(10, 0o604), 0o604),
            (file(10, 0o644), file(20, 0o604), 0o600),
            (file(10, 0o622), file(10, 0o600), 0o622),
        ];
        for (own, source, mode) in cases {
            assert_eq!(own.limited_by(&source), Ok(file(10, mode)), "{own:?} {source:?}");
        }
        let invalid = Permissions { acl: Some("no list".into()), ..file(10, 0o644) };
        assert_eq!(file(10, 0o644).limited_by(&invalid), Err(FsError::Invalid));
    }
}
