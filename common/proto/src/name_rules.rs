//! The rules for how a namespace operation changes the affected inodes. The state machine of the metadata servers uses
//! these rules. A client uses them too when it performs operations locally under a directory delegation and sends the
//! operations later. The client and the state machine must compute the same attributes.

use std::time::Duration;

use bytes::Bytes;

use crate::clock::Timestamp;
use crate::ids::DataVersion;
use crate::limits::SYMLINK_MAX_BYTES;
use crate::mode::SETGID;
use crate::posix_acl::{AclKind, PosixAcl};
use crate::protocol::FsError;
use crate::protocol::metadata::{Attributes, NewNode, NodeKind};

/// The minimum amount by which a new ctime exceeds the inode's previous ctime. If two responses have the same data
/// version, a client uses the ctime to decide which response is newer.
pub const TICK: Duration = Duration::from_nanos(1);

/// Permission bits, without suid, sgid and sticky.
const PERMISSION_BITS: u32 = 0o777;

/// Returns the new ctime of an inode that changes at `time`. `before` is the previous ctime. The ctime never moves
/// backward, because clients use it to order the attributes that they receive.
pub fn changed_at(time: Timestamp, before: Timestamp) -> Timestamp {
    if time >= before { time } else { before.plus(TICK) }
}

/// Returns the kind, device number and symlink target of a new inode.
///
/// # Errors
/// Fails if the symlink target is empty, contains a NUL byte, or is too long.
pub fn node_parts(node: &NewNode) -> Result<(NodeKind, u64, Option<&Bytes>), FsError> {
    Ok(match node {
        NewNode::File => (NodeKind::File, 0, None),
        NewNode::Directory => (NodeKind::Directory, 0, None),
        NewNode::Fifo => (NodeKind::Fifo, 0, None),
        NewNode::Socket => (NodeKind::Socket, 0, None),
        NewNode::CharDevice(number) => (NodeKind::CharDevice, *number, None),
        NewNode::BlockDevice(number) => (NodeKind::BlockDevice, *number, None),
        NewNode::Symlink(target) if target.is_empty() || target.contains(&0) => return Err(FsError::Invalid),
        NewNode::Symlink(target) if target.len() > SYMLINK_MAX_BYTES => return Err(FsError::NameTooLong),
        NewNode::Symlink(target) => (NodeKind::Symlink, 0, Some(target)),
    })
}

/// Returns the link count of a newly created inode.
pub fn first_links(kind: NodeKind) -> u32 {
    if kind == NodeKind::Directory { 2 } else { 1 }
}

/// Returns the mode and group of an inode that is created in a directory with the given mode and group. In a setgid
/// directory, new inodes inherit the group, and new subdirectories also inherit the setgid bit.
pub fn inherited((parent_mode, parent_gid): (u32, u32), kind: NodeKind, (mode, gid): (u32, u32)) -> (u32, u32) {
    match (parent_mode & SETGID != 0, kind) {
        (false, _) => (mode, gid),
        (true, NodeKind::Directory) => (mode | SETGID, parent_gid),
        (true, _) => (mode, parent_gid),
    }
}

/// Returns the mode and the ACLs of a new inode that is not a symlink. `default` is the default ACL of the parent
/// directory. The umask applies only if there is no such ACL.
pub fn permissions(
    default: Option<PosixAcl>,
    kind: NodeKind,
    mode: u32,
    umask: u32,
) -> (u32, Vec<(AclKind, PosixAcl)>) {
    let Some(default) = default else { return (mode & !(umask & PERMISSION_BITS), Vec::new()) };
    let access = default.inherited(mode);
    let mode = mode & !PERMISSION_BITS | access.permission_bits();
    let access = (!access.is_minimal()).then_some((AclKind::Access, access));
    let default = (kind == NodeKind::Directory).then_some((AclKind::Default, default));
    (mode, access.into_iter().chain(default).collect())
}

/// The attributes of a directory that depend on its entries.
#[derive(Debug)]
pub struct DirectoryFields<'d> {
    /// The number of entries.
    pub size: &'d mut u64,
    /// The link count, which is 2 plus the number of subdirectories.
    pub links: &'d mut u32,
    /// The time when an entry was last added or removed.
    pub mtime: &'d mut Timestamp,
    /// The ctime. Adding or removing an entry sets the ctime to the new mtime or a later time.
    pub ctime: &'d mut Timestamp,
    /// A counter that increases whenever an entry is added or removed.
    pub data_version: &'d mut DataVersion,
}

impl DirectoryFields<'_> {
    /// Updates the attributes for a new entry of this kind. Returns `None`, and changes nothing, if a counter would
    /// overflow.
    pub fn added(self, kind: NodeKind, time: Timestamp) -> Option<()> {
        let (entries, directories) = (self.size.checked_add(1)?, self.links.checked_add(is_directory(kind))?);
        self.changed(entries, directories, time);
        Some(())
    }

    /// Updates the attributes for a removed entry of this kind. Returns `None`, and changes nothing, if a counter would
    /// underflow.
    pub fn removed(self, kind: NodeKind, time: Timestamp) -> Option<()> {
        let (entries, directories) = (self.size.checked_sub(1)?, self.links.checked_sub(is_directory(kind))?);
        self.changed(entries, directories, time);
        Some(())
    }

    fn changed(self, size: u64, links: u32, time: Timestamp) {
        (*self.size, *self.links, *self.mtime) = (size, links, time);
        *self.ctime = changed_at(time, *self.ctime);
        self.data_version.0 += 1;
    }
}

fn is_directory(kind: NodeKind) -> u32 {
    u32::from(kind == NodeKind::Directory)
}

impl Attributes {
    /// Returns the attributes of a directory that depend on its entries.
    pub fn directory_fields(&mut self) -> DirectoryFields<'_> {
        let Self { size, links, mtime, ctime, data_version, .. } = self;
        DirectoryFields { size, links, mtime, ctime, data_version }
    }
}
