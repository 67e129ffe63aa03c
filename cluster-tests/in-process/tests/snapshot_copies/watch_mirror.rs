//! Builds a mirror from the feed alone, while the directory changes at random and the watcher and the leader crash.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use cairn_cluster_tests::harness::Seed;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, RenameMode};
use cairn_testing::size;
use cairn_transfer::watch::{Batch, Exclusion, Feed, Options};

use super::random_changes::RandomChanges;
use super::site::Site;
use super::walk::Walked;
use super::watch::{CLEANUP, Cursor, administered};
use crate::memory_cluster::caller;

#[derive(Default)]
struct Mirror {
    paths: BTreeMap<Vec<u8>, InodeId>,
    inodes: HashMap<InodeId, String>,
    last: Option<Batch>,
    /// Whether the feed leaves out `EXCLUDED`.
    is_partial: bool,
}

const EXCLUDED: [&str; 3] = ["ab/", "./a/c", "*/c/**/a"];

fn is_excluded(path: &[u8], kind: NodeKind) -> bool {
    let names = Vec::from_iter(path.split(|byte| *byte == b'/').map(String::from_utf8_lossy));
    let directories = &names[..names.len() - usize::from(kind != NodeKind::Directory)];
    directories.iter().any(|name| name == "ab")
        || matches!(&names[..], [first, second, rest @ ..]
            if second == "c" && (first == "a" || rest.iter().any(|name| name == "a")))
}

impl Mirror {
    fn describe(
        &self,
        Attributes { inode, kind, mode, uid, gid, size, mtime, data_version, .. }: Attributes,
    ) -> String {
        // Excluded entries change the size and the time of their directory.
        let state = (!self.is_partial || kind != NodeKind::Directory).then_some((size, mtime));
        format!("{:?}", (inode, kind, mode, uid, gid, state, (kind == NodeKind::File).then_some(data_version)))
    }

    fn assert_equals(&self, Walked(mut expected): Walked) {
        expected.retain(|path, _| path != b"." && !path.starts_with(b".cairn-restoring"));
        expected.retain(|path, found| !(self.is_partial && is_excluded(path, found.attributes.kind)));
        for (path, found) in &expected {
            let mirrored = self.paths.get(path).map(|inode| &self.inodes[inode]);
            assert_eq!(mirrored, Some(&self.describe(found.attributes)), "{}", path.escape_ascii());
        }
        assert_eq!(self.paths.len(), expected.len());
    }

    async fn apply(&mut self, site: &Site, snapshot: SnapshotId, batch: Batch) {
        if let Some(last) = self.last.as_ref().filter(|last| last.id == batch.id) {
            assert_eq!(*last, batch, "a repeated batch");
            return;
        }
        let moves = batch.differences.iter().filter_map(|one| Some((one.old.as_deref()?, one.new.as_deref())));
        let moves = BTreeMap::from_iter(moves);
        for (path, inode) in std::mem::take(&mut self.paths) {
            if !moves.contains_key(&path[..]) {
                let mut slashes = (0..path.len()).rev().filter(|at| path[*at] == b'/');
                let moved = slashes.find_map(|at| Some([(*moves.get(&path[..at])?)?, &path[at..]].concat()));
                self.paths.insert(moved.unwrap_or(path), inode);
            }
        }
        for one in &batch.differences {
            let Some(path) = &one.new else { continue };
            if !one.is_modified {
                assert_eq!(self.paths.insert(path.clone(), one.inode), None, "{one:?}");
            }
            if one.old.is_none() {
                let now = site
                    .user
                    .snapshots()
                    .attributes(RequestId::random(), Some(snapshot), one.inode)
                    .await
                    .expect("stat");
                assert_eq!(one.links, one.is_modified.then_some(now.links));
                self.inodes.insert(one.inode, self.describe(now));
            }
        }
        self.last = Some(batch);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_equals_the_directory_after_random_changes_and_crashes() {
    check(Mirror::default(), &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_mirror_with_exclusions_equals_the_rest_of_the_directory() {
    check(Mirror { is_partial: true, ..Mirror::default() }, &EXCLUDED.map(|text| text.parse().expect(text))).await;
}

async fn check(mut mirror: Mirror, excluded: &[Exclusion]) {
    let (site, cursor) = (Site::start().await, Cursor::default());
    let top = site.directory("/top").await;
    let mut changes = RandomChanges { rng: Seed::new("watch_mirror").rng(0), directories: vec![top.inode(); 2] };
    let unwatched = [(InodeId::ROOT, "outside"), (top.inode(), ".cairn-restoring")];
    let options = Options { store: Some(&cursor), initial: true, excluded, ..administered(&site) };
    let (rounds, operations) = (size(3, 20, 20), size(50, 100, 1000));
    let run = async |mirror: &mut Mirror, crash_in_poll: Option<bool>, crash_at_end: Option<bool>| {
        let mut feed = Feed::open(&site.copier, Path::new("/top"), cursor.load(), options).await.expect("open");
        cursor.crash.set(crash_in_poll);
        let mut outcome = Ok(());
        match feed.poll().await {
            Ok(Some(batch)) => {
                mirror.apply(&site, feed.position().newest().expect("a snapshot").id, batch).await;
                cursor.crash.set(crash_at_end);
                outcome = feed.acknowledge().await;
            }
            Ok(None) => {}
            Err(error) => outcome = Err(error),
        }
        cursor.crash.set(None);
        assert!(outcome.as_ref().err().is_none_or(|error| error.to_string().ends_with("a crash")), "{outcome:?}");
    };
    for round in 0..rounds {
        for (parent, name) in unwatched {
            changes.directories.push(site.mkdir(parent, name, 0o700).await);
        }
        for (in_poll, at_end) in [(Some(false), None), (Some(true), None), (None, Some(false)), (None, Some(true))] {
            changes.make(&site.user, operations).await;
            run(&mut mirror, in_poll, at_end).await;
        }
        changes.make(&site.user, operations).await;
        run(&mut mirror, None, None).await;
        site.cluster.change_leader().await;
        // The walk recalls buffered writes, which the feed does not.
        let expected = site.walk_live(&top).await;
        run(&mut mirror, None, None).await;
        mirror.assert_equals(expected);
        // Random renames would otherwise move almost everything out of sight for good.
        for (parent, name) in unwatched {
            let [old, new] =
                [name, &format!("{round}{name}")].map(|name| Name::new(name.as_bytes().to_vec()).expect("a name"));
            site.user
                .names
                .rename(caller(), (parent, old), (top.inode(), new), RenameMode::Replace)
                .await
                .expect("rename");
        }
    }
    let expected = site.walk_live(&top).await;
    run(&mut mirror, None, None).await;
    mirror.assert_equals(expected);
    let (paths, crashes) = (mirror.paths.len(), 5 * rounds);
    assert!(paths > crashes * operations / if mirror.is_partial { 60 } else { 20 }, "only {paths} paths were compared");
    tokio::time::sleep(CLEANUP).await;
    assert_eq!(site.names(&top).await.len(), 1, "the crashes have leaked no hold");
    eprintln!("{paths} paths are equal after {} operations and {crashes} crashes", crashes * operations);
}
