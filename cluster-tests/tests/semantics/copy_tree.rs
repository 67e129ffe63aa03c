//! A copied tree is the same tree: at once, after the kernel forgot it, after the cluster was stopped and
//! started, and from a second mount.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Stdio};

use cairn_cluster_tests::harness::{DevCluster, Running, Seed, Shape, drop_caches, is_alive, size};
use cairn_cluster_tests::oracle::tree;

#[test]
fn copied_tree_is_the_same_everywhere_and_after_a_restart() {
    let seed = Seed::new("copy_tree");
    let cluster = DevCluster::start();
    let tree = cluster.copy_new_tree(size(250, 1_000, 10_500), &mut seed.rng(0));
    tree.assert_same("after the copy");
    drop_caches();
    tree.assert_same("after dropping caches");
    let second = cluster.add_mount();
    tree::assert_same(&tree.source, &second.join("copy"), "from a second mount");
    cluster.down();
    cluster.up();
    tree.assert_same("after dev down and dev up");
    tree::assert_same(&tree.source, &second.join("copy"), "from the second mount after the restart");

    // And everything can be taken away again.
    std::fs::remove_dir_all(&tree.copy).expect("rm -r");
    assert_eq!(std::fs::read_dir(&second).expect("readdir").count(), 0, "the second mount sees it gone");
}

/// The embedded form: one metadata server, one chunk server, one replica.
#[test]
fn smallest_cluster_keeps_a_tree() {
    let seed = Seed::new("smallest_cluster");
    let cluster = DevCluster::with_shape(Shape::of(1));
    let tree = cluster.copy_new_tree(100, &mut seed.rng(0));
    cluster.down();
    cluster.up();
    tree.assert_same("after dev down and dev up");
}

/// Two clusters live side by side and know nothing of each other.
#[test]
fn clusters_side_by_side_do_not_meet() {
    let (one, two) = (DevCluster::with_shape(Shape::of(1)), DevCluster::with_shape(Shape::of(1)));
    std::fs::write(one.mount(1).join("file"), b"one").expect("write");
    std::fs::write(two.mount(1).join("file"), b"two").expect("write");
    one.down();
    assert_eq!(std::fs::read(two.mount(1).join("file")).expect("read"), b"two");
    one.up();
    assert_eq!(std::fs::read(one.mount(1).join("file")).expect("read"), b"one");
}

#[test]
fn the_end_of_a_cluster_reports_its_own_leftovers_and_spares_those_of_other_tests() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let [own, other] = [None, Some(("NEXTEST_TEST_NAME", "another"))].map(|name| {
        let mut command = Command::new("sh");
        Running::start(command.args(["-c", "read -r line"]).arg(cluster.mount(1)).envs(name).stdin(Stdio::piped()))
    });
    assert!(catch_unwind(AssertUnwindSafe(|| drop(cluster))).is_err());
    assert_eq!([own.pid(), other.pid()].map(is_alive), [false, true]);
}
