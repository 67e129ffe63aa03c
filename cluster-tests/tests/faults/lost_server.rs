//! A server loses its data directory, or returns with an older one. A chunk server is refilled, and a metadata server
//! is replaced by a new member with a new node ID. No acknowledged data is lost.

use std::fs;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Seed, Shape, Status, random_bytes, run, size, wait_for, wait_until, write_synced,
};
use cairn_cluster_tests::oracle::tree::assert_same;

#[test]
fn wiped_chunk_server_is_filled_again() {
    let seed = Seed::new("wiped_chunk_server");
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    cluster.switch_defragmentation_off();
    let tree = cluster.store_new_tree(size(150, 150, 2_000), &mut seed.rng(0));
    // Each server has a replica of every block, and reports its count once in a while.
    let blocks_on_each = |status: &Status| {
        let [first, second, third] = ["chunk1", "chunk2", "chunk3"].map(|name| {
            let node = status.nodes.iter().find(|node| node.name == name && !node.disks.is_empty());
            node.map_or(0, |node| node.disks.iter().map(|disk| disk.blocks).sum::<u64>())
        });
        (first == second && second == third).then_some(first)
    };
    let before = wait_for("the chunk servers to report their blocks", Duration::from_secs(60), || {
        blocks_on_each(&cluster.try_status()?).filter(|blocks| *blocks > 20)
    });
    cluster.kill9("chunk1");
    fs::remove_dir_all(cluster.data().join("chunk1")).expect("wipe");
    tree.assert_same("with chunk1 lost");
    cluster.start_wiped("chunk1");
    cluster.up();
    wait_for("the end of the repair", Duration::from_secs(120), || {
        cluster.try_status().filter(|status| status.under_replicated == Some(0) && status.moving_partitions == Some(0))
    });
    wait_for("chunk1 to have as many blocks as the others", Duration::from_secs(60), || {
        blocks_on_each(&cluster.try_status()?).filter(|blocks| *blocks >= before)
    });
    // The new mount has cached nothing, so it gets every block from chunk1.
    let other = cluster.add_mount();
    cluster.kill9("chunk2");
    tree.assert_same("with chunk1 filled again and chunk2 dead");
    cluster.kill9("chunk3");
    assert_same(&tree.source, &other.join("copy"), "with only chunk1 alive");
    cluster.up();
}

#[test]
fn an_old_image_of_a_chunk_server_is_checked_and_a_clean_restart_is_not() {
    let mut rng = Seed::new("old_image").rng(0);
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let (data, image) = (cluster.data().join("chunk1"), cluster.data().join("image"));
    let checked_servers = || cluster.log("meta1").matches("may be outdated; checking them").count();
    cluster.down();
    run(Command::new("cp").args(["-a", "--sparse=always"]).arg(&data).arg(&image));
    cluster.up();
    write_synced(cluster.mount(1).join("file"), random_bytes(&mut rng, 300_000));
    cluster.wait_healthy();
    assert_eq!(checked_servers(), 0);

    cluster.down();
    fs::remove_dir_all(&data).expect("remove");
    fs::rename(&image, &data).expect("rename");
    cluster.up();
    cluster.wait_healthy();
    assert_eq!(checked_servers(), 1);
    cluster.administer(&["fsck"]);
}

#[test]
fn a_chunk_server_leaves_the_mount_point_of_its_missing_volume_empty() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let (data, volume) = (cluster.data().join("chunk1"), cluster.data().join("volume"));
    cluster.kill9("chunk1");
    fs::rename(&data, &volume).expect("rename");
    fs::create_dir(&data).expect("mkdir");
    let up = cluster.cairnctl(Duration::from_secs(60), &["up"], &[]);
    assert!(!up.status.success() && String::from_utf8_lossy(&up.stderr).contains("node wiped"), "{up:?}");
    wait_until("the advice of the status", Duration::from_secs(60), || {
        cluster.try_json(&["status"]).is_some_and(|status| status["refused"].to_string().contains("node wiped chunk1"))
    });
    assert_eq!(fs::read_dir(&data).expect("list").count(), 0);
    // The waiting server notices its volume.
    fs::rename(&volume, &data).expect("rename");
    wait_until("the server to register", Duration::from_secs(60), || {
        cluster.log("chunk1").matches("registered with the cluster").count() > 1
    });
    cluster.wait_healthy();
    assert_eq!(cluster.log("chunk1").matches("formatting an empty data directory").count(), 1);
}

#[test]
fn wiped_metadata_server_is_replaced() {
    let seed = Seed::new("wiped_metadata_server");
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let tree = cluster.copy_new_tree(150, &mut seed.rng(0));
    let lost = cluster.leader();
    cluster.kill9(&lost);
    fs::remove_dir_all(cluster.data().join(&lost)).expect("wipe");
    // It forgot its votes: it must not come back as if nothing had happened.
    let up = cluster.cairnctl(Duration::from_secs(60), &["up"], &[]);
    assert!(!up.status.success(), "dev up starts an emptied metadata server");
    assert!(String::from_utf8_lossy(&up.stderr).contains("replace"), "and says what to do: {up:?}");
    let replace = cluster.cairnctl(Duration::from_secs(90), &["replace"], std::slice::from_ref(&lost));
    assert!(replace.status.success(), "{}", String::from_utf8_lossy(&replace.stderr));
    wait_for("the new member to catch up", Duration::from_secs(60), || {
        let status = cluster.try_status()?;
        let node = status.nodes.iter().find(|node| node.name == lost && node.state == "up")?;
        node.lag_entries.is_none_or(|lag| lag < 100).then_some(())
    });
    // It counts: with it and one other there is a quorum.
    cluster.kill9(&cluster.metadata_servers_except(&lost)[0]);
    fs::write(cluster.mount(1).join("after"), b"after").expect("write with the new member");
    tree.assert_same("with a new member");
    cluster.up();
}
