//! Small files, and then another program, fill the disk of a metadata server. Files can be removed in both cases,
//! unless a snapshot keeps them.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, SmallDisks, random_bytes, size, sync, wait_until};

const DISK_MIB: u32 = 160;
/// Half of the floor.
const LEFT_BYTES: u64 = 10 << 20;
const FILE_BYTES: usize = 4000;
const SNAPSHOTS: [&str; 3] = ["/a", "/a/b", "/a/b/small"];
const BOUND: Duration = Duration::from_secs(60);

#[test]
fn a_full_metadata_disk_refuses_new_files_and_lets_the_server_start_and_delete() {
    let seed = Seed::new("full_metadata");
    let mut disk = None;
    let cluster = DevCluster::on_data(Shape::of(1), |data, _| {
        disk = Some(SmallDisks::mount(data, &["meta1".to_owned()], DISK_MIB));
    });
    // Declared after the cluster, so it is unmounted before the cluster looks for leftovers.
    let _disk = disk;
    let folder = cluster.data().join("meta1");
    // Other data takes this much from the start, so that about 2,000 or 4,000 files fill the rest.
    let other_bytes = size(104, 96, 96) << 20;
    let mut filler = File::create(folder.join("filler")).expect("create");
    filler.write_all(&vec![7; other_bytes]).expect("other data");

    let top = cluster.mount(1).join("a/b/small");
    fs::create_dir_all(cluster.mount(1).join("a/b")).expect("mkdir");
    // This snapshot keeps none of the files.
    cluster.administer(&["snapshot", "create", "/a", "early"]);
    fs::create_dir(&top).expect("mkdir");
    let path = |number: u64| top.join(number.to_string());
    let contents = |number: u64| random_bytes(&mut seed.rng(number), FILE_BYTES);
    let refused = (0..).find_map(|number| Some((number, fs::write(path(number), contents(number)).err()?)));
    let (count, error) = refused.expect("the numbers do not end");
    assert_eq!(error.kind(), ErrorKind::StorageFull, "{error}");
    assert!(count > 1000, "only {count} files fit");
    sync(cluster.mount(1));

    cluster.kill9("meta1");
    while filler.write_all(&[7; 4096]).is_ok() {}
    cluster.up();
    // The start has released the spare file, of which the other program takes a part.
    let free_bytes = || rustix::fs::statvfs(&folder).map(|space| space.f_bavail * space.f_frsize).expect("statvfs");
    while free_bytes() > LEFT_BYTES {
        filler.write_all(&[7; 4096]).expect("other data");
    }
    wait_until("status to name the cause", BOUND, || {
        let status = String::from_utf8(cluster.cairnctl(BOUND, &["status"], &[]).stdout).expect("text");
        status.contains("below its floor") && status.contains("fail with ENOSPC")
    });
    assert_eq!(fs::create_dir(top.join("more")).map_err(|error| error.kind()), Err(ErrorKind::StorageFull));
    for number in 0..count {
        assert!(fs::read(path(number)).expect("read") == contents(number), "file {number} has changed");
    }
    // Each of these snapshots would get its own copy of a removed file.
    SNAPSHOTS.iter().for_each(|directory| drop(cluster.administer(&["snapshot", "create", directory, "late"])));
    let before = free_bytes();
    let removed = (0..count).take_while(|number| fs::remove_file(path(*number)).is_ok()).count();
    assert_eq!(removed, 0, "of {count} files; the free bytes went from {before} to {}", free_bytes());
    let changes = [
        fs::remove_file(path(0)),
        fs::rename(path(0), path(1)),
        fs::set_permissions(path(0), fs::Permissions::from_mode(0o600)),
        File::create(path(0)).map(drop),
    ];
    assert_eq!(changes.map(|result| result.map_err(|error| error.kind())), [Err(ErrorKind::StorageFull); 4]);
    SNAPSHOTS.iter().for_each(|directory| drop(cluster.administer(&["snapshot", "delete", directory, "late"])));
    fs::remove_dir_all(&top).expect("removals work");
    filler.set_len(other_bytes as u64).expect("truncate");
    wait_until("room for new files", BOUND, || fs::create_dir(&top).is_ok());
    drop(filler);
    cluster.down();
}
