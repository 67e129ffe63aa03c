//! Four clients run ordinary applications, each in its own directory, while a fifth lists everything. Clients are
//! frozen, cut off and killed, and the servers stop. No application sees an error other than a timeout, except for a
//! call that is in progress at a kill, and nothing that was acknowledged is missing.

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use cairn_cluster_tests::harness::{
    DevCluster, FarMachine, Link, NEAR, OwnMount, Running, Seed, Shape, ip, own_network, require_program,
    require_sqlite, run, size, wait_for,
};
use rand::RngExt;
use serde::Deserialize;

use super::supervised::Supervised;
use super::support::{BEYOND_LEASE, BOUND, LONG_SESSIONS};

/// The program that runs and checks the applications.
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/programs/applications.py");

/// One line of the program's output.
#[derive(Debug, Deserialize)]
struct Step {
    application: String,
    begin: f64,
    end: f64,
    error: Option<String>,
}

impl Step {
    /// Git and SQLite do not always name the error of the call that has failed.
    fn may_have_seen(&self, error: &str) -> bool {
        matches!(&*self.application, "git" | "sqlite") || self.error.as_ref().is_some_and(|text| text.contains(error))
    }

    fn is_acceptable(&self, kills: &[Range<f64>]) -> bool {
        let has_met_kill = kills.iter().any(|kill| self.begin < kill.end && kill.start < self.end);
        self.error.is_none() || (has_met_kill && self.may_have_seen("Input/output error"))
    }
}

fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs_f64()
}

/// A running instance of the program. It ends when its input is closed.
struct Loop {
    process: Running,
    output: PathBuf,
}

impl Loop {
    fn start(mode: &str, directory: &Path, output: PathBuf) -> Self {
        let mut command = Command::new("python3");
        command.args([PROGRAM, mode]).arg(directory).stdin(Stdio::piped());
        let process = Running::start(command.stdout(File::create(&output).expect("create")));
        Self { process, output }
    }

    fn steps(&self) -> Vec<Step> {
        let output = fs::read_to_string(&self.output).expect("read");
        let lines = output.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        lines.map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    fn finish(&mut self) {
        drop(self.process.stdin.take());
        let status = self.process.exit(BOUND);
        assert!(status.success(), "{} has ended with {status}", self.output.display());
    }
}

/// Waits until each loop has done four more steps, which is a whole round of the applications, and checks its errors.
/// The first loop runs on the supervised mount.
fn continue_after(event: &str, loops: &mut [Loop], kills: &[Range<f64>]) {
    let since = now();
    for (number, running) in loops.iter_mut().enumerate() {
        wait_for(&format!("client {number} to continue after {event}"), BOUND, || {
            assert_eq!(running.process.try_wait().expect("wait"), None, "client {number} after {event}");
            let steps = running.steps();
            check_errors(&steps, if number == 0 { kills } else { &[] }, &format!("client {number} after {event}"));
            (steps.iter().filter(|step| step.begin > since).count() >= 4).then_some(())
        });
    }
    eprintln!("all clients have continued {:.1} s after {event}", now() - since);
}

fn check_errors(steps: &[Step], kills: &[Range<f64>], context: &str) {
    let failed = Vec::from_iter(steps.iter().filter(|step| !step.is_acceptable(kills)).take(5));
    assert!(failed.is_empty(), "{context}: {failed:#?}");
}

#[test]
fn applications_lose_nothing_through_pauses_partitions_outages_and_crashes() {
    require_sqlite();
    require_program("git", "git");
    let seed = Seed::new("applications");
    let outage = Duration::from_secs(size(8, 120, 120) as u64);
    // In both forms, an outage is longer than a lease and shorter than a session.
    let (timeouts, pause) = match outage < Duration::from_secs(60) {
        true => (Some(LONG_SESSIONS), BEYOND_LEASE),
        false => (Shape::STANDARD.timeouts, Duration::from_secs(15)),
    };
    own_network();
    let machine = FarMachine::behind(Link { delay: Duration::ZERO, mbit: 1000.0, lost_percent: 0.0 }, seed);
    let cluster = DevCluster::with_shape(Shape { address: Some(NEAR), timeouts, ..Shape::STANDARD });
    let (supervised, far) = (Supervised::start(&cluster), OwnMount::of_cluster(&cluster, &machine, "far", &[]));
    let mounts = [supervised.point(), far.point(), &cluster.add_mount(), &cluster.add_mount()].map(Path::to_owned);
    let output = |number: usize| cluster.outside().join(format!("steps{number}"));
    let work = |number: usize| Loop::start("work", &mounts[number].join(number.to_string()), output(number));
    let mut loops = [work(0), work(1), work(2), work(3), Loop::start("list", &cluster.mount(1), output(4))];
    continue_after("the start", &mut loops, &[]);

    for (name, length) in [("mount2", pause), ("mount3", outage)] {
        let frozen = cluster.freeze(name);
        sleep(length);
        drop(frozen);
        continue_after(&format!("a freeze of {length:?}"), &mut loops[..4], &[]);
    }

    ip("link set dev link0 down");
    sleep(outage);
    ip("link set dev link0 up");
    continue_after("a partition", &mut loops[..4], &[]);

    let frozen = Vec::from_iter(cluster.servers().iter().map(|name| cluster.freeze(name)));
    sleep(outage);
    drop(frozen);
    continue_after("an outage of all servers", &mut loops[..4], &[]);

    let (mut kills, mut dice) = (Vec::new(), seed.rng(0));
    for _ in 0..size(3, 20, 200) {
        sleep(Duration::from_millis(dice.random_range(0..400)));
        kills.push(supervised.kill_after(now)..now());
        continue_after("a kill", &mut loops[..1], &kills);
    }

    for (number, running) in loops.iter_mut().enumerate() {
        running.finish();
        check_errors(&running.steps(), if number == 0 { &kills } else { &[] }, &format!("client {number} at the end"));
    }
    for number in 0..mounts.len() {
        let (directory, steps) = (cluster.mount(1).join(number.to_string()), File::open(output(number)).expect("open"));
        run(Command::new("python3").args([PROGRAM, "check"]).arg(directory).stdin(steps));
    }
}
