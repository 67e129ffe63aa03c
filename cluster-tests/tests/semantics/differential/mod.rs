//! A differential test with production limits: seeded random operations are applied to ext4 and to one of two mounts,
//! and results, errors and contents must be equal. The cases are sized to cross the limits of the client and the
//! servers. As in `ext4_conformance`, the reference is the temporary directory, which must be on ext4.

mod contents;
mod directories;
mod disruptions;
mod generator;
mod large_files;
mod mirrored_directory;
mod mirrored_file;
mod mixed;
mod operation;
mod roots;
mod threads;

use cairn_cluster_tests::harness::{Cases, DevCluster, Seed, Shape, allow_many_open_files};

use disruptions::expect_no_refused_operations;
use roots::{MOUNTS, Roots};

type Case = fn(&DevCluster, &Roots);

const CASES: &[(&str, Case)] = &[
    ("sparse files", large_files::sparse_files),
    ("tiny writes", large_files::tiny_writes),
    ("alternating appends", mixed::alternating_appends),
    ("small directory", directories::small_directory),
    ("random operations", mixed::random_operations),
    ("unlinked during failover", mixed::unlinked_during_failover),
    ("threads that append", threads::concurrent_appends),
];
/// Cases that have no short form, because the limits that they cross are large.
const LARGE_CASES: &[(&str, Case)] = &[
    ("large directory", directories::large_directory),
    ("threads that swap files", threads::swapped_files),
    ("fragmented file", large_files::fragmented_file),
];

#[test]
fn two_mounts_behave_like_ext4_beyond_the_limits() {
    compare_with_ext4(&DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() }), CASES);
}

#[test]
fn two_mounts_behave_like_ext4_beyond_the_largest_limits() {
    compare_with_ext4(&DevCluster::start(), LARGE_CASES);
}

#[test]
fn two_mounts_behave_like_ext4_with_an_erasure_code() {
    let cluster = DevCluster::with_shape(Shape { chunk: 6, ..Shape::STANDARD });
    cluster.administer(&["class", "set", "--wait", "/", "4+2", "--after", "1s"]);
    compare_with_ext4(&cluster, CASES);
}

fn compare_with_ext4(cluster: &DevCluster, list: &[(&str, Case)]) {
    // Hundreds of threads have three descriptors each.
    allow_many_open_files();
    let seed = Seed::new("differential");
    let mounts = [cluster.mount(1), cluster.add_mount()];
    let mut cases = Cases::from_environment();
    for (number, (name, case)) in (0..).zip(list) {
        if !cases.selects(name) {
            continue;
        }
        let failure = cases.run_one(name, &mounts[0], |folder| {
            let reference = cluster.outside().join(folder);
            std::fs::create_dir(&reference).expect("mkdir on ext4");
            case(
                cluster,
                &Roots { seed, case: number, reference, mounts: mounts.each_ref().map(|root| root.join(folder)) },
            );
            MOUNTS.into_iter().for_each(|mount| expect_no_refused_operations(cluster, mount));
        });
        if failure.is_some() {
            // The case may have ended while a server was down.
            cluster.up();
        }
    }
    cases.finish();
}
