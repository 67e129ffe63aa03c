//! Checks that the workload of small files stores what a real client would.

use std::collections::BTreeSet;
use std::fs;

use cairn_cluster_tests::harness::{DevCluster, Shape, names, program};
use cairn_stand_ins::{Fleet, LocalCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_mount_reads_the_small_files_of_a_stand_in() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let local = LocalCluster::open(cluster.data(), &program("cairnctl")).expect("the cluster");
    let fleet = Fleet::new(local).expect("a fleet");
    let mut writers = fleet.add_writers(0..1, &cluster.mount(1)).await.expect("a writer");
    writers[0].create_small_files(100).await.expect("a full batch and a short one");
    writers[0].release_directory().await.expect("the end of the lease");

    let directory = cluster.mount(1).join("writers/writer-0");
    let read = |name: String| fs::read(directory.join(name)).expect("a file");
    let contents: BTreeSet<Vec<u8>> = names(&directory).into_iter().map(read).collect();
    assert_eq!(Vec::from_iter(contents.iter().map(Vec::len)), [4096; 100]);
    assert!(fleet.cluster.state_bytes("meta1").expect("the size of the state") > 0);
}
