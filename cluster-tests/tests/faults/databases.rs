//! A database recovers with every committed transaction after its program, mount or servers were killed, and from a
//! clone of any snapshot that was created while it was being written.

use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Running, Seed, Shape, require_sqlite, run, size, wait_until};
use rand::RngExt;

/// Adds rows with the numbers that follow, a transaction each, and prints each once it is committed. With a rollback
/// journal a commit is the journal's unlink: `extra` syncs the directory after it, which every file system asks for.
const WRITER: &str = "
import sqlite3, sys
path, mode = sys.argv[1:]
db = sqlite3.connect(path, timeout=60, isolation_level=None)
assert db.execute('pragma journal_mode=' + mode).fetchone()[0] == mode
db.execute('pragma synchronous=extra')
db.execute('create table if not exists t(n integer primary key, b blob)')
n = db.execute('select coalesce(max(n), 0) from t').fetchone()[0]
while True:
    n += 1
    db.execute('begin immediate')
    db.execute('insert into t values(?, randomblob(3000))', (n,))
    db.execute('update t set b = randomblob(5000) where n = abs(random()) % ?', (n,))
    db.execute('commit')
    print(n, flush=True)
";

/// Prints how many rows there are, if they are the first ones without a gap.
const CHECK: &str = "
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=60)
found = db.execute('pragma integrity_check').fetchall()
assert found == [('ok',)], found
count, last = db.execute('select count(*), coalesce(max(n), 0) from t').fetchone()
assert count == last, (count, last)
print(count)
";

/// What is killed while the database is written to; the database's program is in the end, too.
const KILLS: [&[&str]; 4] = [&[], &["mount1"], &["leader", "chunk1"], &["everything"]];

fn python(script: &str, path: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(path).args(arguments);
    command
}

/// Starts a program whose output goes to the file `printed`.
fn start_writer(command: &mut Command, printed: &Path) -> Running {
    Running::start(command.stdout(File::create(printed).expect("a file")))
}

/// Returns the number of transactions that the writer has reported in the file `printed`.
fn committed(printed: &Path) -> usize {
    fs::read_to_string(printed).expect("the writer's output").lines().filter(|line| !line.is_empty()).count()
}

/// Waits until the writer has reported `count` more transactions in the file `printed`.
fn wait_for_transactions(printed: &Path, count: usize) {
    let target = committed(printed) + count;
    wait_until(&format!("{count} transactions"), Duration::from_secs(180), || committed(printed) >= target);
}

#[test]
fn sqlite_keeps_every_transaction_when_anything_is_killed() {
    require_sqlite();
    let seed = Seed::new("databases");
    let cluster = DevCluster::with_shape(Shape::STANDARD.on_small_disks(512));
    let printed = cluster.outside().join("printed");
    let mut dice = seed.rng(0);
    let most_transactions = size(40, 600, 600);
    for round in 0..size(1, 1, 20) {
        for (mode, killed) in ["delete", "wal"].iter().flat_map(|mode| KILLS.map(|killed| (*mode, killed))) {
            let path = cluster.mount(1).join(format!("{mode}.db"));
            let writer = start_writer(&mut python(WRITER, &path, &[mode]), &printed);
            wait_for_transactions(&printed, dice.random_range(1..=most_transactions));
            let names = killed.iter().flat_map(|name| match *name {
                "leader" => vec![cluster.leader()],
                "everything" => cluster.everything(),
                name => vec![name.to_owned()],
            });
            cluster.kill9_all(&names.collect::<Vec<_>>());
            cluster.up();
            if killed.contains(&"leader") {
                // The writer must continue without noticing the failover.
                wait_for_transactions(&printed, dice.random_range(most_transactions / 4..=most_transactions));
            }
            drop(writer);
            let said = fs::read_to_string(&printed).expect("what was printed");
            let committed: u64 = said.lines().last().map_or(0, |line| line.parse().expect("a number"));
            let checked = python(CHECK, &path, &[]).output().expect("python");
            let found = String::from_utf8_lossy(&checked.stdout).trim().to_owned();
            let what = format!("round {round}, journal {mode}, killed {killed:?}");
            assert!(checked.status.success(), "{what}: {}", String::from_utf8_lossy(&checked.stderr));
            eprintln!("{what}: {committed} said to be committed, {found} found");
            assert!(committed > 0, "{what}: nothing was written, which shows nothing");
            // The last one may have been committed without a word.
            let found: u64 = found.parse().expect("a number");
            assert!(found == committed || found == committed + 1, "{what}: {committed} committed, {found} found");
        }
    }
}

/// Creates snapshots of `/db` while a writer runs. Returns how many transactions were committed before each of them.
fn snapshots_under_load(cluster: &DevCluster, printed: &Path, seed: &Seed) -> Vec<usize> {
    let mut dice = seed.rng(0);
    let snapshot = |number: usize| {
        wait_for_transactions(printed, dice.random_range(1..40));
        let before = committed(printed);
        cluster.administer(&["snapshot", "create", "/db", &number.to_string()]);
        before
    };
    (0..size(2, 50, 50)).map(snapshot).collect()
}

/// Clones each snapshot, and checks the number of rows that `recover` finds in the clone.
fn check_clones(cluster: &DevCluster, committed: &[usize], recover: impl Fn(&Path) -> usize) {
    for (number, committed) in committed.iter().enumerate() {
        cluster.administer(&["snapshot", "clone", "/db", &number.to_string(), "/clone"]);
        let clone = cluster.mount(1).join("clone");
        let found = recover(&clone);
        assert!(found >= *committed, "snapshot {number}: {committed} committed before it, {found} found");
        fs::remove_dir_all(clone).expect("remove the clone");
        cluster.administer(&["snapshot", "delete", "/db", &number.to_string()]);
    }
}

#[test]
fn sqlite_recovers_from_a_clone_of_every_snapshot() {
    require_sqlite();
    let (seed, cluster) = (Seed::new("databases"), DevCluster::with_shape(Shape::of(1)));
    let (directory, printed) = (cluster.mount(1).join("db"), cluster.outside().join("printed"));
    for mode in ["delete", "wal"] {
        fs::create_dir(&directory).expect("mkdir");
        let writer = start_writer(&mut python(WRITER, &directory.join("t.db"), &[mode]), &printed);
        let committed = snapshots_under_load(&cluster, &printed, &seed);
        drop(writer);
        check_clones(&cluster, &committed, |clone| {
            run(&mut python(CHECK, &clone.join("t.db"), &[])).trim().parse().expect("a number")
        });
        fs::remove_dir_all(&directory).expect("remove the database");
    }
}

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// A PostgreSQL server that listens only on a Unix socket. Dropping the value stops it without a checkpoint.
struct Postgres {
    data: PathBuf,
    sockets: PathBuf,
}

impl Postgres {
    fn command(program: &str) -> Command {
        let versions =
            fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed (Debian package postgresql)");
        let newest = versions.map(|version| version.expect("an entry").path()).max().expect("a version");
        let mut command = Command::new(newest.join("bin").join(program));
        command.uid(NOBODY).gid(NOBODY).current_dir("/").env_clear();
        command
    }

    fn start(data: &Path, sockets: &Path) -> Self {
        let server = Self { data: data.to_owned(), sockets: sockets.to_owned() };
        let options = format!("-k {} -c listen_addresses='' -c max_wal_size=32MB", sockets.display());
        let mut start = Self::command("pg_ctl");
        start.args(["start", "--timeout", "600", "-o", &options, "-D"]).arg(data).arg("-l").arg(sockets.join("log"));
        let is_started = start.stdout(Stdio::null()).status().expect("pg_ctl starts").success();
        assert!(is_started, "{}", fs::read_to_string(sockets.join("log")).unwrap_or_default());
        server
    }

    fn client(&self) -> Command {
        let mut command = Self::command("psql");
        command.args(["-qAtX", "-v", "ON_ERROR_STOP=1", "-d", "postgres", "-h"]).arg(&self.sockets);
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let mut stop = Self::command("pg_ctl");
        let _ = stop.args(["stop", "--timeout", "600", "-m", "immediate", "-D"]).arg(&self.data).output();
    }
}

#[test]
fn postgresql_recovers_from_a_clone_of_every_snapshot() {
    const SCHEMA: &str = "create extension amcheck; create table t(n serial primary key, b text)";
    const LOAD: &str = "insert into t(b) select string_agg(md5(random()::text), '') from generate_series(1, 900) \
                        returning n \\watch 0.001\n";
    const COUNT: &str = "select count(*) from t, bt_index_check('t_pkey', true) where length(b) = 28800 \
                         having count(*) = max(n)";
    let (seed, cluster) = (Seed::new("databases"), DevCluster::with_shape(Shape::of(1)));
    let (data, outside) = (cluster.mount(1).join("db"), cluster.outside());
    let (sockets, printed, script) = (outside.join("sockets"), outside.join("printed"), outside.join("load.sql"));
    for directory in [&data, &sockets] {
        fs::create_dir(directory).and_then(|()| chown(directory, Some(NOBODY), Some(NOBODY))).expect("a directory");
    }
    run(Postgres::command("initdb").args(["--data-checksums", "--auth", "trust", "-D"]).arg(&data));
    let server = Postgres::start(&data, &sockets);
    run(server.client().args(["-c", SCHEMA]));
    fs::write(&script, LOAD).expect("write");
    let writer = start_writer(server.client().stdin(File::open(&script).expect("open")), &printed);
    let committed = snapshots_under_load(&cluster, &printed, &seed);
    drop(writer);
    drop(server);
    check_clones(&cluster, &committed, |clone| {
        // The file names the process of the original server, whose number may be in use again.
        fs::remove_file(clone.join("postmaster.pid")).expect("the lock file");
        let recovered = Postgres::start(clone, &sockets);
        run(recovered.client().args(["-c", COUNT])).trim().parse().expect("rows without a gap")
    });
}
