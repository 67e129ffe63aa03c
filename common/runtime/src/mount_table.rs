//! Reads the kernel's mount table, whose format proc_pid_mountinfo(5) describes. Nothing here sends a request to a
//! mounted file system, so nothing waits for a client that has died.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, makedev};

/// The table of the calling thread's mount namespace. The kernel signals this file whenever the table changes.
pub const PATH: &str = "/proc/thread-self/mountinfo";
/// The file system type of a Cairn mount.
pub const CAIRN: &str = "fuse.cairn";

/// A line of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The ID of the mount.
    pub id: u64,
    /// The device number as `MAJOR:MINOR`, which all mounts of one file system share.
    pub device: String,
    /// The directory of the file system that the mount shows, which is `/` except for some bind mounts.
    pub root: PathBuf,
    /// The mount point.
    pub path: PathBuf,
    /// The options of this mount, separated by commas.
    pub options: String,
    /// The file system type.
    pub kind: String,
    /// The source, such as `/dev/sdb1`.
    pub source: OsString,
    /// The options that all mounts of the file system share, separated by commas.
    pub shared_options: String,
}

impl Mount {
    /// Parses a line. Paths are bytes, and need not be UTF-8.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let [id, _, device, root, path, options, ref rest @ ..] = fields[..] else { return None };
        let [_, kind, source, shared, ..] = rest[rest.iter().position(|field| *field == b"-")?..] else { return None };
        let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
        Some(Self {
            id: text(id).parse().ok()?,
            device: text(device),
            root: unescape(root).into(),
            path: unescape(path).into(),
            options: text(options),
            kind: text(kind),
            source: unescape(source),
            shared_options: text(shared),
        })
    }

    /// Returns whether this is a mount of a Cairn cluster.
    pub fn is_cairn(&self) -> bool {
        self.kind == CAIRN
    }

    /// Returns the device number in the form of `st_dev`.
    pub fn device_number(&self) -> Option<u64> {
        let (major, minor) = self.device.split_once(':')?;
        Some(makedev(major.parse().ok()?, minor.parse().ok()?))
    }

    /// Returns whether this mount has an option, such as `noatime`.
    pub fn has_option(&self, wanted: &str) -> bool {
        self.options.split(',').any(|option| option == wanted)
    }

    /// Returns whether the file system has an option, such as `sync`.
    pub fn has_shared_option(&self, wanted: &str) -> bool {
        self.shared_options.split(',').any(|option| option == wanted)
    }

    /// Returns whether this mount or its whole file system is read-only.
    pub fn is_read_only(&self) -> bool {
        self.has_option("ro") || self.has_shared_option("ro")
    }

    /// Returns the user whose process serves a FUSE mount. For other mounts this is root.
    pub fn user(&self) -> u32 {
        self.shared_options.split(',').find_map(|option| option.strip_prefix("user_id=")?.parse().ok()).unwrap_or(0)
    }
}

/// Parses a whole table.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect()
}

/// Returns all mounts, oldest first.
pub fn all() -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read(PATH)?))
}

/// Returns the topmost mount at a path, which must be absolute and contain no symlinks.
pub fn at(path: &Path) -> io::Result<Option<Mount>> {
    Ok(topmost(all()?, path))
}

/// Returns the mount that contains a path.
pub fn containing(path: &Path) -> io::Result<Option<Mount>> {
    let (path, mounts) = (real_path(path)?, all()?);
    Ok(path.ancestors().find_map(|above| mounts.iter().rfind(|mount| mount.path == above)).cloned())
}

fn topmost(mounts: Vec<Mount>, path: &Path) -> Option<Mount> {
    mounts.into_iter().rfind(|mount| mount.path == path)
}

/// Returns whether a device is mounted anywhere.
pub fn has_device(device: &str) -> io::Result<bool> {
    Ok(all()?.iter().any(|mount| mount.device == device))
}

/// Resolves a path without sending a request to the file system that is mounted there.
pub fn real_path(path: &Path) -> io::Result<PathBuf> {
    let opened = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    std::fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))
}

/// Returns the content of `/etc/fstab`, which is empty if the file does not exist.
pub fn read_fstab() -> io::Result<Vec<u8>> {
    match std::fs::read("/etc/fstab") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read,
    }
}

/// Decodes a field of the table or of fstab, in which a backslash and three octal digits stand for a byte.
pub fn unescape(mut field: &[u8]) -> OsString {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        let (byte, rest) = match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                ((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'), rest)
            }
            [byte, rest @ ..] => (*byte, rest),
            [] => return OsString::from_vec(bytes),
        };
        bytes.push(byte);
        field = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_mount_at_a_path_counts() {
        let table = b"22 1 8:1 /sub / rw - ext4 /dev/sda1 rw\n\
            30 22 0:50 / /mnt/a\\040b rw - fuse.cairn cairn rw\n\
            31 22 0:51 / /mnt/a\\040b ro,noatime - fuse.cairn work:/a\\040b rw,user_id=1000,group_id=1000\n\
            32 22 0:52 / /mnt/c rw,relatime shared:1 master:2 - fuse.cairn cairn ro,user_id=0\n";
        let at = |path: &str| topmost(parse(table), Path::new(path));
        let [root, upper, other] = ["/", "/mnt/a b", "/mnt/c"].map(|path| at(path).unwrap());
        let summary = |mount: &Mount| (mount.id, mount.is_read_only(), mount.has_option("noatime"), mount.user());
        assert_eq!([summary(&upper), summary(&other)], [(31, true, true, 1000), (32, true, false, 0)]);
        assert_eq!((&*upper.device, upper.device_number()), ("0:51", Some(makedev(0, 51))));
        assert!(upper.source == "work:/a b" && upper.root == Path::new("/") && upper.is_cairn());
        assert!(root.kind == "ext4" && root.root == Path::new("/sub") && !root.is_cairn() && !root.is_read_only());
        assert!(other.has_option("relatime") && other.has_shared_option("user_id=0"));
        assert!(!other.has_option("atime") && !other.has_option("ro"));
        assert_eq!([at("/mnt"), at("/mnt/a")], [None, None]);
    }

    #[test]
    fn paths_are_bytes_and_an_incomplete_line_is_no_mount() {
        let line = b"31 22 0:51 / /a\\040-\\040\\134040\xff\\400\\04 ro shared:1 - tmpfs  r";
        let mount = Mount::parse(line).unwrap();
        assert_eq!(mount.path.into_os_string().into_vec(), b"/a - \\040\xff\\400\\04");
        assert!(mount.source.is_empty());
        assert!((0..line.len() - 1).all(|end| Mount::parse(&line[..end]).is_none()));
    }
}
