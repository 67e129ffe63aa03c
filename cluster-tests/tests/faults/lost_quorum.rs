//! The cluster has no quorum. Calls wait, and on a soft mount fail with ETIMEDOUT within the time limit. An unmount
//! returns promptly, and work continues when a server returns.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, Locker, OwnMount, Running, Shape, SharedMapping, is_alive, program, run, wait_for, wait_until,
    write_synced,
};

/// The call timeout of the mount under test, and what a busy machine may add. A call that waits twice exceeds their sum.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
const SLACK: Duration = Duration::from_secs(6);

/// A mount may answer from memory while its leases last, exclusive ones for 10 s.
const LEASES_OVER: Duration = Duration::from_millis(10_500);

/// A call on a mount without a quorum.
type Call = (&'static str, fn(&Path) -> io::Result<()>);

const CALLS: &[Call] = &[
    ("stat", |mount| fs::metadata(mount.join("file")).map(|_| ())),
    ("open and read", |mount| fs::read(mount.join("file")).map(|_| ())),
    ("create", |mount| File::create(mount.join("new")).map(|_| ())),
    ("readdir", |mount| fs::read_dir(mount.join("folder"))?.try_for_each(|entry| entry.map(|_| ()))),
    ("rename", |mount| fs::rename(mount.join("file"), mount.join("other"))),
];

#[test]
fn calls_time_out_unmount_returns_and_work_goes_on() {
    let cluster = DevCluster::start();
    let own = OwnMount::with_call_timeout(&cluster, "short", CALL_TIMEOUT);
    let (mount, second) = (own.point().to_owned(), cluster.add_mount());
    let kept = cluster.mount(1).join("kept");
    fs::write(&kept, b"kept").expect("write");
    fs::write(mount.join("file"), b"before").expect("write");
    fs::create_dir(mount.join("folder")).expect("mkdir");
    let (leader, follower) = (cluster.leader(), cluster.follower());
    // Started before a file is open: a new process closes its copies of open files, and closing flushes.
    let back = cluster.prepare_start(&follower);
    let mut umount = Command::new("sh")
        .args(["-c", "read go; exec umount \"$0\""])
        .arg(&second)
        .stdin(Stdio::piped())
        .spawn()
        .expect("sh starts");
    let mut opened = File::create(mount.join("opened")).expect("create");
    let mut listing = fs::read_dir(mount.join("folder")).expect("opendir");
    cluster.kill9(&leader);
    cluster.kill9(&follower);

    opened.write_all(b"dirty").expect("a write goes to the mount's memory");
    std::thread::sleep(LEASES_OVER);
    std::thread::scope(|scope| {
        let mut running = vec![("fsync", scope.spawn(|| timed(|| opened.sync_all())))];
        let continued = move || listing.try_for_each(|entry| entry.map(drop));
        running.push(("readdir of an open directory", scope.spawn(|| timed(continued))));
        for (what, call) in CALLS {
            let mount = &mount;
            running.push((what, scope.spawn(move || timed(|| call(mount)))));
        }
        // Meanwhile a mount is taken away, as people do it.
        let pid = cluster.pid("mount2").expect("mount2 runs");
        let start = Instant::now();
        umount.stdin.take().expect("piped").write_all(b"go\n").expect("sh reads");
        let status = umount.wait().expect("umount ends");
        eprintln!("umount without a quorum: {status} after {:?}", start.elapsed());
        assert!(start.elapsed() < Duration::from_secs(5), "umount took {:?}", start.elapsed());
        assert!(status.success());
        wait_until("the end of the mount's process", Duration::from_secs(15), || !is_alive(pid));
        for (what, thread) in running {
            let (result, took) = thread.join().expect("the call does not panic");
            eprintln!("{what} without a quorum: {result:?} after {took:?}");
            let code = result.expect_err("there is no quorum").raw_os_error();
            assert_eq!(code, Some(libc::ETIMEDOUT), "{what}");
            assert!(took > Duration::from_secs(3), "{what} did not wait: {took:?}");
            assert!(took < CALL_TIMEOUT + SLACK, "{what} took {took:?}");
        }
    });

    // A call that began without a quorum ends well when there is one in time. It runs on the mount without a
    // timeout.
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| timed(|| fs::read(&kept).map(|_| ())));
        std::thread::sleep(Duration::from_secs(2));
        assert!(!waiting.is_finished(), "the call did not wait for a quorum");
        back.go();
        let (result, took) = waiting.join().expect("the call does not panic");
        eprintln!("read across the return of a server: {result:?} after {took:?}");
        result.expect("work continues");
    });
    fs::write(mount.join("after"), b"after").expect("write");
    assert_eq!(fs::read(mount.join("after")).expect("read"), b"after");
    // What timed out may have happened or not, but nothing in between.
    let (old, new) = (fs::read(mount.join("file")), fs::read(mount.join("other")));
    assert!(old.is_ok() != new.is_ok(), "rename: {old:?} and {new:?}");
    assert_eq!(old.or(new).expect("one of them"), b"before");
    opened.sync_all().ok();
    drop(opened);
    cluster.up();
    cluster.wait_healthy();
}

#[test]
fn stores_into_a_mapping_outlast_the_timeout_of_their_writeback() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let own = OwnMount::with_call_timeout(&cluster, "short", CALL_TIMEOUT);
    let (path, other) = (own.point().join("file"), cluster.mount(1).join("file"));
    fs::write(&path, b"before").expect("write");
    let file = File::options().read(true).write(true).open(path).expect("open");
    let mut mapping = SharedMapping::of(&file, 6).expect("mmap");
    mapping.bytes_mut().copy_from_slice(b"stored");
    let frozen = cluster.freeze("meta1");
    std::thread::sleep(LEASES_OVER);
    assert_eq!(mapping.sync().expect_err("there is no quorum").raw_os_error(), Some(libc::ETIMEDOUT));
    drop(frozen);
    file.sync_all().expect("nothing is lost");
    assert_eq!((&*mapping.bytes_mut(), &*fs::read(other).expect("read")), (&b"stored"[..], &b"stored"[..]));
}

/// Maps a file, and waits for a line. It then prints the last byte. With `store`, it first changes the first byte.
const READER: &str = "
import mmap, os, sys
stores = sys.argv[1] == 'store'
file = os.open(sys.argv[2], os.O_RDWR if stores else os.O_RDONLY)
mapping = mmap.mmap(file, 0, prot=mmap.PROT_READ | stores * mmap.PROT_WRITE)
if stores:
    mapping[0] = 9
print('mapped', flush=True)
input()
print(mapping[-1])
";

#[test]
fn page_faults_wait_for_the_cluster_until_they_are_killed_or_the_unmount_is_forced() {
    let bound = Duration::from_secs(60);
    let cluster = DevCluster::with_shape(Shape::of(1));
    fs::create_dir(cluster.mount(1).join("d")).expect("mkdir");
    for (byte, name) in (1..).zip(["live", "past", "killed", "aborted", "changed"]) {
        write_synced(cluster.mount(1).join("d").join(name), vec![byte; 8 << 20]);
    }
    cluster.administer(&["snapshot", "create", "/d", "s"]);
    let [own, mut forced] = ["own", "forced"].map(|name| OwnMount::with_flags(&cluster, name, &[]));
    let start = |mount: &OwnMount, how: &str, name: &str| {
        let mut python = Command::new("python3");
        python.args(["-c", READER, how]).arg(mount.point().join("d").join(name));
        let mut reader = Running::start(python.stdin(Stdio::piped()).stdout(Stdio::piped()));
        assert_eq!(next_line(&mut reader), "mapped\n", "{name}");
        reader
    };
    let go = |reader: &mut Running| writeln!(reader.stdin.as_mut().expect("piped")).expect("it reads");
    let [mut live, mut past, mut killed] = ["live", ".snapshots/s/past", "killed"].map(|it| start(&own, "read", it));
    let (mut aborted, mut storing) = (start(&forced, "read", "aborted"), start(&own, "store", "changed"));

    let frozen = ["chunk1", "meta1"].map(|name| cluster.freeze(name));
    [&mut live, &mut past, &mut killed, &mut aborted].into_iter().for_each(go);
    let logged = |text: &str| own.log().matches(text).count();
    wait_until("the wait in the log", bound, || logged("calls are waiting for the cluster") > 0);
    std::thread::sleep(Duration::from_secs(1));
    // The second process has to write its page back, and to close its file.
    for process in [&mut killed, &mut storing] {
        process.kill().expect("kill");
        assert_eq!(process.exit(bound).signal(), Some(libc::SIGKILL));
    }
    run(Command::new("umount").args(["-f", "-l"]).arg(forced.point()));
    assert!(!aborted.exit(bound).success());
    forced.process.exit(bound);

    drop(frozen);
    for (reader, byte) in [(&mut live, "1\n"), (&mut past, "2\n")] {
        assert_eq!((reader.exit(bound).code(), &*next_line(reader)), (Some(0), byte));
    }
    wait_until("the end of the wait in the log", bound, || logged("no longer waiting for the cluster") > 0);
    assert_eq!((logged("calls are waiting for the cluster"), logged("no longer waiting for the cluster")), (1, 1));
    assert_eq!(fs::read(own.point().join("d/changed")).expect("read")[..2], [9, 5]);
}

fn next_line(process: &mut Running) -> String {
    let mut line = String::new();
    BufReader::new(process.stdout.as_mut().expect("piped")).read_line(&mut line).expect("read");
    line
}

#[test]
fn lock_requests_end_during_an_outage_and_a_late_unlock_spares_the_next_lock() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let own = OwnMount::with_call_timeout(&cluster, "short", CALL_TIMEOUT);
    let (patient, calls) = (cluster.add_mount(), ["flock f ex", "posix f wr 0 0"].repeat(4));
    let open = |mount: &Path, number: usize| Locker::with("f", "w", &mount.join(number.to_string()));
    (0..=calls.len()).for_each(|number| fs::write(own.point().join(number.to_string()), b"").expect("write"));
    let mut holders = Vec::from_iter((0..calls.len()).map(|number| open(own.point(), number)));
    holders.iter_mut().zip(&calls).for_each(|(holder, call)| holder.expect(&format!("{call} try"), "ok"));
    let mut timing_out = ["try", "wait"].map(|how| (how, open(own.point(), calls.len())));
    let mut killed = ["try", "wait"].map(|how| (how, Locker::with("f", "r", &patient.join(calls.len().to_string()))));
    let frozen = cluster.freeze("meta1");
    std::thread::sleep(LEASES_OVER);

    for (holder, call) in holders.iter_mut().zip(&calls) {
        holder.tell(&format!("{} try", call.replace("ex", "un").replace("wr", "un")));
    }
    timing_out.iter_mut().for_each(|(how, locker)| locker.tell(&format!("flock f ex {how}")));
    for (how, locker) in &mut killed {
        locker.waits(&format!("flock f ex {how}"));
        // This mount has no timeout.
        assert!(locker.kill() < Duration::from_secs(20), "{how}");
    }
    for locker in holders.iter().chain(timing_out.iter().map(|(_, locker)| locker)) {
        locker.wakes(&format!("errno {}", libc::ETIMEDOUT));
    }
    holders.iter_mut().zip(&calls).for_each(|(holder, call)| holder.tell(&format!("{call} wait")));
    std::thread::sleep(Duration::from_millis(200));
    drop(frozen);
    for (number, (holder, call)) in holders.iter().zip(&calls).enumerate() {
        holder.wakes("ok");
        open(&cluster.mount(1), number).refused(&format!("{call} try"), libc::EAGAIN);
    }
}

/// Two of three metadata servers are lost with their disks. The third continues alone with all its data, and other
/// servers can be added again.
#[test]
fn the_last_server_goes_on_alone_if_somebody_decides_it() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let mount = cluster.mount(1);
    let (file, folder) = (mount.join("file"), File::open(&mount).expect("open"));
    fs::write(&file, vec![5; 700_000]).expect("write");
    folder.sync_all().expect("fsync");
    cluster.wait_healthy();
    drop(folder);
    let left = cluster.follower();
    // The fsync needed only two of the servers, and a server that is behind still counts as healthy.
    wait_for("the follower to have the whole log", Duration::from_secs(60), || {
        cluster.try_status()?.nodes.iter().any(|node| node.name == left && node.lag_entries == Some(0)).then_some(())
    });
    let lost = cluster.metadata_servers_except(&left);
    let recover = |more: &[&str]| {
        let mut command = Command::new(program("cairn-meta"));
        command.args(["recover", "--config"]).arg(cluster.config(&left)).args(more).output().expect("it starts")
    };
    let refused = recover(&["--alone"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("stop it first"), "{refused:?}");
    cluster.kill9_all(&lost);
    cluster.kill9(&left);
    lost.iter().for_each(|name| fs::remove_dir_all(cluster.data().join(name)).expect("a disk is lost"));

    let seen = recover(&[]);
    assert!(String::from_utf8_lossy(&seen.stdout).contains("Later changes are lost"), "{seen:?}");
    let done = recover(&["--alone"]);
    assert!(done.status.success(), "{done:?}");
    cluster.prepare_start(&left).go();
    let bytes = wait_for("the file", Duration::from_secs(90), || fs::read(&file).ok());
    assert_eq!(bytes, vec![5; 700_000]);
    fs::write(mount.join("new"), "still works").expect("write");
    let listed = run(&mut cluster.command(&["node", "list"]));
    assert!(listed.contains(&left) && lost.iter().all(|name| !listed.contains(name.as_str())), "{listed}");
}

fn timed(call: impl FnOnce() -> io::Result<()>) -> (io::Result<()>, Duration) {
    let start = Instant::now();
    let result = call();
    (result, start.elapsed())
}
