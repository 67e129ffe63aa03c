//! `df` promises what fits, in clusters with unequal disks, classes, clones, snapshots, backups and a trash.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Seed, Shape, SmallDisks, random_bytes, size, sync, wait_for, wait_until, write_synced,
};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;
/// Only a full block is written with a code.
const BLOCK: u64 = 4 * MIB;
const HOLDERS: [&str; 4] = ["files", "snapshots", "backups", "trash"];

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no size"))
}

fn write_blocks(path: &Path, blocks: u64, rng: &mut StdRng) {
    write_synced(path, random_bytes(rng, (blocks * BLOCK) as usize));
}

/// Leaves removed data with each kind of holder, and returns the bytes of each of [`HOLDERS`].
fn use_for_a_while(cluster: &DevCluster, with_trash: bool, rng: &mut StdRng) -> [u64; 4] {
    let mount = cluster.mount(1);
    let blocks = [rng.random_range(1..=3), rng.random_range(1..=3), rng.random_range(1..=3), rng.random_range(6..=12)];
    let [live, in_snapshot, in_backup, removed] = blocks;
    if with_trash {
        cluster.administer(&["trash", "set", "--keep", "24h"]);
    }
    write_blocks(&mount.join("in backup"), in_backup, rng);
    cluster.administer(&["meta", "backup", &cluster.outside().join("backup").to_string_lossy()]);
    write_blocks(&mount.join("other/in snapshot"), in_snapshot, rng);
    cluster.administer(&["snapshot", "create", "/other", "before"]);
    write_blocks(&mount.join("live"), live, rng);
    write_blocks(&mount.join("removed"), removed, rng);
    // This uses `copy_file_range`, which shares the blocks.
    fs::copy(mount.join("live"), mount.join("clone")).expect("cp");
    sync(mount.join("clone"));
    for name in ["in backup", "clone", "removed", "other/in snapshot"] {
        fs::remove_file(mount.join(name)).expect("unlink");
    }
    [&mount, &mount.join("other")].into_iter().for_each(sync);
    [live, in_snapshot, in_backup, if with_trash { removed } else { 0 }].map(|blocks| blocks * BLOCK)
}

/// Returns the account once it shows these holders, the disks hold no other blocks, and `statfs` agrees with it.
fn settled_account(cluster: &DevCluster, held: [u64; 4]) -> Value {
    let mut last = Value::Null;
    wait_for(&format!("an account of {held:?}"), BOUND, || {
        std::thread::sleep(Duration::from_millis(500));
        let (mut status, account) = (cluster.try_json(&["status"])?, cluster.json(&["df"]));
        let sizes = |of: &str| HOLDERS.map(|holder| account[holder][of].as_u64().unwrap_or(0));
        let (on_disks, live) = (sizes("disk_bytes").iter().sum::<u64>(), status["space"]["live_bytes"].as_u64()?);
        let space = rustix::fs::statvfs(cluster.mount(1)).expect("statvfs");
        let is_near = |blocks: u64, of: &str| (blocks * space.f_frsize).abs_diff(number(&account[of])) < MIB;
        let is_settled = std::mem::replace(&mut last, account["available_bytes"].clone()) == account["available_bytes"]
            && sizes("data_bytes") == held
            && on_disks.abs_diff(live) < MIB
            && status["account"]["trash"].take() == account["trash"]
            && is_near(space.f_blocks, "capacity_bytes")
            && is_near(space.f_bavail, "available_bytes");
        is_settled.then_some(account)
    })
}

/// Writes incompressible data until the first ENOSPC, and returns how much fits.
fn fill(path: &Path, rng: &mut StdRng) -> u64 {
    let (mut file, mut bytes) = (File::create(path).expect("create"), random_bytes(rng, BLOCK as usize));
    for block in 0_u64.. {
        // Equal blocks would be stored once.
        bytes.chunks_mut(1 << 16).for_each(|piece| piece[..8].copy_from_slice(&block.to_le_bytes()));
        if let Err(error) = file.write_all(&bytes) {
            assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
            break;
        }
    }
    file.sync_all().expect("what was acknowledged is stored");
    file.metadata().expect("fstat").len()
}

fn try_cluster(with_trash: bool, rng: &mut StdRng) {
    let chunk = rng.random_range(3..=4);
    let disks = Vec::from_iter((0..chunk).map(|_| *[256, 320, 384, 512].choose(rng).expect("sizes")));
    let [class, other_class] = [["3", "3", "2", "2+1"]; 2].map(|classes| *classes.choose(rng).expect("classes"));
    let what = format!("disks of {disks:?} MiB, the classes {class} and {other_class}, trash: {with_trash}");
    eprintln!("{what}");
    let mut mounted = Vec::new();
    let cluster = DevCluster::on_data(Shape { meta: 1, chunk, ..Shape::STANDARD }, |data, _| {
        let mount = |(mib, number): (&u32, u32)| SmallDisks::mount(data, &[format!("chunk{number}")], *mib);
        mounted.extend(disks.iter().zip(1..).map(mount));
    });
    // The disks must be unmounted before the cluster removes its directory.
    let _mounted = mounted;
    fs::create_dir(cluster.mount(1).join("other")).expect("mkdir");
    sync(cluster.mount(1));
    cluster.switch_defragmentation_off();
    cluster.administer(&["class", "set", "--wait", "/", class]);
    cluster.administer(&["class", "set", "--wait", "/other", other_class]);
    // A client writes to the fallback pool until it has learned of the others.
    cluster.down();
    cluster.up();
    cluster.wait_healthy();

    let held = use_for_a_while(&cluster, with_trash, rng);
    let account = settled_account(&cluster, held);
    let (promised, from_trash) = (number(&account["available_bytes"]), number(&account["from_trash_bytes"]));
    assert_eq!(from_trash > 0, with_trash, "{what}: {account}");
    let written = fill(&cluster.mount(1).join("fill"), rng);
    eprintln!("promised {} MiB, of which {} from the trash; wrote {}", promised / MIB, from_trash / MIB, written / MIB);
    assert!(written >= promised / 10 * 9, "{what}: only {written} bytes fit: {account}");
    assert!(with_trash || written <= 2 * promised, "{what}: {written} bytes fit: {account}");
    wait_until("df to show that the disks are full", BOUND, || {
        number(&cluster.json(&["df"])["available_bytes"]) <= promised / 10
    });
    cluster.assert_prints(&["status"], "meta forget");
    // The figures say nothing about the space of another class.
    let allocate = |path: &str| {
        let file = File::create(cluster.mount(1).join(path)).expect("create");
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 1 << 30).err()
    };
    let refused = Some(rustix::io::Errno::NOSPC);
    assert_eq!(["large", "other/large"].map(allocate), [refused, refused.filter(|_| class == other_class)], "{what}");
}

#[test]
fn what_df_promises_fits_and_not_much_more() {
    let seed = Seed::new("space account");
    (0..size(1, 5, 20) as u64).for_each(|round| try_cluster(false, &mut seed.rng(round)));
}

#[test]
fn what_df_promises_from_the_trash_fits() {
    let seed = Seed::new("space account with a trash");
    (0..size(1, 5, 20) as u64).for_each(|round| try_cluster(true, &mut seed.rng(round)));
}
