//! Measures what the trash costs applications, and how fast a restore is.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use cairn_cluster_tests::harness::{DevCluster, Shape, require_sqlite, run, size, wait_until};

use super::support::{BOUND, contents, remove_synced, settle, summary, with_trash};
use crate::snapshot_copies::trees::populate;

/// Each commit creates and removes a journal.
const COMMITS: &str = "
import sqlite3, sys, time
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.execute('create table numbers (number)')
began = time.monotonic()
for number in range(int(sys.argv[2])):
    database.execute('insert into numbers values (?)', (number,))
print(time.monotonic() - began)
";

fn seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

/// Creates small files, with 100 in each directory.
fn fill(tree: &Path, files: usize) {
    for group in 0..files / 100 {
        let directory = tree.join(group.to_string());
        fs::create_dir_all(&directory).expect("mkdir");
        for number in 0..100 {
            fs::write(directory.join(number.to_string()), format!("{group:500}{number:500}")).expect("write");
        }
    }
}

/// Prints the median ratio of the seconds that `measure` returns with and without the trash, in an odd number of pairs.
/// A burst of other load spoils only some pairs, and their alternating order cancels a steady drift.
fn compare(what: &str, pairs: usize, measure: impl Fn(&DevCluster, &Path) -> f64) {
    let (cluster, mut times) = (DevCluster::start(), [Vec::new(), Vec::new()]);
    for (number, is_on) in [false, true, true, false].into_iter().cycle().take(2 * pairs).enumerate() {
        cluster.administer(&["trash", "set", "--yes", "--keep", if is_on { "24h" } else { "off" }]);
        wait_until("an empty trash", BOUND, || is_on || summary(&cluster)["entries"] == 0);
        times[usize::from(is_on)].push(measure(&cluster, &cluster.mount(1).join(number.to_string())));
        assert_eq!(summary(&cluster)["entries"] != 0, is_on);
    }
    let [without, with] = times;
    let mut ratios = Vec::from_iter(with.iter().zip(&without).map(|(with, without)| with / without));
    ratios.sort_by(f64::total_cmp);
    let [low, median, high] = [1, 2, 3].map(|quarters| ratios[pairs * quarters / 4]);
    eprintln!("{what}: {with:.3?} s with the trash, {without:.3?} s without it");
    eprintln!("{what}: {median:.3} times as long, with quartiles of {low:.3} and {high:.3}");
}

#[test]
fn files_are_removed_in_time() {
    let files = size(2000, 10_000, 100_000);
    compare(&format!("removing {files} files"), size(11, 11, 5), |cluster, tree| {
        fill(tree, files);
        settle(cluster, tree);
        seconds(|| remove_synced(tree))
    });
}

#[test]
fn sqlite_commits_in_time() {
    require_sqlite();
    let commits = size(50, 100, 1000).to_string();
    compare(&format!("{commits} commits"), 21, |_, path| {
        run(Command::new("python3").args(["-c", COMMITS]).arg(path).arg(&commits)).trim().parse().expect("seconds")
    });
}

#[test]
fn a_tree_is_restored_in_time() {
    let (cluster, files) = (with_trash(Shape::STANDARD), size(2000, 20_000, 100_000));
    let tree = cluster.mount(1).join("tree");
    populate(&tree);
    fill(&tree, files);
    settle(&cluster, &tree);
    cluster.administer(&["snapshot", "create", "/tree", "whole"]);
    let cloning = seconds(|| cluster.assert_prints(&["snapshot", "clone", "/tree", "whole", "/clone"], "cloned"));
    cluster.administer(&["snapshot", "delete", "/tree", "whole"]);
    remove_synced(&tree);
    let restoring = seconds(|| cluster.assert_prints(&["trash", "restore", "/tree"], "restored /tree"));
    let ratio = cloning / restoring;
    eprintln!("{files} files: cloned in {cloning:.2} s, restored in {restoring:.2} s, {ratio:.2} of a clone's speed");
    assert!(contents(&tree) == contents(&cluster.mount(1).join("clone")), "the restored tree differs from the clone");
}
