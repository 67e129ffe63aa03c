//! Kill -9 of a server while trees are copied. The copy ends with 0, the trees are
//! equal, a file opened before the kill is written through it, and nobody waits longer than 5 s.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, PauseMeter, Pauses, Seed, Shape, size};
use cairn_cluster_tests::oracle::slots::{SLOT_BYTES, Slot};
use cairn_cluster_tests::oracle::tree;
use rand::RngExt;

/// Longest pause that is accepted (for now; the goal is 2 s for a leader and 1 s for a chunk server).
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The file that was open before the kill gets at least this many writes after it, with a sync after every 20.
const WRITES_AFTER_KILL: u64 = 200;

fn copies_survive(what: &str, usage: u64, victim: impl Fn(&DevCluster, usize) -> String) {
    let seed = Seed::new(what);
    let mut rng = seed.rng(usage);
    let cluster = DevCluster::with_shape(Shape::STANDARD.with_full_table());
    let mount = cluster.mount(1);
    let source = cluster.outside().join("source");
    tree::generate(&source, size(120, 250, 250), &mut rng).expect("source tree");
    let start = Instant::now();
    assert_eq!(tree::copy(&source, &mount.join("rehearsal")), (true, String::new()));
    let rehearsal = start.elapsed();

    let mut worst = Pauses::default();
    for round in 0..size(1, 2, 20) {
        let name = victim(&cluster, round);
        let opened = File::create_new(mount.join(format!("open{round}"))).expect("a file opened before the kill");
        let meter = PauseMeter::start(&mount.join("pauses"));
        let copy = mount.join(format!("copy{round}"));
        let delay = rehearsal.mul_f64(rng.random_range(0.0..1.0));
        let mut written = 0_u64;
        std::thread::scope(|scope| {
            let copying = scope.spawn(|| tree::copy(&source, &copy));
            let write_until = |written: &mut u64, done: &dyn Fn(u64) -> bool| {
                while !done(*written) {
                    let slot = Slot { file: round as u64, index: *written, version: 1 };
                    let place = *written * SLOT_BYTES as u64;
                    opened.write_all_at(&slot.encode(), place).expect("write through the kill");
                    *written += 1;
                    if written.is_multiple_of(20) {
                        opened.sync_data().expect("fdatasync through the kill");
                    }
                    std::thread::sleep(Duration::from_millis(5));
                }
            };
            let start = Instant::now();
            write_until(&mut written, &|_| start.elapsed() >= delay);
            cluster.kill9(&name);
            let enough = written + WRITES_AFTER_KILL;
            write_until(&mut written, &|written| copying.is_finished() && written >= enough);
            let (ok, said) = copying.join().expect("cp was started");
            assert!(ok, "round {round}: cp -a failed after kill -9 of {name}: {said}");
        });
        let pauses = meter.stop();
        eprintln!("{what} {round}: {name} killed after {delay:?}: {pauses}");
        if pauses.longest > worst.longest {
            worst = pauses;
        }
        opened.sync_all().expect("fsync of the file opened before the kill");
        drop(opened);
        let bytes = std::fs::read(mount.join(format!("open{round}"))).expect("read");
        assert_eq!(bytes.len() as u64, written * SLOT_BYTES as u64, "round {round}");
        for (index, bytes) in bytes.chunks(SLOT_BYTES).enumerate() {
            let expected = Slot { file: round as u64, index: index as u64, version: 1 };
            assert_eq!(Slot::decode(bytes), Ok(expected), "round {round}");
        }
        tree::assert_same(&source, &copy, &format!("round {round}, {name} dead"));
        cluster.up();
        cluster.wait_healthy();
        tree::assert_same(&source, &copy, &format!("round {round}, {name} back"));
        std::fs::remove_dir_all(&copy).expect("rm -r");
    }
    eprintln!("{what}: longest pause of all: {:?} ({})", worst.longest, worst.longest_was);
    assert!(worst.longest <= MAX_PAUSE, "a pause of {:?} in {}", worst.longest, worst.longest_was);
}

#[test]
fn kill_of_the_leader() {
    copies_survive("kill of the leader", 1, |cluster, _| cluster.leader());
}

#[test]
fn kill_of_a_follower() {
    copies_survive("kill of a follower", 2, |cluster, _| cluster.follower());
}

#[test]
fn kill_of_a_chunk_server() {
    copies_survive("kill of a chunk server", 3, |_, round| format!("chunk{}", round % 3 + 1));
}
