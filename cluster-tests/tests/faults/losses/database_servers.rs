//! MongoDB fails over from a frozen machine that then returns, and Redis runs through crashes of a supervised client.
//! After a restart, each has every change that it acknowledged, exactly once.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Raise, Running, Seed, Shape, Stopped, read_log, run, show_log, signal, wait_until,
};
use rand::RngExt;
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;

use super::supervised::Supervised;
use super::support::{BOUND, SHORT_SESSIONS};

fn tool(name: &str) -> Command {
    let directory = std::env::var_os("CAIRN_DATABASE_SERVERS").expect("deploy/test sets CAIRN_DATABASE_SERVERS");
    Command::new(Path::new(&directory).join("bin").join(name))
}

/// Runs a client that prints a number on each line.
fn numbers(command: &mut Command) -> Vec<usize> {
    run(command.stderr(Stdio::inherit())).lines().map(|line| line.parse().expect("a number")).collect()
}

/// A server that listens only on a Unix socket. It is killed when this value is dropped.
struct Server {
    process: Running,
    socket: PathBuf,
    /// Contains the log and the socket, whose path must be short.
    directory: tempfile::TempDir,
}

impl Server {
    /// Appends the path of the socket to the command, starts it, and waits until it has logged `ready`.
    fn start(command: &mut Command, ready: &str) -> Self {
        let directory = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let (socket, log) = (directory.path().join("server.sock"), directory.path().join("log"));
        command.arg(&socket).current_dir(directory.path()).stdout(File::create(&log).expect("create"));
        let mut server = Self { process: Running::start(command), socket, directory };
        wait_until(ready, BOUND, || {
            assert_eq!(server.process.try_wait().expect("wait"), None, "the server has ended at its start");
            read_log(&log).contains(ready)
        });
        server
    }

    fn shut_down(mut self) {
        assert!(signal(self.process.pid(), Signal::TERM));
        let status = self.process.exit(BOUND);
        assert!(status.success(), "the server has ended with {status}");
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_log(&self.directory.path().join("log"));
        }
    }
}

fn start_mongod(data: &Path) -> Server {
    let mut command = tool("mongod");
    command.arg("--dbpath").arg(data).args(["--wiredTigerCacheSizeGB", "0.25"]);
    // A checkpoint would end a server that has lost its files before it could acknowledge anything.
    command.args(["--syncdelay", "3600", "--setParameter", "diagnosticDataCollectionEnabled=false"]);
    Server::start(command.args(["--nounixsocket", "--bind_ip"]), "Waiting for connections")
}

const CONNECT: &str = "
import pymongo, sys
address = 'mongodb://' + sys.argv[1].replace('/', '%2F')
client = pymongo.MongoClient(address, journal=True, retryWrites=False, retryReads=False, socketTimeoutMS=120000)
collection = client.test.numbers
";
const INSERT: &str = "
for n in range(int(sys.argv[2]), int(sys.argv[3])):
    try:
        collection.insert_one({'n': n})
        print(n)
    except pymongo.errors.PyMongoError as error:
        print(f'insert {n} has failed: {error}', file=sys.stderr)
        if isinstance(error, pymongo.errors.ConnectionFailure):
            break
";
const FIND: &str = "
for document in collection.find():
    print(document['n'])
";

fn mongo_client(server: &Server, script: &str) -> Command {
    let mut command = tool("python3");
    command.args(["-I", "-c"]).arg([CONNECT, script].concat()).arg(&server.socket);
    command
}

/// Tries a journaled insert of each number while the server answers, and returns those that it has acknowledged.
fn insert(server: &Server, range: Range<usize>) -> Vec<usize> {
    numbers(mongo_client(server, INSERT).arg(range.start.to_string()).arg(range.end.to_string()))
}

fn is_unlocked(path: &Path) -> bool {
    let file = File::open(path).expect("open");
    flock(&file, FlockOperation::NonBlockingLockExclusive).and_then(|()| flock(&file, FlockOperation::Unlock)).is_ok()
}

#[test]
fn mongodb_keeps_every_acknowledged_insert_through_a_failover() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts(SHORT_SESSIONS));
    let (here, there) = (cluster.mount(1).join("mongodb"), cluster.add_mount().join("mongodb"));
    fs::create_dir(&here).expect("mkdir");
    let first = start_mongod(&here);
    assert_eq!(insert(&first, 0..50), Vec::from_iter(0..50));
    let lock = there.join("mongod.lock");
    assert!(!is_unlocked(&lock), "the first server holds its lock");

    // The server stops first, because a thread that waits for a frozen client cannot stop.
    let frozen_server = Stopped::new(first.process.pid());
    let frozen_client = cluster.freeze("mount1");
    wait_until("the frozen client to lose the lock", BOUND, || is_unlocked(&lock));
    let second = start_mongod(&there);
    assert_eq!(insert(&second, 50..100), Vec::from_iter(50..100));

    drop(frozen_client);
    drop(frozen_server);
    let late = insert(&first, 100..150);
    eprintln!("the first server has acknowledged {} inserts after its return", late.len());
    drop(first);
    second.shut_down();

    let restarted = start_mongod(&there);
    let found = numbers(&mut mongo_client(&restarted, FIND));
    for number in (0..100).chain(late) {
        assert_eq!(found.iter().filter(|other| **other == number).count(), 1, "the copies of insert {number}");
    }
    restarted.shut_down();
}

fn start_redis(data: &Path) -> Server {
    let mut command = tool("redis-server");
    command.arg("--dir").arg(data).args(["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0", "--save", ""]);
    Server::start(command.args(["--port", "0", "--unixsocket"]), "Ready to accept connections")
}

/// Pushes each number once until `done` is set. Counts and returns those that Redis has acknowledged.
fn push(socket: &Path, count: &AtomicUsize, done: &AtomicBool) -> Vec<usize> {
    let mut stream = BufReader::new(UnixStream::connect(socket).expect("connect"));
    stream.get_ref().set_read_timeout(Some(BOUND)).expect("a timeout");
    let mut acknowledged = Vec::new();
    for number in (0..usize::MAX).take_while(|_| !done.load(Ordering::SeqCst)) {
        stream.get_mut().write_all(format!("RPUSH list {number}\r\n").as_bytes()).expect("write");
        let mut reply = String::new();
        stream.read_line(&mut reply).expect("read");
        assert!(reply.starts_with(':'), "Redis has answered {reply:?}");
        acknowledged.push(number);
        count.fetch_add(1, Ordering::SeqCst);
    }
    acknowledged
}

#[test]
fn redis_keeps_every_acknowledged_element_once_through_crashes_of_the_client() {
    let mut dice = Seed::new("redis").rng(0);
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = Supervised::start(&cluster);
    let data = mount.point().join("redis");
    fs::create_dir(&data).expect("mkdir");
    let server = start_redis(&data);
    let file = cluster.mount(1).join("redis/appendonlydir/appendonly.aof.1.incr.aof");

    let (count, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let acknowledged = scope(|scope| {
        let finish = Raise(&done);
        let pusher = scope.spawn(|| push(&server.socket, &count, &done));
        // Each stat recalls the writer's lease, so that kills often meet an append in progress.
        scope.spawn(|| {
            while !done.load(Ordering::SeqCst) {
                fs::metadata(&file).expect("stat");
                sleep(Duration::from_millis(50));
            }
        });
        let wait_for_pushes = || {
            let goal = count.load(Ordering::SeqCst) + 100;
            wait_until("further pushes", BOUND, || count.load(Ordering::SeqCst) >= goal || pusher.is_finished());
        };
        for _ in 0..20 {
            mount.kill_after(|| {
                wait_for_pushes();
                sleep(Duration::from_millis(dice.random_range(0..400)));
            });
        }
        wait_for_pushes();
        drop(finish);
        pusher.join().expect("Redis answers every push")
    });
    server.shut_down();

    let restarted = start_redis(&data);
    let found = numbers(tool("redis-cli").arg("-s").arg(&restarted.socket).args(["LRANGE", "list", "0", "-1"]));
    let difference = found.iter().zip(&acknowledged).find(|(stored, pushed)| stored != pushed);
    assert_eq!(difference, None, "the first element that differs, as stored and as pushed");
    assert_eq!(found.len(), acknowledged.len(), "the length of the list");
    restarted.shut_down();
}
