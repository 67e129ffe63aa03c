//! Defragmentation returns the space of partly unused blocks and merges small extents. No program notices it, even if
//! its client has cached the old extents.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, random_bytes, wait_for, wait_until};
use rand::RngExt;
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(120);
const CUT_FILES: u64 = 5;
const FILE_BYTES: usize = 1 << 20;
const PAGE: usize = 4096;

fn defrag(cluster: &DevCluster, flags: &[&str]) -> Value {
    cluster.json(&[&["defrag"], flags].concat())
}

#[test]
fn cut_and_overwritten_files_take_only_the_space_of_their_data() {
    let (cluster, mut rng) = (DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD }), Seed::new("defrag").rng(0));
    let mount = cluster.mount(1);
    assert_eq!(defrag(&cluster, &["--off"])["enabled"], false);
    let mut files = Vec::new();
    for number in 0..=CUT_FILES {
        let file = File::create_new(mount.join(number.to_string())).expect("create");
        let mut bytes = random_bytes(&mut rng, FILE_BYTES);
        file.write_all_at(&bytes, 0).and_then(|()| file.sync_all()).expect("write");
        if number < CUT_FILES {
            bytes.truncate(100);
            file.set_len(100).expect("truncate");
        } else {
            for _ in 0..3 {
                for _ in 0..40 {
                    let at = rng.random_range(0..FILE_BYTES / PAGE) * PAGE;
                    rng.fill(&mut bytes[at..at + PAGE]);
                    file.write_all_at(&bytes[at..at + PAGE], at as u64).expect("overwrite");
                }
                file.sync_all().expect("fsync");
            }
        }
        files.push((file, bytes));
    }
    // The second client caches the first extents of a file when it reads one byte, but not their data.
    let other = cluster.add_mount();
    let reader = File::open(other.join(CUT_FILES.to_string())).expect("open");
    rustix::fs::fadvise(&reader, 0, None, rustix::fs::Advice::Random).expect("fadvise");
    reader.read_exact_at(&mut [0; 1], 0).expect("read");
    let shown = |file: &File| {
        let status = file.metadata().expect("stat");
        (status.mtime(), status.mtime_nsec(), status.ctime(), status.ctime_nsec(), status.len(), status.blocks())
    };
    let shown_by_other = |number: u64| shown(&File::open(other.join(number.to_string())).expect("open"));
    let before: Vec<_> = (0..=CUT_FILES).map(shown_by_other).collect();

    assert_eq!(defrag(&cluster, &["--on"])["enabled"], true);
    wait_until("one block for each file", BOUND, || {
        defrag(&cluster, &[])["queued"] == 0 && cluster.status().blocks() == 3 * (CUT_FILES + 1)
    });
    let live = 3 * (FILE_BYTES as u64 + CUT_FILES * 100);
    wait_for("the space of the old blocks", BOUND, || {
        let status = cluster.json(&["status"]);
        (live..=live * 5 / 4).contains(&status["space"]["live_bytes"].as_u64()?).then_some(())
    });
    let done = &defrag(&cluster, &[])["done"];
    assert!(
        done["relocated_blocks"].as_u64() >= Some(CUT_FILES) && done["merged_extents"].as_u64() > Some(40),
        "{done}"
    );

    let mut read = vec![0; FILE_BYTES];
    for at in (PAGE..30 * PAGE).step_by(PAGE) {
        reader.read_exact_at(&mut read[..PAGE], at as u64).expect("read with the old extents");
        assert!(read[..PAGE] == files[CUT_FILES as usize].1[at..at + PAGE]);
    }
    assert!(cluster.counter("mount2", "cairn_mount_failovers_total", "chunk") > 0.0, "the old blocks were tried first");
    for (number, (file, bytes)) in files.iter().enumerate() {
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).expect("fadvise");
        file.read_exact_at(&mut read[..bytes.len()], 0).expect("read");
        assert!(read[..bytes.len()] == *bytes && fs::read(other.join(number.to_string())).expect("read") == *bytes);
    }
    assert_eq!((0..=CUT_FILES).map(shown_by_other).collect::<Vec<_>>(), before);
    cluster.administer(&["fsck"]);
}
