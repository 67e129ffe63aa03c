//! Makes random changes between snapshots, and compares the result of every operation with full walks of the trees.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use cairn_client::filesystem::shutdown::STORE_TIMEOUT;
use cairn_proto::ids::InodeId;
use cairn_proto::tunables::Tunables;
use cairn_transfer::{Difference, Progress};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::random_changes::RandomChanges;
use super::site::{Site, send_file};
use super::walk::Walked;

const ROUNDS: usize = 4;

/// Returns the paths of a tree by directory, name and inode.
fn entries(tree: &Walked) -> BTreeMap<(InodeId, &[u8], InodeId), &Vec<u8>> {
    let named = tree.0.iter().filter(|(path, _)| *path != b".");
    let entries = named.map(|(path, found)| {
        let name = path.rsplit(|byte| *byte == b'/').next().expect("a name");
        ((found.parent, name, found.attributes.inode), path)
    });
    entries.collect()
}

fn check_diff(differences: &[Difference], old: &Walked, new: &Walked) {
    let (mut removed, mut added) = (entries(old), entries(new));
    removed.retain(|key, _| added.remove(key).is_none());
    let renames = || differences.iter().filter(|one| !one.is_modified);
    assert_eq!(BTreeSet::from_iter(renames().flat_map(|one| &one.old)), removed.values().copied().collect());
    assert_eq!(BTreeSet::from_iter(renames().flat_map(|one| &one.new)), added.values().copied().collect());
    for one in renames() {
        if let (Some(from), Some(to)) = (&one.old, &one.new) {
            assert_eq!(old.0[from].attributes.inode, new.0[to].attributes.inode);
        }
    }
    let mut modified = BTreeSet::new();
    for after in new.0.values() {
        let inode = after.attributes.inode;
        let Some(before) = old.0.values().find(|before| before.attributes.inode == inode) else { continue };
        if before.node != after.node
            || before.attributes.data_version != after.attributes.data_version
            || removed.keys().chain(added.keys()).any(|(parent, ..)| *parent == inode)
        {
            modified.insert(inode);
        }
    }
    let reported = differences.iter().filter(|one| one.is_modified).flat_map(|one| &one.new);
    assert_eq!(BTreeSet::from_iter(reported.map(|path| new.0[path].attributes.inode)), modified);
}

async fn run(seed: u64) {
    eprintln!("seed {seed}");
    let limits = if seed % 2 == 1 { Tunables::small(seed) } else { Tunables::PRODUCTION };
    Tunables { snapshots_per_directory: Tunables::PRODUCTION.snapshots_per_directory, ..limits }.install();
    let (here, there, progress) = (Site::start().await, Site::start().await, Progress::default());
    here.mkdir_with_inheritance("copies").await;
    there.mkdir_with_inheritance("copies").await;
    let (source, outside) = (here.directory("/source").await, here.directory("/outside").await);
    let (by_file, direct) = (there.directory("/copies/by-file").await, there.directory("/copies/direct").await);
    let directories = vec![source.inode(), source.inode(), outside.inode()];
    let (mut changes, mut history) = (RandomChanges { rng: StdRng::seed_from_u64(seed), directories }, Vec::new());
    for round in 0..ROUNDS {
        changes.make(&here.user, if round == 0 { 90 } else { 50 }).await;
        let snapshot = here.snapshot(&source, &format!("s{round}")).await;
        let expected = here.walk(&source, snapshot.id).await;

        let file = send_file(&source, &snapshot, history.last().map(|(base, _)| base)).await;
        let received = there.receive(&file, &by_file).await.expect("receive");
        there.walk(&by_file, received.snapshot).await.assert_same(&expected, "received from a file");
        assert_eq!(
            (received.preserved, by_file.snapshot(&received.name).await.expect("listed").uuid),
            (None, snapshot.uuid)
        );

        // This destination is changed between the transfers, so it has to be rolled back.
        let received = cairn_transfer::send(&source, &snapshot, &direct, &there, &progress).await.expect("send");
        there.walk(&direct, received.snapshot).await.assert_same(&expected, "sent");
        let copy = direct.at(received.snapshot);
        cairn_transfer::verify(&source.at(snapshot.id), &copy, &progress).await.expect("equal trees");
        let copied = there.walk(&direct, received.snapshot).await.0.into_values().map(|found| found.attributes.inode);
        RandomChanges { rng: StdRng::seed_from_u64(changes.rng.random()), directories: copied.collect() }
            .make(&there.user, 10)
            .await;
        history.push((snapshot, expected));
    }
    assert_eq!(there.names(&by_file).await, ["s0", "s1", "s2", "s3"]);

    for (from, to) in [(0, 1), (1, 2), (0, 3), (3, 1), (2, 2)] {
        let ((old, before), (new, after)) = (&history[from], &history[to]);
        check_diff(&cairn_transfer::diff(&source.at(old.id), &source.at(new.id)).await.expect("diff"), before, after);
    }

    // After a sync, the client would still turn its inline writes into blocks.
    here.user.store_within(STORE_TIMEOUT).await.expect("flush");
    let (clone, puts) = (here.directory("/copies/clone").await, here.cluster.puts.load(Ordering::SeqCst));
    cairn_transfer::clone(&source.at(history[2].0.id), &clone, &progress).await.expect("clone");
    here.walk_live(&clone).await.assert_same(&history[2].1, "cloned");
    let mut present = here.walk_live(&source).await;
    for (snapshot, expected) in [&history[2], &history[0], &history[3]] {
        let (name, _) = cairn_transfer::roll_back(&source, snapshot.id, &here, &progress).await.expect("rollback");
        let preserved = source.snapshot(&name).await.expect("the state before the rollback");
        here.walk(&source, preserved.id).await.assert_same(&present, "preserved");
        present = here.walk_live(&source).await;
        present.assert_same(expected, "rolled back");
    }
    assert_eq!(here.cluster.puts.load(Ordering::SeqCst), puts, "a clone or a rollback has stored a block");
    assert_eq!(here.names(&source).await.len(), ROUNDS + 3);
}

async fn run_seeds(first: u64) {
    let count = 2 * cairn_testing::scale() as u64;
    for index in 0..count {
        run(first + 2 * index).await;
    }
}

#[tokio::test(start_paused = true)]
async fn copies_equal_their_sources() {
    run_seeds(0).await;
}

#[tokio::test(start_paused = true)]
async fn copies_equal_their_sources_with_small_limits() {
    run_seeds(5).await;
}
