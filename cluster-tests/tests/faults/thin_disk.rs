//! A disk runs out of room below the file system, and is extended: writes fail for a while, and the kernel
//! believes its own pages. What an fsync acknowledged is on the disk all the same.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, ThinDisk, random_bytes, wait_until};
use cairn_runtime::page_cache;

/// Behind the disk at first, and later, in MiB.
const THIN_MIB: u32 = 110;
const EXTENDED_MIB: u32 = 900;

/// What the kernel does, and what `page_cache` makes of it.
#[test]
fn the_kernel_shows_bytes_that_the_disk_never_got_until_they_are_settled() {
    let folder = tempfile::tempdir().expect("folder");
    let (behind, on) = (folder.path().join("behind"), folder.path().join("disk"));
    fs::create_dir(&on).expect("folder");
    let disk = ThinDisk::mount(&behind, &on, THIN_MIB);
    let path = on.join("file");
    let mut file = File::create_new(&path).expect("create");
    let piece = vec![7; 1 << 20];
    let mut written = 0;
    while file.write_all(&piece).and_then(|()| file.sync_data()).is_ok() {
        written += 1;
        assert!(written < 500, "the disk never runs out");
    }
    disk.extend(EXTENDED_MIB);
    // One more error may be waiting: that of the length.
    let _ = file.sync_all();
    file.sync_all().expect("all is well, says the kernel");
    let wrong = || {
        let pieces = file.metadata().expect("stat").len() >> 20;
        let mut found = vec![0; 1 << 20];
        let mut is_wrong = |at: u64| {
            file.read_exact_at(&mut found, at << 20).expect("it reads as after a loss of power");
            found != piece
        };
        (0..pieces).filter(|at| is_wrong(*at)).count()
    };
    assert_eq!(wrong(), 0, "the bytes are in memory");
    page_cache::settle(&file).expect("settle");
    assert!(wrong() > 0, "and were never on the disk");
    drop(file);
    drop(disk);
}

#[test]
fn a_file_that_fsync_acknowledged_is_there_after_its_disk_ran_out_and_was_extended() {
    let seed = Seed::new("thin_disk");
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.down();
    let disk = ThinDisk::mount(&cluster.outside().join("behind"), &cluster.data().join("chunk1"), THIN_MIB);
    cluster.up();
    let bytes = random_bytes(&mut seed.rng(0), 130 << 20);
    let path = cluster.mount(1).join("file");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut file = File::create(&path)?;
            file.write_all(&bytes)?;
            file.sync_all()
        });
        wait_until("the disk to run out", Duration::from_secs(60), || cluster.log("chunk1").contains("disk failed"));
        assert!(cluster.direct_bytes("chunk1") > 0, "the disk ran out during direct writes");
        disk.extend(EXTENDED_MIB);
        cluster.kill9("chunk1");
        cluster.up();
        writer.join().expect("the writer").expect("fsync, once there is room");
    });
    cluster.down();
    disk.remount();
    cluster.up();
    let found = fs::read(&path).expect("what fsync acknowledged can be read");
    assert!(found == bytes, "what fsync acknowledged is other bytes");
    cluster.down();
    drop(disk);
}
