//! Builds a mirror from the feed alone, while the directory changes at random and the watcher and the leader crash.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use cairn_cluster_tests::harness::Seed;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_testing::size;
use cairn_transfer::watch::{Batch, Feed, Options};

use super::random_changes::RandomChanges;
use super::site::Site;
use super::watch::{CLEANUP, Cursor, administered};

#[derive(Default)]
struct Mirror {
    paths: BTreeMap<Vec<u8>, InodeId>,
    inodes: HashMap<InodeId, String>,
    last: Option<Batch>,
}

fn describe(Attributes { inode, kind, mode, uid, gid, size, mtime, data_version, .. }: Attributes) -> String {
    format!("{:?}", (inode, kind, mode, uid, gid, size, mtime, (kind == NodeKind::File).then_some(data_version)))
}

impl Mirror {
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
                let now =
                    site.user.snapshots().attributes(RequestId::random(), snapshot, one.inode).await.expect("stat");
                assert_eq!(one.links, one.is_modified.then_some(now.links));
                self.inodes.insert(one.inode, describe(now));
            }
        }
        self.last = Some(batch);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_equals_the_directory_after_random_changes_and_crashes() {
    let (site, cursor, mut mirror) = (Site::start().await, Cursor::default(), Mirror::default());
    let (top, outside) = (site.directory("/top").await, site.directory("/outside").await);
    let hidden = site.mkdir(top.inode(), ".cairn-restoring", 0o700).await;
    let directories = vec![top.inode(), top.inode(), outside.inode(), hidden];
    let mut changes = RandomChanges { rng: Seed::new("watch_mirror").rng(0), directories };
    let options = Options { store: Some(&cursor), initial: true, ..administered(&site) };
    let (rounds, operations) = (size(15, 100, 100), size(50, 100, 1000));
    let mut run = async |crash_in_poll: Option<bool>, crash_at_end: Option<bool>| {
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
        changes.make(&site.user, operations).await;
        match round % 5 {
            kind @ (0 | 1) => run(Some(kind == 1), None).await,
            kind @ (2 | 3) => run(None, Some(kind == 3)).await,
            _ => {
                run(None, None).await;
                site.cluster.change_leader().await;
            }
        }
    }
    let mut expected = site.walk_live(&top).await.0;
    run(None, None).await;
    expected.retain(|path, _| path != b"." && !path.starts_with(b".cairn-restoring"));
    for (path, found) in &expected {
        let mirrored = mirror.paths.get(path).map(|inode| &mirror.inodes[inode]);
        assert_eq!(mirrored, Some(&describe(found.attributes)), "{}", path.escape_ascii());
    }
    assert_eq!(mirror.paths.len(), expected.len());
    tokio::time::sleep(CLEANUP).await;
    assert_eq!(site.names(&top).await.len(), 1, "the crashes have leaked no hold");
    eprintln!("{} paths are equal after {} operations and {rounds} crashes", expected.len(), rounds * operations);
}
