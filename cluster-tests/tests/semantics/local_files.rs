//! A mount reads data of chunk servers on its own machine from their files, and of all others over the network. A process
//! without a certificate gets no file, and nobody holds a disk for long.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Seed, Shape, drop_caches, require_program, run, sync, wait_until,
};
use rand::Rng;

const LOCAL: &str = "cairn_mount_local_read_bytes_total";
const ALL: &str = "cairn_mount_get_bytes_total";
/// A user who is neither root nor the servers' user.
const STRANGER: u32 = 54_321;

/// Connects to each local socket of the chunk server with this address. It asks for a block without a certificate,
/// and prints the sizes of the challenge and of the response.
const ASK: &str = "
import socket, sys
def receive(mount):
    try:
        return len(mount.recv(1000))
    except OSError:
        return 0
for name in ['blocks/7', 'requests/7']:
    mount = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    mount.bind('')
    mount.connect('\\0cairn-' + name + '/' + sys.argv[1])
    challenge = receive(mount)
    if challenge:
        mount.send(bytes([34, 1, 1]) + bytes(125))
    print(f'{challenge}+{receive(mount)}', end=' ')
";

/// Files, and what is in them: of one group, of several, and of several blocks.
fn written(cluster: &DevCluster) -> Vec<(String, Vec<u8>)> {
    let mut rng = Seed::new("local files").rng(0);
    // An fsync could store a shorter end of the last file inline, and its block would be written later.
    let files = [4_096, 300_001, (9 << 20) + 20_005].into_iter().enumerate().map(|(number, length)| {
        let (name, mut bytes) = (format!("file{number}"), vec![0; length]);
        rng.fill_bytes(&mut bytes);
        let path = cluster.mount(1).join(&name);
        fs::write(&path, &bytes).expect("write");
        sync(&path);
        (name, bytes)
    });
    files.collect()
}

fn read_all(mount: &Path, files: &[(String, Vec<u8>)]) {
    drop_caches();
    for (name, bytes) in files {
        assert!(fs::read(mount.join(name)).expect("read") == *bytes, "{name} has other bytes");
    }
}

/// Files of chunk servers that a process has open.
fn segments_of(pid: i32) -> usize {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("a process").flatten();
    let is_segment = |path: PathBuf| path.extension().is_some_and(|end| end == "segment");
    descriptors.filter(|one| fs::read_link(one.path()).is_ok_and(is_segment)).count()
}

/// A mount uses the network if a chunk server does not respond within 100 ms, and it closes files after a second. A busy
/// machine can exceed both times, so the test may take several attempts.
#[test]
fn a_mount_reads_files_of_its_machine_and_holds_them_for_a_moment() {
    read_local_files(10, Duration::from_secs(60));
}

#[test]
fn a_mount_gets_and_closes_files_of_its_machine_in_time() {
    read_local_files(1, Duration::from_secs(5));
}

/// Each attempt uses a new mount, because a mount has what it wrote or read in memory.
fn read_local_files(attempts: usize, closed_within: Duration) {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let files = written(&cluster);
    // An fsync needs only two replicas, and in the end this test reads every block from chunk3.
    cluster.wait_healthy();
    let bytes: usize = files.iter().map(|(_, bytes)| bytes.len()).sum();
    let reader = (2..2 + attempts).find_map(|number| {
        let (name, mount) = (format!("mount{number}"), cluster.add_mount());
        let pid = cluster.pid(&name).expect("it runs");
        read_all(&mount, &files);
        let open = segments_of(pid);
        let [local, all] = [LOCAL, ALL].map(|metric| cluster.counter(&name, metric, ""));
        eprintln!("{name} read {all} bytes for {bytes}, {local} of them from files, and has {open} files open");
        (local >= bytes as f64 * 0.9 && all == local && open > 0).then_some((mount, pid))
    });
    let (mount, pid) = reader.expect("a mount reads everything from files and keeps them open for a moment");
    wait_until("the files to be closed", closed_within, || segments_of(pid) == 0);

    cluster.kill9("chunk1");
    cluster.kill9("chunk2");
    read_all(&mount, &files);
}

#[test]
fn a_mount_that_is_told_so_reads_over_the_network() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let files = written(&cluster);
    let mount = OwnMount::with_flags(&cluster, "far", &["--local-files=false"]);
    read_all(mount.point(), &files);
    let chunk_servers =
        ["chunk1", "chunk2", "chunk3"].map(|name| cluster.counter(name, "cairn_chunk_read_bytes_total", ""));
    assert!(chunk_servers.iter().sum::<f64>() > f64::from(9 << 20), "{chunk_servers:?}");
}

#[test]
fn a_process_without_a_certificate_gets_no_file_even_as_root() {
    require_program("python3", "python3");
    let cluster = DevCluster::with_shape(Shape::of(1));
    let config: toml::Table = fs::read_to_string(cluster.config("chunk1")).expect("read").parse().expect("TOML");
    let address = config["listen"].as_str().expect("an address");
    let answered = |user: u32| {
        use std::os::unix::process::CommandExt;
        run(Command::new("python3").args(["-c", ASK, address]).uid(user).current_dir("/")).trim().to_owned()
    };
    assert_eq!([answered(0), answered(STRANGER)], ["16+0 16+0", "0+0 0+0"]);
}
