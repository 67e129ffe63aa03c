//! A healthy cluster logs no warning and no error while files are written, overwritten, read, deleted and collected.
//!
//! An overloaded machine causes timeouts, and these are rightly logged, as is what follows from them. A round with a timeout
//! is therefore repeated. If every round has one, only other messages that appear in all rounds fail the test.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Slowed, random_bytes, sync, wait_until};
use cairn_proto::tunables::Tunables;
use rand::Rng;
use rand::rngs::StdRng;

const ROUNDS: u64 = 3;
const WRITERS: u64 = 4;
const FILES_PER_WRITER: usize = 15;
const FILE_BYTES: usize = 100_000;
/// Several times as many as the repair tasks of one heartbeat.
const SMALL_FILES: usize = 1500;
/// An fsync would store a smaller file inline, and the file might be deleted before it ever has a block.
const SMALL_FILE_BYTES: usize = Tunables::PRODUCTION.synced_inline_bytes as usize + 1;
/// The leader repeats a repair task after 5 s. Waiting less only makes the test less sensitive.
const AFTERMATH: Duration = Duration::from_secs(6);

/// A new leader logs this. It is no warning, but explains those of the former leader.
const ELECTION: &str = "leads the metadata group";
/// Parts of the messages about a process that did not run or respond in time, or about the election that this causes.
const TIMEOUTS: &[&str] = &[
    ELECTION,
    "timeout",
    "Timeout",
    "this server did not run",
    "this server has stalled",
    "could not serve clients for a while",
    "a part of this process does not respond",
    "much slower than it should be",
    "metadata servers to send their time",
    "no metadata leader answered within",
    "no answer within",
    "no response to a mutation yet",
    "calls are waiting for the cluster",
    "no write quorum yet",
    "no replica has answered yet",
    "did not answer a recall in time",
    "too few report",
];

/// Overwrites each file, reads it through the other mount right away, and deletes every second one.
fn work(directory: &Path, other: &Path, mut rng: StdRng) {
    fs::create_dir(directory).expect("mkdir");
    let mut bytes = vec![0; FILE_BYTES];
    for number in 0..FILES_PER_WRITER {
        let name = number.to_string();
        for _ in 0..3 {
            rng.fill_bytes(&mut bytes);
            let mut file = File::create(directory.join(&name)).expect("create");
            file.write_all(&bytes).and_then(|()| file.sync_all()).expect("write");
        }
        assert!(fs::read(other.join(&name)).expect("read") == bytes);
        if number % 2 == 0 {
            fs::remove_file(directory.join(&name)).expect("unlink");
        }
    }
}

/// Writes many small files and deletes them at once, while a slower server still lacks some of their blocks.
fn unpack_and_delete(directory: &Path, mut rng: StdRng) {
    fs::create_dir(directory).expect("mkdir");
    for number in 0..SMALL_FILES {
        fs::write(directory.join(number.to_string()), random_bytes(&mut rng, SMALL_FILE_BYTES)).expect("write");
    }
    sync(directory);
    fs::remove_dir_all(directory).expect("remove");
}

/// Runs the workload once, and returns the warnings, errors and elections that were logged meanwhile.
fn round(cluster: &DevCluster, mounts: &[PathBuf; 2], seed: Seed, number: u64) -> Vec<String> {
    cluster.wait_healthy();
    let names = cluster.everything();
    let starts: Vec<usize> = names.iter().map(|name| cluster.log(name).lines().count()).collect();
    let condemned = || -> f64 {
        cluster.metadata_servers().iter().map(|name| cluster.counter(name, "cairn_blocks_condemned_total", "")).sum()
    };
    let before = condemned();
    std::thread::scope(|scope| {
        for writer in number * WRITERS..(number + 1) * WRITERS {
            let [own, other] = [writer, writer + 1].map(|mount| mounts[mount as usize % 2].join(writer.to_string()));
            scope.spawn(move || {
                work(&own, &other, seed.rng(writer));
                fs::remove_dir_all(&own).expect("remove");
            });
        }
    });
    // Writes do not wait for the slowest server, so repair and garbage collection meet.
    let slowed = Slowed::new(cluster.pid("chunk3").expect("it runs"));
    unpack_and_delete(&mounts[0].join("small"), seed.rng(ROUNDS * WRITERS + number));
    let files = SMALL_FILES as f64;
    wait_until("garbage collection", Duration::from_secs(120), || condemned() >= before + files);
    drop(slowed);
    std::thread::sleep(AFTERMATH);
    let mut found = Vec::new();
    for (name, start) in names.iter().zip(starts) {
        let log = cluster.log(name);
        assert!(log.contains(" INFO "), "the log of {name} has another format: {log}");
        let is_notable = |line: &&str| [" WARN ", " ERROR ", ELECTION].iter().any(|part| line.contains(part));
        found.extend(log.lines().skip(start).filter(is_notable).map(|line| format!("{name}: {line}")));
    }
    found
}

fn is_timeout(line: &str) -> bool {
    TIMEOUTS.iter().any(|part| line.contains(part))
}

/// Returns the message of a line without its time, its context and its fields.
fn message(line: &str) -> String {
    let text = line.split_once(" cairn_").map_or(line, |(_, text)| text);
    text.split(' ').take_while(|word| !word.contains('=')).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_healthy_cluster_logs_no_warnings() {
    let seed = Seed::new("quiet_logs");
    let cluster = DevCluster::start();
    let mounts = [cluster.mount(1), cluster.add_mount()];
    let mut in_every_round: Option<BTreeSet<String>> = None;
    for number in 0..ROUNDS {
        let lines = round(&cluster, &mounts, seed, number);
        if !lines.iter().any(|line| is_timeout(line)) {
            assert!(lines.is_empty(), "a healthy cluster logged:\n{}", lines.join("\n"));
            return;
        }
        eprintln!("round {number} had timeouts:\n{}", lines.join("\n"));
        let others: BTreeSet<String> =
            lines.iter().filter(|line| !is_timeout(line)).map(|line| message(line)).collect();
        in_every_round = Some(in_every_round.map_or_else(|| others.clone(), |known| &known & &others));
    }
    assert_eq!(in_every_round, Some(BTreeSet::new()), "these were logged in every round");
}
