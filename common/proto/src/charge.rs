//! What an inode adds to the usage of a directory. The metadata servers and the clients use the same formula.

use crate::inode_flags::is_hidden_xattr;
use crate::protocol::metadata::NodeKind;

/// The attribute with which the CSI driver marks a volume. Only privileged processes can read or change the attributes
/// in the namespace `trusted`.
pub const VOLUME_XATTR: &str = "trusted.cairn.volume";

/// Returns the bytes that a file's data counts as. The allocated size is rounded up as `st_blocks` is.
pub fn of_data(allocated: u64) -> u64 {
    allocated.div_ceil(512).saturating_mul(512)
}

/// Returns the bytes that the target of a symbolic link counts as, or 0 for any other inode.
pub fn of_target(kind: NodeKind, size: u64) -> u64 {
    if kind == NodeKind::Symlink { size } else { 0 }
}

/// Returns the bytes that an extended attribute or an ACL counts as. Flags, the label of an
/// S3 object and the mark of a volume are free, because they are Cairn's own short records.
pub fn of_xattr(name: &[u8], value_bytes: usize) -> u64 {
    if is_hidden_xattr(name) || name == VOLUME_XATTR.as_bytes() { 0 } else { (name.len() + value_bytes) as u64 }
}
