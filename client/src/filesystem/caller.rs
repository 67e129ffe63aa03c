//! The identity and the credentials of the application that makes a call.

use cairn_proto::ids::RequestId;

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

/// The credentials that decide whether a caller may keep a file's setgid bit. The group ID in the request is also
/// considered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallerGroups {
    /// The caller's supplementary groups, possibly together with its primary group.
    pub supplementary: Vec<u32>,
    /// Whether the caller has CAP_FSETID, which preserves the setgid bit regardless of groups.
    pub keeps_setgid: bool,
}
