//! Reads and changes the kernel's mount table. Nothing here sends a request to a mounted file system, so nothing waits
//! for a mount process that has died.

use std::io;
use std::path::{Path, PathBuf};

use rustix::mount::{UnmountFlags, unmount};

use crate::handles::escape;

/// A line of `/proc/self/mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    /// The device number, which all mounts of one FUSE connection share.
    pub(crate) device: String,
    /// Whether the mount shows the root of its file system, and not a subdirectory.
    pub(crate) shows_root: bool,
    pub(crate) path: PathBuf,
    /// The options of this mount, separated by commas.
    options: String,
    /// The source, if this is a Cairn mount.
    source: Option<String>,
}

impl Mount {
    pub(crate) fn has_option(&self, wanted: &str) -> bool {
        self.options.split(',').any(|option| option == wanted)
    }

    /// Returns whether the mount shows the volume with this handle.
    pub(crate) fn is_of(&self, id: &str) -> bool {
        self.source == Some(source_for(id))
    }

    fn parse(line: &str) -> Option<Self> {
        let (own, shared) = line.split_once(" - ")?;
        let (own, mut shared) = (Vec::from_iter(own.split(' ')), shared.split(' '));
        let [_, _, device, root, path, options, ..] = own[..] else { return None };
        let path = path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\");
        let source = (shared.next()? == "fuse.cairn").then(|| shared.next()).flatten().map(str::to_owned);
        Some(Self {
            device: device.into(),
            shows_root: root == "/",
            path: path.into(),
            options: options.into(),
            source,
        })
    }
}

/// Returns the source that the mounts of a volume have in the table.
pub(crate) fn source_for(id: &str) -> String {
    escape(id)
}

/// Returns all mounts, oldest first.
pub(crate) fn all() -> io::Result<Vec<Mount>> {
    Ok(String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?).lines().filter_map(Mount::parse).collect())
}

/// Returns the topmost mount at a path that contains no symbolic links.
pub(crate) fn at(path: &Path) -> io::Result<Option<Mount>> {
    Ok(all()?.into_iter().rfind(|mount| mount.path == path))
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
        let line = "31 22 0:51 / /a\\040-\\040\\134040 ro,nosuid shared:1 master:2 - fuse.cairn my%20data rw,user_id=0";
        let mount = Mount::parse(line).unwrap();
        assert_eq!((&*mount.device, &*mount.path, mount.shows_root), ("0:51", Path::new("/a - \\040"), true));
        assert!(mount.has_option("ro") && !mount.has_option("rw") && mount.is_of("my data") && !mount.is_of("my"));
        let other = Mount::parse("22 1 8:1 /sub / rw - ext4 data rw").unwrap();
        assert!(!other.is_of("data") && !other.shows_root);
        for end in 0..line.find(" - fuse").unwrap() {
            assert_eq!(Mount::parse(&line[..end]), None);
        }
    }
}
