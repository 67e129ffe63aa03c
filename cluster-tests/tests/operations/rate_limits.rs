//! Rate limits delay the applications of a mount, and nothing else.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Running, Shape, drop_cached_pages, free_address, http, open, own_loopback, program, run,
    signal, wait_until, write_synced,
};
use rustix::process::Signal;

const BOUND: Duration = Duration::from_secs(30);
const MIB: usize = 1 << 20;

/// Starts `dd` with one direct read, which takes 16 s for each MiB at the lowest limit. Returns when it is waiting.
fn slow_reader(file: &Path) -> Running {
    let mut dd = Command::new("dd");
    dd.arg(format!("if={}", file.display())).args(["of=/dev/null", "iflag=direct", "bs=16M", "count=1", "status=none"]);
    let reader = Running::start(&mut dd);
    wait_for_call(reader.pid(), &format!("{} 0x0 ", libc::SYS_read));
    reader
}

/// Waits until a thread sleeps in a system call whose line in /proc begins with `call`.
fn wait_for_call(thread: i32, call: &str) {
    let line = || fs::read_to_string(format!("/proc/{thread}/syscall")).expect("the call is delayed");
    wait_until("a delayed call", BOUND, || line().starts_with(call));
}

/// Runs `recall` while `delayed` waits in a system call.
fn beside(call: libc::c_long, delayed: &(dyn Fn() + Sync), recall: &dyn Fn()) {
    let (sender, receiver) = std::sync::mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || {
            // SAFETY: The call has no arguments, and cannot fail.
            sender.send(unsafe { libc::gettid() }).expect("send");
            delayed();
        });
        wait_for_call(receiver.recv().expect("a thread"), &format!("{call} "));
        // The call may first ask for the attributes.
        thread::sleep(Duration::from_millis(200));
        recall();
    });
}

#[test]
fn a_delayed_read_does_not_time_out_and_blocks_no_handover_signal_or_unmount() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    open(&cluster.mount(1).join("file")).set_len(16 << 20).expect("truncate");
    let mut mount =
        OwnMount::with_flags(&cluster, "limited", &["--supervise", "--read-limit=64K", "--call-timeout-s=3"]);
    wait_until("the supervisor", BOUND, || mount.log().contains("holding the descriptors of the mount"));
    // The limit must outlast a crash.
    let client = fs::read_to_string(format!("/proc/{0}/task/{0}/children", mount.pid())).expect("the children");
    assert!(signal(client.trim().parse().expect("one process ID"), Signal::KILL));
    wait_until("a successor", BOUND, || mount.log().contains("took the mount over"));
    let file = mount.point().join("file");
    let mut reader = slow_reader(&file);
    thread::sleep(Duration::from_millis(3200));
    assert!(reader.try_wait().expect("wait").is_none(), "the read has ended");
    run(Command::new(program("cairn-mount")).arg("--reload").arg(mount.point()));
    // The successor delays the rest of the read if the kernel sends its parts one after another.
    assert!(reader.try_wait().expect("wait").is_none_or(|status| status.success()));
    drop(reader);

    write_synced(cluster.mount(1).join("tiny"), "x");
    let (mut killed, mut remaining) = (slow_reader(&file), slow_reader(&file));
    // Only the bytes that exist count, so this read does not wait behind the large ones.
    let tiny = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(mount.point().join("tiny"));
    assert_eq!(tiny.and_then(|tiny| tiny.read_at(&mut vec![0; MIB], 0)).expect("read"), 1);
    assert!(signal(killed.pid(), Signal::KILL));
    killed.exit(BOUND);
    assert!(remaining.try_wait().expect("wait").is_none(), "the successor has no limit");
    assert!(signal(mount.pid(), Signal::TERM));
    assert!(mount.process.exit(BOUND).success());
    remaining.exit(BOUND);
}

#[test]
fn a_recall_does_not_wait_for_the_pages_of_delayed_requests() {
    let (cluster, address) = (DevCluster::with_shape(Shape::of(1)), free_address(own_loopback()));
    write_synced(cluster.mount(1).join("read"), vec![1; 2 * MIB]);
    let endpoint = format!("--metrics={address}");
    let flags = [endpoint.as_str(), "--read-limit=64K", "--write-limit=64K"];
    let mount = OwnMount::nearby(&cluster, "limited", &cluster.config("mount1"), &flags);
    let (read, written) = (mount.point().join("read"), open(&mount.point().join("written")));
    // This write takes 8 s at the limit, and its last page stays locked.
    let large = vec![2; MIB / 2 + 1];
    beside(libc::SYS_pwrite64, &|| written.write_all_at(&large, 0).expect("write"), &|| {
        assert!(large.starts_with(&fs::read(cluster.mount(1).join("written")).expect("read")));
    });
    assert!(fs::read(cluster.mount(1).join("written")).expect("read") == large);

    let cached = File::open(&read).expect("open");
    beside(libc::SYS_pread64, &|| cached.read_exact_at(&mut vec![0; MIB / 8], MIB as u64).expect("read"), &|| {
        let other = open(&cluster.mount(1).join("read"));
        other.write_all_at(&[3], 0).and_then(|()| other.sync_all()).expect("write");
    });
    let (_, metrics) = http(address, "GET", "/metrics").expect("the metrics");
    for limit in ["read", "write"] {
        let is_wait = |line: &str| line.starts_with("cairn_mount_limit_wait_seconds_count") && line.contains(limit);
        assert!(metrics.lines().any(is_wait), "{metrics}");
    }
    assert!(!metrics.lines().any(|line| line.contains("wait=\"pages\"") && !line.ends_with(" 0")), "{metrics}");
}

#[test]
fn a_read_beside_a_delayed_write_sees_the_change_of_another_client() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = OwnMount::with_flags(&cluster, "limited", &["--write-limit=64K"]);
    let file = open(&mount.point().join("file"));
    file.write_all_at(&[1; 4096], 0).expect("write");
    let other = open(&cluster.mount(1).join("file"));
    let change_and_read = |value: u8| {
        let mut byte = [0];
        other.write_all_at(&[value], 0).and_then(|()| file.read_exact_at(&mut byte, 0)).expect("write and read");
        assert_eq!(byte, [value]);
    };
    change_and_read(2);
    beside(libc::SYS_pwrite64, &|| file.write_all_at(&vec![1; MIB / 2], MIB as u64).expect("write"), &|| {
        change_and_read(3)
    });
}

#[test]
fn the_rates_hold_within_a_tenth_in_time() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = OwnMount::with_flags(&cluster, "limited", &["--read-limit=8M", "--write-limit=8M", "--op-limit=200"]);
    for (threads, flags, size) in [(1, 0, 16 << 10), (4, 0, MIB), (4, libc::O_DIRECT, 128 << 10)] {
        // Each kind of work amounts to four seconds at its limit.
        let measure = |what: &str, work: &(dyn Fn(&Path) + Sync)| {
            let begun = Instant::now();
            thread::scope(|scope| {
                for index in 0..threads {
                    let path = mount.point().join(format!("{size}-{index}"));
                    scope.spawn(move || work(&path));
                }
            });
            let share = 4.0 / begun.elapsed().as_secs_f64();
            eprintln!("{what}, {threads} threads, flags {flags:#x}, {size} bytes: {share:.3} of the limit");
            assert!((0.9..=1.1).contains(&share));
        };
        let offsets = || (0..(32_u64 << 20) / threads).step_by(size);
        measure("write", &|path| {
            let file = OpenOptions::new().write(true).create_new(true).custom_flags(flags).open(path).expect("create");
            let data = vec![7; size];
            offsets().for_each(|offset| file.write_all_at(&data, offset).expect("write"));
        });
        measure("read", &|path| {
            drop_cached_pages(path);
            let file = OpenOptions::new().read(true).custom_flags(flags).open(path).expect("open");
            let (mut data, expected) = (vec![0; size], vec![7; size]);
            for offset in offsets() {
                file.read_exact_at(&mut data, offset).expect("read");
                assert!(data == expected, "wrong bytes at {offset}");
            }
        });
        measure("mkdir", &|path| {
            (0..800 / threads)
                .for_each(|index| fs::create_dir(path.with_extension(format!("{index}"))).expect("mkdir"));
        });
    }
}
