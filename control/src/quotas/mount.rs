//! Reads the usage of directories from the extended attributes of a mount. This needs no certificate, and the kernel
//! decides what the user may see.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client::xattrs::usage;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::{ShellPath, escape_invalid};
use cairn_proto::protocol::quotas::{DirectoryUsage, Quota, Usage};
use rustix::io::Errno;

use super::{DirectoryView, Unreadable};
use crate::admin::path_bytes;
use crate::error::{ControlError, FileContext};
use crate::paths::OnMount;

/// Returns the view of a directory, and if `lists` is set, its readable subdirectories in the order of their paths.
pub(super) fn read(place: &OnMount, lists: bool) -> Result<(DirectoryView, Vec<DirectoryUsage>), ControlError> {
    let OnMount { directory, origin, .. } = place;
    let failed = |error: io::Error| {
        ControlError::failed(format!("cannot read the usage of {}", ShellPath(directory)), why(&error))
    };
    let (top, shown) = (directory.metadata().map_err(failed)?, place.in_cluster().unwrap_or_else(|| directory.clone()));
    let usage = usage_of(directory).map_err(failed)?;
    // A mount hides the inode number of its root.
    let inode = if top.ino() == InodeId::ROOT.0 { origin.root.0 } else { top.ino() };
    let mut view = DirectoryView::of(&described(inode, &shown, usage));
    let mut below = Vec::new();
    for name in if lists { subdirectories(directory).doing("list", directory)? } else { Vec::new() } {
        let (local, shown) = (directory.join(&name), shown.join(&name));
        let found = local.symlink_metadata().and_then(|found| match found.dev() == top.dev() {
            true => Ok(described(found.ino(), &shown, usage_of(&local)?)),
            false => Err(io::Error::other("another file system is mounted there")),
        });
        match found {
            Ok(found) => below.push(found),
            // The directory has been removed since the listing.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle) => {}
            Err(error) => {
                view.unreadable.push(Unreadable { path: escape_invalid(&path_bytes(&shown)), reason: why(&error) });
            }
        }
    }
    Ok((view, below))
}

fn described(inode: u64, path: &Path, (used, quota): (Usage, Quota)) -> DirectoryUsage {
    DirectoryUsage { directory: InodeId(inode), path: Some(path_bytes(path)), used, quota }
}

fn subdirectories(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut names = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            names.push(entry.file_name().into());
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the usage and the quota of a directory.
fn usage_of(directory: &Path) -> io::Result<(Usage, Quota)> {
    let mut value = [0_u8; 1024];
    let length = rustix::fs::lgetxattr(directory, usage::ALL, &mut value[..])?;
    let found = usage::parse(&String::from_utf8_lossy(&value[..length]));
    found.ok_or_else(|| io::Error::other("the mount's response is not a usage"))
}

fn why(error: &io::Error) -> String {
    match Errno::from_io_error(error) {
        Some(Errno::ACCESS) => "you lack the permission to read it".to_owned(),
        Some(Errno::NODATA | Errno::OPNOTSUPP) => {
            "the mount does not show it. That applies to snapshots and the trash".to_owned()
        }
        _ => error.to_string(),
    }
}
