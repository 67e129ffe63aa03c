//! The trash when servers are lost, and when the disks fill up.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{Seed, Shape, random_bytes, repository, run, size, sync, wait_until, write_synced};

use super::support::{BOUND, remove_synced, summary, with_trash};

const MIB: usize = 1 << 20;

fn populate(verb: &str, tree: &Path) {
    run(Command::new("python3").arg(repository("cluster-tests/programs/populate.py")).arg(verb).arg(tree));
}

/// The script itself removes files shortly before the tree is removed, and these must not return.
#[test]
fn a_removed_tree_outlives_the_leader_and_a_wiped_chunk_server() {
    let cluster = with_trash(Shape::STANDARD);
    let (coded, tree) = (cluster.mount(1).join("coded"), cluster.mount(1).join("coded/tree"));
    fs::create_dir(&coded).expect("mkdir");
    sync(&coded);
    cluster.administer(&["quota", "set", "/coded", "--bytes", "6G", "--inodes", "2000"]);
    cluster.administer(&["class", "set", "--wait", "/coded", "2+1"]);
    populate("make", &tree);
    // The client stores replicas until it has learned of the new pool.
    cluster.administer(&["class", "set", "--wait", "/coded", "2+1"]);
    cluster.wait_healthy();
    // A restore cannot tell apart two removals within a second.
    std::thread::sleep(Duration::from_secs(2));
    remove_synced(&tree);

    cluster.kill9_all(&[cluster.leader(), "chunk1".to_owned()]);
    fs::remove_dir_all(cluster.data().join("chunk1")).expect("wipe");
    cluster.start_wiped("chunk1");
    cluster.up();
    wait_until("the end of the repair", BOUND, || {
        cluster.try_status().is_some_and(|status| {
            let filled =
                status.nodes.iter().filter(|node| node.state == "up" && node.disks.iter().any(|disk| disk.blocks > 0));
            filled.count() == 3 && status.under_replicated == Some(0) && status.moving_partitions == Some(0)
        })
    });
    cluster.assert_prints(&["trash", "restore", "/coded/tree"], "restored /coded/tree: ");
    // The new mount has cached nothing, so it needs the repaired shards.
    let other = cluster.add_mount();
    cluster.kill9("chunk2");
    populate("check", &other.join("coded/tree"));
}

/// Such a small disk fills faster than the cluster deletes blocks, so a write may have to wait for space.
#[test]
fn several_times_the_capacity_is_written_and_removed() {
    let (disk_mib, file_mib) = (size(192, 1024, 4096), 4);
    let cluster = with_trash(Shape::of(1).on_small_disks(disk_mib as u32));
    let (mount, mut rng) = (cluster.mount(1), Seed::new("trash beyond the capacity").rng(0));
    let kept = random_bytes(&mut rng, MIB);
    write_synced(mount.join("kept"), &kept);
    let (files, began) = (size(2, 5, 5) * disk_mib / file_mib, Instant::now());
    let (mut refusals, mut longest) = (0, Duration::ZERO);
    for number in 0..files {
        let (path, bytes, start) =
            (mount.join(number.to_string()), random_bytes(&mut rng, file_mib * MIB), Instant::now());
        wait_until(&format!("space for file {number} of {files}"), BOUND, || {
            let mut file = File::create(&path).expect("create");
            let Err(error) = file.write_all(&bytes) else { return true };
            assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
            refusals += 1;
            false
        });
        sync(&path);
        longest = longest.max(start.elapsed());
        fs::remove_file(&path).expect("unlink");
    }
    let (took, trash) = (began.elapsed(), summary(&cluster));
    eprintln!(
        "{files} files of {file_mib} MiB on {disk_mib} MiB: {took:.1?}, {refusals} times ENOSPC, longest {longest:.1?}"
    );
    assert_eq!(trash["early_expiry_reason"], "space", "{trash}");
    assert!(fs::read(cluster.add_mount().join("kept")).expect("read") == kept, "the live file has other bytes");
}
