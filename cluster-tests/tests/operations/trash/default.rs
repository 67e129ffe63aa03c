//! A new cluster has a trash without being asked, and a cluster with files keeps its setting.

use std::fs;

use cairn_cluster_tests::harness::{DevCluster, Shape, cairnctl, run, sync, write_synced};

fn keep_s(cluster: &DevCluster) -> Option<u64> {
    cluster.json(&["status"])["trash"]["keep_s"].as_u64()
}

#[test]
fn the_first_file_of_a_new_cluster_can_be_restored() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, trash: true, ..Shape::of(1) });
    let file = cluster.mount(1).join("first");
    write_synced(&file, b"text");
    fs::remove_file(&file).expect("rm");
    sync(cluster.mount(1));
    assert_eq!(keep_s(&cluster), Some(86_400));
    cluster.administer(&["trash", "restore", "//first"]);
    assert_eq!(fs::read(&file).expect("read"), b"text");
}

#[test]
fn a_cluster_with_files_gets_no_trash_from_a_configuration_without_the_key() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    write_synced(cluster.mount(1).join("file"), b"text");
    cluster.down();
    run(cairnctl(&["dev", "up", "--data"]).arg(cluster.data()));
    assert_eq!((cluster.settings("meta1").trash_keep_s, keep_s(&cluster)), (None, Some(0)));
}
