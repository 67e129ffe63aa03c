//! Directories that one mount moves while a program of the other is in them, and directories that two mounts move
//! into each other.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Barrier;

use cairn_cluster_tests::harness::size;

use super::Case2;
use super::seen::{Seen, code};
use super::sys::{file, ignore, in_child, mkdir, rename};
use crate::calls::remaining_entries;

pub(super) const CASES_OF_TWO: &[(&str, Case2)] =
    &[("moved on one mount, used on the other", used_while_moved), ("moved into each other", into_each_other)];

fn inode(path: impl AsRef<Path>) -> io::Result<u64> {
    fs::metadata(path).map(|found| found.ino())
}

fn used_while_moved(seen: &mut Seen, one: &Path, two: &Path) {
    for name in ["old", "new", "old/inner", "old/inner/below"] {
        mkdir(one.join(name), 0o755).expect("mkdir");
    }
    ignore(file(one.join("old/inner/file"), b"text"));
    let (old, new) = (inode(one.join("old")).expect("stat"), inode(one.join("new")).expect("stat"));
    let which = |found: io::Result<u64>| match found {
        Ok(inode) if inode == old => "old".to_owned(),
        Ok(inode) if inode == new => "new".to_owned(),
        other => code(other),
    };
    in_child(seen, "the end", &two.join("old/inner"), |seen| {
        ignore(inode("below").expect("stat"));
        rename(one.join("old/inner"), one.join("new/inner"), 0).expect("rename");
        seen.is("dot dot at once", which(inode("..")));
        let listing = remaining_entries(&File::open(".").expect("open")).expect("getdents64");
        let told = listing.iter().find(|entry| entry.name == "..").map(|entry| entry.inode);
        seen.is("dot dot in a listing", which(told.ok_or_else(|| io::ErrorKind::NotFound.into())));
        seen.got("a file in it", fs::read_to_string("file"));
        seen.code("create", fs::write("made", b""));
        seen.code("what was made, at its new place", fs::metadata(one.join("new/inner/made")));
        seen.code("its old name", fs::metadata(two.join("old/inner")));
        seen.code("its new name", fs::metadata(two.join("new/inner")));
        seen.is("dot dot when the new name was used", which(inode("..")));
        seen.is("dot dot from below", which(inode("below/../..")));
        let path = std::env::current_dir().expect("getcwd");
        seen.is("the working directory", path.strip_prefix(two).map_or("elsewhere".into(), Path::to_string_lossy));
    });
}

/// At most one of two such moves may be made, whichever mount asks: the other would cut both off from the root.
fn into_each_other(seen: &mut Seen, one: &Path, two: &Path) {
    let (mut moved_once, mut whole) = (0, 0);
    for round in 0..size(10, 40, 40) {
        let folder = one.join(round.to_string());
        for name in ["", "a", "b", "a/x", "b/y"] {
            mkdir(folder.join(name), 0o755).expect("mkdir");
        }
        let start = Barrier::new(2);
        let moves = |root: &Path, from: &str, to: &str| {
            let root = root.join(round.to_string());
            start.wait();
            code(rename(root.join(from), root.join(to), 0))
        };
        let (first, second) = std::thread::scope(|scope| {
            let first = scope.spawn(|| moves(one, "a", "b/y/a"));
            let second = moves(two, "b", "a/x/b");
            (first.join().expect("a rename"), second)
        });
        let refused = |text: &str| ["EINVAL", "ENOENT"].contains(&text);
        moved_once += usize::from((first == "ok" && refused(&second)) || (second == "ok" && refused(&first)));
        whole += usize::from(directories_below(&folder) == 4 && directories_below(&two.join(round.to_string())) == 4);
    }
    seen.is("rounds in which one of two was moved", moved_once);
    seen.is("rounds after which all are there", whole);
}

fn directories_below(folder: &Path) -> usize {
    let entries = fs::read_dir(folder).expect("readdir");
    entries.map(|entry| 1 + directories_below(&entry.expect("entry").path())).sum()
}
