//! Handovers while applications are busy.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{Locker, PauseMeter, Raise, Seed, require_sqlite, said, size, wait_for, wait_until};
use rand::RngExt;

use super::client::{BOUND, Client, small_cluster, start};

/// Increments a counter in one transaction after another until its standard input ends, and prints how often.
const COUNTER: &str = "
import select, sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=300, isolation_level=None)
count = 0
while not count or not select.select([sys.stdin], [], [], 0.02)[0]:
    db.execute('begin immediate')
    n = db.execute('select n from t').fetchone()[0]
    db.execute('update t set n = ?, b = randomblob(9000)', (n + 1,))
    db.execute('commit')
    count += 1
print(count)
";
const CREATE: &str = "
import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.execute('pragma journal_mode=' + sys.argv[2])
db.executescript('create table t(n, b); insert into t values(0, 0)')
";
const CHECK: &str = "
import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
print(db.execute('pragma integrity_check').fetchone()[0], db.execute('select n from t').fetchone()[0])
";

fn python(script: &str, database: &Path) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(database);
    command
}

/// Stops a program that runs `COUNTER`, and returns its number of transactions.
fn transactions(counter: Child) -> u64 {
    let output = counter.wait_with_output().expect("python");
    assert!(output.status.success(), "a transaction has failed");
    String::from_utf8_lossy(&output.stdout).trim().parse().expect("a number")
}

/// Runs fsx again and again until `stop` is set.
fn fsx(seed: Seed, file: &Path, stop: &AtomicBool) {
    let mut dice = seed.rng(0);
    while !stop.load(Ordering::Relaxed) {
        let mut command = Command::new("fsx");
        command.args(["-q", "-N", "1000", "-S", &dice.random::<u32>().to_string()]);
        command.arg("-f").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/fsx.toml"));
        let (status, text) = said(command.arg("-P").arg(std::env::temp_dir()).arg(file));
        assert_eq!(status, 0, "{command:?}: {text}");
    }
}

#[test]
fn handovers_under_fsx_and_sqlite_cause_no_error_and_lose_no_lock() {
    require_sqlite();
    let (seed, cluster) = (Seed::new("handover"), small_cluster());
    let mut client = Client::start(&cluster, &["--supervise"]);
    let (here, there) = (client.point.clone(), cluster.mount(1));
    let mut holder = Locker::with("f", "w", &here.join("locked"));
    holder.expect("posix f wr 0 10 try", "ok");
    let mut remote = Locker::with("f", "w", &there.join("locked"));
    // Only locks keep two counters from losing an increment. WAL mode also shares a mapping, so it needs one mount.
    let counters = [("delete", [&here, &there]), ("wal", [&here, &here])].map(|(mode, mounts)| {
        assert_eq!(said(python(CREATE, &here.join(mode)).arg(mode)).0, 0);
        let counter =
            |mount: &Path| python(COUNTER, &mount.join(mode)).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        (mode, mounts.map(|mount| counter(mount).expect("python")))
    });
    let stop = AtomicBool::new(false);
    scope(|scope| {
        let _stop = Raise(&stop);
        scope.spawn(|| fsx(seed, &here.join("fsx"), &stop));
        wait_until("fsx to start", BOUND, || here.join("fsx").exists());
        for _ in 0..size(3, 100, 1000) {
            client.reload();
            remote.refused("posix f wr 0 10 try", libc::EAGAIN);
        }
    });
    for (mode, counters) in counters {
        let total: u64 = counters.map(transactions).iter().sum();
        eprintln!("journal mode {mode}: {total} transactions");
        assert_eq!(said(&mut python(CHECK, &there.join(mode))).1.trim(), format!("ok {total}"));
    }
    assert_eq!(client.sessions(), 1);
}

#[test]
fn a_handover_pauses_applications_for_less_than_a_second_in_time() {
    let (_cluster, mut client) = start(&[]);
    let open_files = Vec::from_iter((0..200).map(|number| fs::File::create(client.point.join(number.to_string()))));
    let meter = PauseMeter::start(&client.point.join("meter"));
    for _ in 0..10 {
        meter.wait_for_operations(20);
        client.reload();
    }
    meter.wait_for_operations(20);
    let pauses = meter.stop();
    eprintln!("{pauses:?}");
    assert!(pauses.longest < Duration::from_secs(1), "{pauses:?}");
    open_files.into_iter().for_each(|file| file.and_then(|file| file.sync_all()).expect("fsync"));
}

/// The kernel caches the absence of a name shortly before the handover begins, and the new file then gets no TTL.
#[test]
fn a_rename_does_not_wait_for_the_cached_absence_of_its_source_in_time() {
    let (_cluster, mut client) = start(&[]);
    let (here, stop) = (client.point.clone(), AtomicBool::new(false));
    let at = |number: u32| here.join(number.to_string());
    let longest = scope(|scope| {
        let renames = scope.spawn(|| {
            let rename = |number| {
                assert!(!at(number + 5).exists());
                fs::write(at(number), "").expect("create");
                let begun = Instant::now();
                fs::rename(at(number), here.join("renamed")).expect("rename");
                let took = begun.elapsed();
                std::thread::sleep(Duration::from_millis(10));
                took
            };
            (0..).take_while(|_| !stop.load(Ordering::Relaxed)).map(rename).max()
        });
        let stopping = Raise(&stop);
        wait_for("some renames", BOUND, || fs::metadata(here.join("renamed")).ok());
        (0..3).for_each(|_| client.reload());
        drop(stopping);
        renames.join().expect("the thread").expect("a rename")
    });
    assert!(longest < Duration::from_millis(750), "{longest:?}");
}
