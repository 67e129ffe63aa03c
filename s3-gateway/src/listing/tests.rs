//! Compares listings of random trees with the sorted keys of those trees.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::publication::ScannedEntry;
use futures::executor::block_on;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use s3s::{S3Error, S3ErrorCode};
use tokio::time::Instant;

use super::tree::Tree;
use super::walk::EXAMINED_ENTRIES;
use super::{Selection, list, list_reachable};
use crate::failure::Result;
use crate::store::label::{DELETED, EXPLICIT, IMPLICIT};

/// Characters on both sides of the slash.
const CHARACTERS: [&str; 7] = ["a", "b", "-", ".", "0", "é", " "];

struct Memory {
    /// The entries of each directory. The index is the inode number.
    directories: Vec<BTreeMap<Vec<u8>, ScannedEntry>>,
    keys: BTreeSet<String>,
    page_entries: usize,
    scanned: AtomicUsize,
    is_overdue: bool,
}

fn attributes(inode: usize, kind: NodeKind) -> Attributes {
    let (time, inode) = (Timestamp { seconds: 0, nanos: 0 }, InodeId(inode as u64));
    Attributes {
        inode,
        kind,
        mode: 0o755,
        links: 1,
        uid: 0,
        gid: 0,
        device: 0,
        size: 0,
        allocated: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        data_version: DataVersion(0),
        xattrs: Default::default(),
    }
}

fn text(random: &mut StdRng, most: usize) -> String {
    (0..random.random_range(1..=most)).map(|_| *CHARACTERS.choose(random).unwrap()).collect()
}

impl Memory {
    fn new(page_entries: usize) -> Self {
        let (directories, keys, scanned) = (vec![BTreeMap::new()], BTreeSet::new(), AtomicUsize::new(0));
        Self { directories, keys, page_entries, scanned, is_overdue: true }
    }

    /// Adds an entry, and returns its inode number if the name was valid and unused.
    fn add(&mut self, directory: usize, name: &[u8], kind: NodeKind, label: Bytes) -> Option<usize> {
        let valid = Name::new(name.to_vec()).ok().filter(|_| !self.directories[directory].contains_key(name))?;
        let inode = self.directories.len();
        self.directories.push(BTreeMap::new());
        let entry = ScannedEntry { name: valid, attributes: attributes(inode, kind), label };
        self.directories[directory].insert(name.to_vec(), entry);
        Some(inode)
    }

    fn fill(&mut self, random: &mut StdRng, directory: usize, path: &str, depth: usize) {
        for _ in 0..random.random_range(0..[16, 7, 4, 3][depth]) {
            let name = text(random, 3);
            match random.random_range(0..10) {
                0 => drop(self.add(directory, name.as_bytes(), NodeKind::Symlink, Bytes::new())),
                1 => drop(self.add(directory, &[name.as_bytes(), b"\xff"].concat(), NodeKind::Fifo, Bytes::new())),
                2..6 if depth < 3 => {
                    let label = [EXPLICIT, IMPLICIT, DELETED, Bytes::new()].choose(random).unwrap().clone();
                    let path = format!("{path}{name}/");
                    let Some(child) = self.add(directory, name.as_bytes(), NodeKind::Directory, label.clone()) else {
                        continue;
                    };
                    self.fill(random, child, &path, depth + 1);
                    let has_keys = self.keys.range(path.clone()..).next().is_some_and(|key| key.starts_with(&path));
                    if label == EXPLICIT || self.directories[child].is_empty() {
                        self.keys.insert(path);
                    } else if !has_keys {
                        // A directory without any key would appear as a common prefix, which the model cannot tell.
                        self.add(child, b"z", NodeKind::File, Bytes::new());
                        self.keys.insert(path + "z");
                    }
                }
                _ => {
                    if self.add(directory, name.as_bytes(), NodeKind::File, Bytes::new()).is_some() {
                        self.keys.insert(format!("{path}{name}"));
                    }
                }
            }
        }
    }

    /// Returns the keys and common prefixes of all pages, and the number of pages.
    fn list_all(&self, selection: &Selection<'_>) -> (Vec<String>, usize) {
        let (mut all, mut after) = (Vec::new(), selection.after.to_owned());
        for pages in 1.. {
            let page = block_on(list(self, &Selection { after: &after, ..*selection })).unwrap();
            assert!(page.objects.is_sorted_by_key(|listed| &listed.key) && page.prefixes.is_sorted());
            let mut names: Vec<String> =
                page.objects.into_iter().map(|listed| listed.key).chain(page.prefixes).collect();
            assert!(names.len() <= selection.limit);
            names.sort();
            all.extend(names);
            let Some(next) = page.next else { return (all, pages) };
            assert!(next > after, "the pages loop at {next:?}");
            after = next;
        }
        unreachable!()
    }
}

impl Tree for Memory {
    async fn directory(&self, path: &str) -> Result<Option<(Attributes, Bytes)>> {
        let root = (attributes(0, NodeKind::Directory), Bytes::new());
        Ok(path.split_terminator('/').try_fold(root, |(directory, _), name| {
            let entry = self.directories[directory.inode.0 as usize].get(name.as_bytes())?;
            (entry.attributes.kind == NodeKind::Directory).then(|| (entry.attributes, entry.label.clone()))
        }))
    }

    async fn entries(
        &self,
        directory: InodeId,
        from: Bytes,
        limit: usize,
    ) -> Result<Option<(Vec<ScannedEntry>, bool)>> {
        assert!(limit > 0);
        let mut rest = self.directories[directory.0 as usize].range(from.to_vec()..).map(|(_, entry)| entry.clone());
        let entries: Vec<_> = rest.by_ref().take(limit.min(self.page_entries)).collect();
        self.scanned.fetch_add(entries.len().max(1), Ordering::Relaxed);
        Ok(Some((entries, rest.next().is_none())))
    }

    async fn may_list(&self, directory: &Attributes) -> Result<bool> {
        Ok(directory.mode != 0)
    }

    fn is_always_object(&self, label: &[u8]) -> bool {
        label == EXPLICIT
    }

    fn is_overdue(&self, _: Instant) -> bool {
        self.is_overdue
    }
}

#[test]
fn listings_equal_the_sorted_keys() {
    let mut compared = 0;
    for seed in 0..600 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut tree = Memory::new(random.random_range(1..8));
        tree.fill(&mut random, 0, "", 0);
        let keys: Vec<&String> = tree.keys.iter().collect();
        for _ in 0..30 {
            let mut near_a_key = || {
                let key = keys.choose(&mut random).map_or("", |key| key.as_str());
                let beginning: String = key.chars().take(random.random_range(0..8)).collect();
                [String::new(), beginning.clone(), beginning + &text(&mut random, 2)]
                    .choose(&mut random)
                    .unwrap()
                    .clone()
            };
            let (prefix, after) = (near_a_key(), near_a_key());
            let delimiter = *["", "", "/", "/", "-", "a", "a/", "/a", "é"].choose(&mut random).unwrap();
            let limit = *[1, 2, 3, 7, 1000].choose(&mut random).unwrap();
            let shown = |key: &str| {
                let at = key[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty());
                key[..at.map_or(key.len(), |at| prefix.len() + at + delimiter.len())].to_owned()
            };
            let selected = keys.iter().filter(|key| key.starts_with(&prefix)).map(|key| shown(key));
            let expected: BTreeSet<String> = selected.filter(|shown| *shown > after).collect();
            let (listed, _) = tree.list_all(&Selection { prefix: &prefix, delimiter, after: &after, limit });
            compared += listed.len();
            assert_eq!(listed, Vec::from_iter(expected), "seed {seed}: {prefix:?} {delimiter:?} {after:?} {limit}");
        }
    }
    assert!(compared > 50_000, "only {compared} keys were compared");
}

#[test]
fn a_page_reads_little_of_a_large_directory() {
    let mut tree = Memory::new(1000);
    for number in 0..30_000 {
        tree.add(0, format!("k{}-{number:05}", number / 10_000).as_bytes(), NodeKind::File, Bytes::new());
    }
    for (prefix, delimiter, after, found) in
        [("", "", "k1-15000", 10), ("k2-2500", "/", "", 10), ("", "-", "", 3), ("", "", "k0/x", 10), ("j", "", "", 0)]
    {
        tree.scanned.store(0, Ordering::Relaxed);
        let page = block_on(list(&tree, &Selection { prefix, delimiter, after, limit: 10 })).unwrap();
        assert_eq!(page.objects.len() + page.prefixes.len(), found);
        assert!(tree.scanned.load(Ordering::Relaxed) < 50, "{prefix:?} {delimiter:?} {after:?}");
    }
}

#[test]
fn an_overdue_page_fails_instead_of_being_empty() {
    let all = Selection { prefix: "", delimiter: "", after: "", limit: 1000 };
    let with_links = |links| {
        let mut tree = Memory::new(1000);
        for number in 0..links {
            tree.add(0, format!("link{number:05}").as_bytes(), NodeKind::Symlink, Bytes::new());
        }
        tree.add(0, b"z", NodeKind::File, Bytes::new());
        tree
    };
    assert_eq!(with_links(EXAMINED_ENTRIES - 2).list_all(&all), (vec!["z".to_owned()], 1));
    let tree = with_links(EXAMINED_ENTRIES);
    assert!(block_on(list(&tree, &all)).is_err_and(|failure| failure.has_code(&S3ErrorCode::ServiceUnavailable)));
    let page = block_on(list_reachable(&tree, &all)).unwrap();
    assert!(page.objects.is_empty() && page.next.is_some());
}

#[test]
fn no_page_passes_what_cannot_be_listed() {
    for (name, kind, named) in [
        (&b"m-x"[..], NodeKind::Directory, "m-x/"),
        (b"m-\xff", NodeKind::Directory, "m-\u{fffd}/"),
        (b"m-\xff", NodeKind::File, "m-\u{fffd}"),
    ] {
        let mut tree = Memory::new(1000);
        for (name, kind) in [(&b"a"[..], NodeKind::File), (name, kind), (b"z", NodeKind::File)] {
            tree.add(0, name, kind, Bytes::new());
        }
        tree.directories[0].get_mut(name).unwrap().attributes.mode = 0;
        let all = Selection { prefix: "", delimiter: "", after: "", limit: 1000 };
        let first = block_on(list(&tree, &Selection { limit: 1, ..all })).unwrap();
        assert_eq!(first.next.as_deref(), Some("a"));
        for after in ["", "a"] {
            let error = S3Error::from(block_on(list(&tree, &Selection { after, ..all })).err().unwrap());
            assert!(error.message().unwrap().contains(named), "{error}");
        }
        assert_eq!(tree.list_all(&Selection { delimiter: "-", ..all }).0, ["a", "m-", "z"]);
        assert_eq!(tree.list_all(&Selection { prefix: "a", ..all }).0, ["a"]);
        assert_eq!(tree.list_all(&Selection { after: "n", ..all }).0, ["z"]);
        assert_eq!(block_on(list_reachable(&tree, &all)).unwrap().objects.len(), 2);
    }
}

#[test]
fn a_page_that_has_time_left_ends_early_only_with_an_entry() {
    let mut tree = Memory { is_overdue: false, ..Memory::new(1000) };
    for name in ["a", "b"] {
        for number in 0..3 * EXAMINED_ENTRIES {
            tree.add(0, format!("{name}{number:05}").as_bytes(), NodeKind::Symlink, Bytes::new());
        }
        tree.add(0, format!("{name}z").as_bytes(), NodeKind::File, Bytes::new());
    }
    for (after, first) in [("", "az"), ("az", "bz")] {
        let page = block_on(list(&tree, &Selection { prefix: "", delimiter: "", after, limit: 1000 })).unwrap();
        assert_eq!(Vec::from_iter(page.objects.iter().map(|listed| listed.key.as_str())), [first]);
    }
}
