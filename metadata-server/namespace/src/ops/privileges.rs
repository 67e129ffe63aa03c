//! Clears the setuid and setgid bits and the capabilities of a file when its contents or owner change.

use cairn_proto::ids::InodeId;
use cairn_proto::mode::{self, CAPABILITY_XATTR};

use super::xattr;
use crate::records::Inode;
use crate::state::State;
use crate::storage::StorageError;

/// Clears the privileges. Call this before storing the inode. `clear_suid_sgid` is true if the process that makes the
/// change lacks CAP_FSETID.
pub(super) fn clear(
    state: &mut State<'_, '_>,
    id: InodeId,
    inode: &mut Inode,
    clear_suid_sgid: bool,
) -> Result<(), StorageError> {
    if inode.is_directory() {
        return Ok(());
    }
    if clear_suid_sgid {
        inode.mode = mode::after_write(inode.mode);
    }
    xattr::take(state, id, inode, CAPABILITY_XATTR).map(|_| ())
}
