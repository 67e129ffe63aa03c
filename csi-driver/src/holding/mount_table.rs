//! Reads and changes the kernel's mount table. Nothing here sends a request to a mounted file system, so nothing waits
//! for a mount process that has died.

use std::io;
use std::path::Path;

pub(crate) use cairn_runtime::mount_table::{Mount, all, at};
use rustix::mount::{UnmountFlags, unmount};

use crate::handles::escape;

/// Returns whether a mount shows the volume with this handle.
pub(crate) fn is_of(mount: &Mount, id: &str) -> bool {
    mount.is_cairn() && mount.source == source_for(id).as_str()
}

/// Returns the source that the mounts of a volume have in the table.
pub(crate) fn source_for(id: &str) -> String {
    escape(id)
}

/// Removes a mount. Its open files, and the other mounts of its file system, continue to work.
pub(crate) async fn detach(path: &Path) -> io::Result<()> {
    remove(path, UnmountFlags::empty()).await
}

/// Removes a mount and ends its FUSE connection. All calls on any mount of the file system then fail at once.
pub(crate) async fn abort(path: &Path) -> io::Result<()> {
    remove(path, UnmountFlags::FORCE).await
}

async fn remove(path: &Path, flags: UnmountFlags) -> io::Result<()> {
    let (path, flags) = (path.to_owned(), flags | UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
    // Removing the last mount of a file system waits for its dirty pages.
    Ok(cairn_runtime::blocking::run(move || unmount(&path, flags)).await??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cairn_mount_belongs_to_a_volume() {
        let mount = Mount::parse(b"31 22 0:51 / /a ro - fuse.cairn my%20data rw,user_id=0").unwrap();
        assert!(is_of(&mount, "my data") && !is_of(&mount, "my"));
        assert!(!is_of(&Mount::parse(b"22 1 8:1 / / rw - ext4 data rw").unwrap(), "data"));
    }
}
