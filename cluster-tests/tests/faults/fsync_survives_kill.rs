//! Writers that fsync, and kill -9 of every process at random moments: what fsync
//! acknowledged is there, whole; nothing is there that was never written; and of what was not
//! synced the newest is lost, not the middle. Then the same with the power gone.

use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, size, wait_until};
use cairn_cluster_tests::oracle::journal::Journal;
use rand::RngExt;
use rand::seq::SliceRandom;

/// Threads that write.
const WRITERS: u64 = 3;
/// Calls of fsync that succeed in each round before the random delay of the kill begins.
const FSYNCS_BEFORE_KILL: f64 = 10.0;

fn successful_fsyncs(cluster: &DevCluster) -> f64 {
    cluster.counter("mount1", "cairn_mount_operations_total", r#"operation="fsync",outcome="ok""#)
}

fn rounds(what: &str, rounds: usize, power_loss: bool) {
    let seed = Seed::new(what);
    let cluster = DevCluster::with_shape(Shape { power_loss, ..Shape::STANDARD });
    let mut journals: Vec<Journal> = (0..WRITERS)
        .map(|writer| Journal::new(&cluster.mount(1).join(format!("writer{writer}"))).expect("the cluster works"))
        .collect();
    let mut losses = (0, 0);
    for round in 0..rounds {
        let mut rng = seed.rng(round as u64);
        let delay = Duration::from_millis(rng.random_range(0..1_500));
        let mut order = cluster.everything();
        order.shuffle(&mut rng);
        let enough = successful_fsyncs(&cluster) + FSYNCS_BEFORE_KILL;
        std::thread::scope(|scope| {
            for (writer, journal) in journals.iter_mut().enumerate() {
                let mut rng = seed.rng((round as u64) << 8 | (writer as u64 + 1));
                scope.spawn(move || journal.write_until_error(&mut rng));
            }
            // The writers end only with the kill, so it must happen even if the wait fails.
            let waited = catch_unwind(AssertUnwindSafe(|| {
                wait_until("the first fsyncs", Duration::from_secs(60), || successful_fsyncs(&cluster) >= enough);
                if power_loss {
                    wait_until("a direct write", Duration::from_secs(60), || {
                        cluster.chunk_servers().iter().any(|server| cluster.direct_bytes(server) > 0)
                    });
                }
            }));
            std::thread::sleep(delay);
            cluster.kill9_all(&order);
            waited.unwrap_or_else(|panic| resume_unwind(panic));
        });
        if power_loss {
            let loss = cluster.power_loss().lose_power(rng.random());
            losses = (losses.0 + loss.operations_lost, losses.1 + loss.bytes_lost);
        }
        cluster.up();
        let faults: Vec<String> = journals.iter_mut().flat_map(Journal::check).collect();
        assert!(
            faults.is_empty(),
            "{what}, round {round}, killed after {delay:?} in the order {order:?}: {} faults:\n{}",
            faults.len(),
            faults[..faults.len().min(20)].join("\n")
        );
    }
    let acknowledged: u64 = journals.iter().map(Journal::acknowledged).sum();
    eprintln!("{what}: {rounds} rounds, {acknowledged} fsyncs acknowledged, all found");
    assert!(acknowledged > rounds as u64, "the writers hardly wrote: the test shows nothing");
    if power_loss {
        eprintln!("{what}: the losses of power took {} operations and {} bytes", losses.0, losses.1);
        assert!(losses.1 > 0, "no power loss took anything: the test shows nothing");
    }
}

#[test]
fn fsync_survives_kill_of_every_process() {
    rounds("kill of everything", size(3, 8, 1_000), false);
}

#[test]
fn fsync_survives_power_loss() {
    rounds("power loss", size(5, 5, 200), true);
}

#[test]
fn a_marker_that_follows_an_fsync_of_a_directory_survives_only_with_the_data() {
    let cluster = DevCluster::start();
    let results = cluster.mount(1).join("results");
    let contents = |number: u8| vec![number + 1; 20_000];
    fs::create_dir(&results).expect("mkdir");
    for number in 0..10 {
        fs::write(results.join(number.to_string()), contents(number)).expect("write");
    }
    File::open(&results).and_then(|directory| directory.sync_all()).expect("fsync");
    // This stores the marker's name and no other file's data.
    File::create(results.join("DONE")).and_then(|marker| marker.sync_all()).expect("the marker");
    cluster.kill9_all(&cluster.everything());
    cluster.up();
    assert!(results.join("DONE").exists());
    for number in 0..10 {
        assert!(fs::read(results.join(number.to_string())).expect("read") == contents(number), "file {number}");
    }
}
