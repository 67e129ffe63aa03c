//! A database whose program, mount or servers are killed: SQLite in both of its journal modes finds itself
//! whole afterwards, with every transaction that it had said to be committed.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, require_sqlite, size, wait_for};
use rand::Rng;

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

/// Waits until the writer has reported `count` more transactions in the file `printed`.
fn wait_for_transactions(printed: &Path, count: usize) {
    let reported = || fs::read_to_string(printed).expect("the writer's output").lines().count();
    let target = reported() + count;
    wait_for(&format!("{count} transactions"), Duration::from_secs(180), || (reported() >= target).then_some(()));
}

fn end(mut writer: Child) {
    // It may have ended itself, with an error.
    let _ = writer.kill();
    writer.wait().expect("wait");
}

#[test]
fn sqlite_keeps_every_transaction_when_anything_is_killed() {
    require_sqlite();
    let seed = Seed::new("databases");
    let cluster = DevCluster::with_shape(Shape::STANDARD.on_small_disks(512));
    let printed = cluster.outside().join("printed");
    let mut dice = seed.rng(0);
    let most_transactions = size("CAIRN_DATABASE_TRANSACTIONS", (100, 600, 600));
    for round in 0..size("CAIRN_DATABASE_ROUNDS", (1, 20)) {
        for (mode, killed) in ["delete", "wal"].iter().flat_map(|mode| KILLS.map(|killed| (*mode, killed))) {
            let path = cluster.mount(1).join(format!("{mode}.db"));
            let output = File::create(&printed).expect("a file");
            let writer = python(WRITER, &path, &[mode]).stdout(output).spawn().expect("python");
            wait_for_transactions(&printed, dice.random_range(1..=most_transactions));
            let names = killed.iter().flat_map(|name| match *name {
                "leader" => vec![cluster.leader()],
                "everything" => cluster.everything(),
                name => vec![name.to_owned()],
            });
            cluster.kill9_all(&names.collect::<Vec<_>>());
            cluster.up();
            if killed.contains(&"leader") {
                // Its program has noticed nothing, and goes on.
                wait_for_transactions(&printed, dice.random_range(most_transactions / 4..=most_transactions));
            }
            end(writer);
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
