//! Formats lost changes as plain text, for the manifest in a recovery directory and for the log. Paths are quoted as
//! for a shell, so a file name can neither forge a line nor control a terminal.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::printable::{Printable, ShellPath};
use cairn_proto::protocol::losses::{LossKind, Place};

use super::inventory::Item;

/// The paths of inodes, from the root of the mount.
pub(super) type KnownPaths = BTreeMap<InodeId, Vec<u8>>;

/// The facts that all losses of a report share.
pub(super) struct Manifest {
    pub(super) time: Timestamp,
    pub(super) session: SessionId,
    pub(super) reason: String,
}

const INTRODUCTION: &str = "\
Cairn acknowledged the following changes, but could not store them in the cluster.
Paths start at the mount point. A data file has the lost bytes at their original offsets.
It has data only in the listed ranges, whose ends are exclusive. The rest of it is a hole.
Writing a range back overwrites what others have written there since. Apply it to a copy of the file, and compare.
A memory mapping is saved as whole pages. They also contain bytes that the application did not change, which may be old.
Data that was appended must be appended again, because its offset may now belong to another client's data.
After a loss, you cannot create, link, rename or remove anything on the mount. `sync DIRECTORY` ends that.
`sync FILE` acknowledges a file's loss, after which the file can be renamed, and written through new descriptors.
A program that has the file open must open it again or call fsync. After a lost exclusive lock, end its program.
A lost name may have been a lock. All your changes then fail until you run `sync` on its directory or the mount point.
Each `sync` fails once. No command brings a loss back.
`cairn-mount --list-stops MOUNT_POINT` shows what still stops you.
";

impl Manifest {
    /// Returns the text for some items. Each item comes with the reason why its data is not saved, if there is one.
    pub(super) fn text<'a>(
        &self,
        items: impl Iterator<Item = (&'a Item, Option<&'a String>)>,
        known: &KnownPaths,
    ) -> String {
        let Self { time, session, reason } = self;
        let mut text = format!("{INTRODUCTION}\ntime: {time}\nsession: {session}\nreason: {}\n", Printable(reason));
        for (item, failure) in items {
            text += &format!("\npath: {}\n", path(&item.place, known));
            text.extend(item.inode.map(|inode| format!("inode: {inode}\n")));
            text += &format!("lost: {}\n", item.kind.as_str());
            if item.kind == LossKind::Operation {
                text += &format!("operation: {}\n", operation(item, known));
            }
            if let Some(file) = data_file(item) {
                let ranges = item.content.ranges();
                let ranges: Vec<_> = ranges.iter().map(|range| format!("{}-{}", range.start, range.end)).collect();
                text += &format!("ranges: {}\n", ranges.join(" "));
                text += &match failure {
                    None => format!("data file: {file}\n"),
                    Some(failure) => format!("not saved: {}\n", Printable(failure)),
                };
            }
            if item.content.unsaved_bytes > 0 {
                text += &format!("not saved: {} bytes that the client no longer had\n", item.content.unsaved_bytes);
            }
        }
        text
    }
}

/// Returns the name of the file that holds an item's data, or `None` if the item has no data to save.
pub(super) fn data_file(item: &Item) -> Option<String> {
    let has_data = item.content.writes.iter().any(|(_, bytes)| !bytes.is_empty());
    item.inode.filter(|_| has_data).map(|inode| format!("{inode}.data"))
}

/// Returns a path from the root of the mount. If its beginning is unknown, it begins with an inode number.
pub(super) fn path(place: &Place, known: &KnownPaths) -> String {
    let quoted = |path: &[u8]| ShellPath(Path::new(OsStr::from_bytes(path))).to_string();
    let start = if place.inode == InodeId::ROOT { Some(&[][..]) } else { known.get(&place.inode).map(Vec::as_slice) };
    match start {
        Some([]) if place.below.is_empty() => "/".to_owned(),
        Some(start) => quoted(&[start, &place.below].concat()),
        None if place.below.is_empty() => format!("<inode {}>", place.inode),
        None => format!("<inode {}>{}", place.inode, quoted(&place.below)),
    }
}

/// Describes a lost operation.
pub(super) fn operation(item: &Item, known: &KnownPaths) -> String {
    match &item.target {
        Some(target) => format!("{} {}", item.operation, path(target, known)),
        None => item.operation.clone(),
    }
}
