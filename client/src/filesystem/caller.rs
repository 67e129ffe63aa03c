//! The identity and the credentials of the application that makes a call.

use std::ops::Range;

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::Attributes;

use crate::calls::context::UNKNOWN_ID;

/// The identity of a caller, and the ID that traces its call through every server.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The ID that traces the call.
    pub request: RequestId,
    /// The effective user ID.
    pub uid: u32,
    /// The effective group ID.
    pub gid: u32,
    /// The permission bits that are cleared on new inodes. They are ignored if a default access control list applies.
    /// The umask is known only for calls that create an inode.
    pub umask: u32,
    /// Whether the caller may change a file without clearing its setuid and setgid bits (CAP_FSETID).
    pub keeps_suid_sgid: bool,
}

impl Caller {
    /// Returns the user, if the request names one.
    pub fn user(&self) -> Option<u32> {
        Some(self.uid).filter(|uid| *uid != UNKNOWN_ID)
    }
}

/// The credentials that decide whether a caller may keep a file's setgid bit. The group ID in the request is also
/// considered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallerGroups {
    /// The caller's supplementary groups, possibly together with its primary group.
    pub supplementary: Vec<u32>,
    /// If the caller has CAP_FSETID, the user IDs and the group IDs that its user namespace maps. The capability
    /// preserves the setgid bit of the files that have such an owner and such a group.
    pub capable_of: (Vec<Range<u64>>, Vec<Range<u64>>),
}

impl CallerGroups {
    /// Returns the credentials of a caller in the initial user namespace, which maps all IDs.
    pub fn new(supplementary: &[u32], has_fsetid: bool) -> Self {
        let all = Vec::from_iter(has_fsetid.then_some(0..u64::MAX));
        Self { supplementary: supplementary.into(), capable_of: (all.clone(), all) }
    }

    /// Returns whether a caller with these groups certainly has the permission bits in `wanted` on a file. The groups
    /// may be incomplete.
    pub(super) fn permit(&self, caller: Caller, file: &Attributes, wanted: u32) -> bool {
        let granted = if caller.uid == file.uid {
            file.mode >> 6
        } else if file.xattrs.access_acl {
            0
        } else if caller.gid == file.gid || self.supplementary.contains(&file.gid) {
            file.mode >> 3
        } else {
            (file.mode >> 3) & file.mode
        };
        granted & wanted == wanted
    }

    /// Returns whether the caller keeps a file's setgid bit (`in_group_or_capable` in Linux).
    pub(super) fn keep_setgid(&self, file: &Attributes) -> bool {
        let maps = |ranges: &[Range<u64>], id: u32| ranges.iter().any(|range| range.contains(&id.into()));
        let (users, groups) = &self.capable_of;
        self.supplementary.contains(&file.gid) || (maps(users, file.uid) && maps(groups, file.gid))
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::metadata::NodeKind;

    use super::*;
    use crate::samples::attributes_at;

    #[test]
    fn a_permission_is_certain_only_if_every_class_that_may_apply_has_it() {
        let permits = |(uid, gid, other_group), mode, access_acl| {
            let mut file = attributes_at(InodeId(2), NodeKind::File, Default::default());
            (file.uid, file.gid, file.mode, file.xattrs.access_acl) = (1, 1, mode, access_acl);
            let caller = Caller { request: RequestId::random(), uid, gid, umask: 0, keeps_suid_sgid: false };
            CallerGroups::new(&[other_group], false).permit(caller, &file, 6)
        };
        let (owner, member, guest, stranger) = ((1, 2, 2), (2, 1, 2), (2, 2, 1), (2, 2, 2));
        for (caller, enough, too_little) in
            [(owner, 0o600, 0o466), (member, 0o060, 0o626), (guest, 0o060, 0o646), (stranger, 0o066, 0o606)]
        {
            assert!(permits(caller, enough, false) && !permits(caller, too_little, false), "{caller:?}");
            assert_eq!(permits(caller, 0o666, true), caller == owner);
        }
        assert!(!permits(stranger, 0o664, false));
    }
}
