//! SQLite in WAL mode and the lock table of LMDB, which only one mount can use at a time.

use std::fs;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Locker, Shape, require_sqlite, run, wait_until};

use super::{KEPT_OUT, TIMEOUT, two_lockers, wait_until_queued};

/// Lets two mounts insert a row at the same moment. The loser repeats its insert when the winner has closed.
const RIVALS: &str = "
import concurrent.futures, sqlite3, sys, threading
paths, start = sys.argv[1:], threading.Barrier(2)
def connect(path):
    return sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
def insert(db):
    start.wait()
    try:
        db.execute('insert into t values(1)')
    except sqlite3.Error as error:
        return str(error)
db = connect(paths[0])
db.executescript('pragma journal_mode=wal; create table t(n)')
db.close()
for done in range(1, 6):
    both = [connect(path) for path in paths]
    errors = list(concurrent.futures.ThreadPoolExecutor(2).map(insert, both))
    assert set(errors) == {None, 'database is locked'}, errors
    winner = errors.index(None)
    both[winner].close()
    db = both[1 - winner]
    db.execute('insert into t values(2)')
    assert db.execute('select count(*) from t').fetchone() == (2 * done,)
    db.close()
";

/// Returns the number of warnings that the two mounts have each logged about a file.
fn warnings(cluster: &DevCluster, path: &str) -> [usize; 2] {
    let is_warning = |line: &&str| line.contains("another mount is using this database") && line.contains(path);
    ["mount1", "mount2"].map(|mount| cluster.log(mount).lines().filter(is_warning).count())
}

#[test]
fn sqlite_in_wal_mode_is_busy_on_a_second_mount_and_loses_no_row() {
    require_sqlite();
    let cluster = DevCluster::with_shape(Shape::of(1));
    let paths = [cluster.mount(1), cluster.add_mount()].map(|mount| mount.join("rivals.db"));
    run(Command::new("python3").args(["-c", RIVALS]).args(paths));
    wait_until("the warning", TIMEOUT, || warnings(&cluster, "/rivals.db") != [0, 0]);
}

#[test]
fn the_first_lock_of_lmdb_waits_for_another_mount() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let (mut first, mut remote) = two_lockers(&one, &two, "lock.mdb");
    first.expect("posix f wr 0 1 try", "ok");
    first.expect("posix f rd 0 1 try", "ok");
    Locker::with("f", "w", &one.join("lock.mdb")).refused("posix f wr 0 1 try", KEPT_OUT);
    remote.refused("posix f rd 0 1 wait", KEPT_OUT);
    let mut killed = Locker::with("f", "w", &two.join("lock.mdb"));
    killed.waits("posix f wr 0 1 try");
    killed.kill();
    remote.waits("posix f wr 0 1 try");
    wait_until_queued(&cluster, &remote);
    first.kill();
    remote.wakes("ok");
    wait_until("the warning", TIMEOUT, || warnings(&cluster, "/lock.mdb") != [0, 0]);
    assert_eq!(warnings(&cluster, "/lock.mdb"), [0, 1]);

    let (mut here, mut there) = two_lockers(&one, &two, "ordinary-lock");
    fs::write(one.join("ordinary-lock"), b"4711\n").expect("write");
    here.expect("posix f rd 0 1 try", "ok");
    there.refused("posix f wr 0 1 try", KEPT_OUT);
    there.expect("posix f rd 0 1 wait", "ok");
}
