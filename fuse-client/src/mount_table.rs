//! Reads the kernel's mount table as this process sees it. Reading the table sends no request to the mounted file
//! systems.

use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

/// The file system type of a Cairn mount in the table.
pub(crate) const CAIRN: &str = "fuse.cairn";

/// A mount in the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableEntry {
    /// The device number, as `MAJOR:MINOR`.
    pub(crate) device: String,
    /// Whether the mount is read-only.
    pub(crate) is_read_only: bool,
    /// Whether reads leave access times unchanged.
    pub(crate) is_noatime: bool,
    /// The user whose process serves a FUSE mount. For other mounts this is root.
    pub(crate) user: u32,
    /// The file system type.
    pub(crate) kind: String,
    /// The options of the mount and of its file system, separated by commas.
    pub(crate) options: String,
}

impl TableEntry {
    /// Returns whether the kernel shows this option.
    pub(crate) fn has_option(&self, wanted: &str) -> bool {
        self.options.split(',').any(|option| option == wanted)
    }
}

/// Resolves a path without sending a request to the file system that is mounted there. That file system may be dead.
pub fn real_path(path: &Path) -> io::Result<PathBuf> {
    let opened = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    std::fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))
}

/// Returns the mount at a path, or `None` if nothing is mounted there. `path` must be absolute and contain no symlinks.
pub(crate) fn find(path: &Path) -> io::Result<Option<TableEntry>> {
    Ok(find_in(&std::fs::read_to_string("/proc/self/mountinfo")?, path))
}

/// Returns whether a device is mounted anywhere that this process can see.
pub fn has(device: &str) -> io::Result<bool> {
    let table = std::fs::read_to_string("/proc/self/mountinfo")?;
    Ok(table.lines().any(|line| line.split(' ').nth(2) == Some(device)))
}

/// Returns the topmost mount at a path, which is the most recent mount there.
fn find_in(table: &str, path: &Path) -> Option<TableEntry> {
    let lines = table.lines().rev().map(|line| line.split(' ').collect::<Vec<_>>());
    let mut here = lines.filter(|fields| fields.get(4).is_some_and(|at| unescape(at) == path.to_string_lossy()));
    let fields = here.next()?;
    // A line contains the options of the mount and, after the type and the source, the options of the mounted file
    // system. Other mounts of the same file system share the file system's options.
    let (own, shared) = (fields.get(5)?, fields.last()?);
    let user = shared.split(',').find_map(|option| option.strip_prefix("user_id=")?.parse().ok());
    Some(TableEntry {
        device: (*fields.get(2)?).to_owned(),
        is_read_only: [own, shared].iter().any(|options| options.split(',').any(|option| option == "ro")),
        is_noatime: own.split(',').any(|option| option == "noatime"),
        user: user.unwrap_or(0),
        kind: (*fields.iter().skip_while(|field| **field != "-").nth(1)?).to_owned(),
        options: format!("{own},{shared}"),
    })
}

/// Decodes the octal escapes that the kernel's table uses for space, tab, newline and backslash.
pub(crate) fn unescape(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_mount_at_a_path_counts() {
        let table = "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            30 22 0:50 / /mnt/a\\040b rw - fuse.cairn cairn rw\n\
            31 22 0:51 / /mnt/a\\040b ro,noatime - fuse.cairn work:/a\\040b rw,user_id=1000,group_id=1000\n\
            32 22 0:52 / /mnt/c rw,relatime shared:1 - fuse.cairn cairn ro,user_id=0\n";
        let at = |path: &str| find_in(table, Path::new(path));
        let summary = |entry: TableEntry| (entry.device, entry.is_read_only, entry.is_noatime, entry.user);
        assert_eq!(at("/mnt/a b").map(summary), Some(("0:51".into(), true, true, 1000)));
        assert_eq!(at("/mnt/c").map(summary), Some(("0:52".into(), true, false, 0)));
        let (root, cairn) = (at("/").unwrap(), at("/mnt/c").unwrap());
        assert_eq!([root.kind.as_str(), cairn.kind.as_str()], ["ext4", CAIRN]);
        assert!(cairn.has_option("relatime") && cairn.has_option("user_id=0") && !cairn.has_option("atime"));
        assert_eq!(at("/mnt"), None);
    }
}
