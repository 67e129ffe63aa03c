//! The kernel's table of mounts, as this process sees it. It needs no answer of the mounts themselves.

use std::io;
use std::path::Path;

/// The type of a Cairn mount in the table.
pub(crate) const CAIRN: &str = "fuse.cairn";

/// A mount in the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableEntry {
    /// The number of its device: `MAJOR:MINOR`.
    pub(crate) device: String,
    /// Nothing can be written there.
    pub(crate) is_read_only: bool,
    /// Reads change no access times.
    pub(crate) is_noatime: bool,
    /// Whose process serves it, if it is one of FUSE; else root.
    pub(crate) user: u32,
    /// The type of its file system.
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

/// What is mounted at a path. None: nothing is. `path`: absolute, without symlinks.
pub(crate) fn find(path: &Path) -> io::Result<Option<TableEntry>> {
    Ok(find_in(&std::fs::read_to_string("/proc/self/mountinfo")?, path))
}

/// Whether a device is mounted anywhere that this process sees.
pub fn has(device: &str) -> io::Result<bool> {
    let table = std::fs::read_to_string("/proc/self/mountinfo")?;
    Ok(table.lines().any(|line| line.split(' ').nth(2) == Some(device)))
}

/// What was mounted last is on top.
fn find_in(table: &str, path: &Path) -> Option<TableEntry> {
    let lines = table.lines().rev().map(|line| line.split(' ').collect::<Vec<_>>());
    let mut here = lines.filter(|fields| fields.get(4).is_some_and(|at| unescape(at) == path.to_string_lossy()));
    let fields = here.next()?;
    // Options of this mount, and behind the type and the source those of its file system, which others may share.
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

/// Space, tab, newline and backslash are octal in the kernel's table.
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
