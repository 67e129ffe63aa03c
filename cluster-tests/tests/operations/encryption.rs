//! Servers on directories that fscrypt encrypts, and on a volume that is not mounted yet (`docs/encryption.md`).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, EncryptedDisk, OwnFiles, Policy, Running, Shape, program, run, said, signal, wait_for,
};
use cairn_proto::ids::Incarnation;
use rustix::fs::{SeekFrom, seek};
use rustix::process::Signal;

const BOUND: Duration = Duration::from_secs(60);
const NAME: &str = "marker-in-a-file-name";
const SMALL: &str = "marker-in-a-small-file";
const LARGE: &str = "marker-in-a-large-file";
/// The servers' directories, each with the key of its index.
const DIRECTORIES: [(&str, Policy); 3] = [("meta1", Policy::V2), ("chunk1", Policy::V1), ("disk", Policy::V2)];

fn files() -> [(&'static str, String); 2] {
    // The digits keep the file large enough for direct I/O after compression.
    let line =
        |number: u128| format!("{LARGE} {:032x}\n", number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835));
    [(NAME, SMALL.to_owned()), ("large", (0..200_000).map(line).collect())]
}

/// Starts a cluster with all directories of its servers on the disk, writes the markers, and stops it.
fn fill(disk: &EncryptedDisk, is_encrypted: bool) -> DevCluster {
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.down();
    let chunk = cluster.settings("chunk1");
    let sources = [cluster.data().join("meta1"), cluster.data().join("chunk1"), chunk.disks().unwrap().remove(0)];
    // The disk directory is inside the chunk server's data directory, so it moves first.
    for (key, ((name, policy), source)) in DIRECTORIES.into_iter().zip(sources).enumerate().rev() {
        let target = if is_encrypted { disk.encrypt(name, key as u8, policy) } else { disk.root().join(name) };
        run(Command::new("cp").args(["-a", "-T"]).arg(&source).arg(&target));
        fs::remove_dir_all(&source).unwrap();
        symlink(&target, &source).unwrap();
    }
    cluster.up();
    for (name, content) in files() {
        let mut file = File::create(cluster.mount(1).join(name)).unwrap();
        file.write_all(content.as_bytes()).and_then(|()| file.sync_all()).unwrap();
    }
    assert_eq!(cluster.direct_bytes("chunk1") > 0, !is_encrypted || disk.offers_direct_io("disk"));
    cluster.down();
    rustix::fs::syncfs(File::open(disk.root()).unwrap()).unwrap();
    disk.unmount();
    cluster
}

/// Returns the markers that the raw device contains.
fn markers_in(image: &Path) -> BTreeSet<&'static str> {
    let (image, mut found, mut end) = (File::open(image).unwrap(), BTreeSet::new(), 0);
    while let Ok(start) = seek(&image, SeekFrom::Data(end)) {
        end = seek(&image, SeekFrom::Hole(start)).unwrap();
        let mut bytes = vec![0; (end - start) as usize];
        image.read_exact_at(&mut bytes, start).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        found.extend([NAME, SMALL, LARGE].into_iter().filter(|marker| text.contains(marker)));
    }
    found
}

/// Lists everything below a directory, with the sizes and the times of the last change.
fn listing(directory: &Path) -> String {
    run(Command::new("find").arg(directory).args(["-printf", "%p %s %m %C@\n"]))
}

/// A server with a stand-in for the service manager. It is killed when dropped.
struct Server {
    process: Running,
    manager: UnixDatagram,
    log: PathBuf,
}

impl Server {
    fn start(cluster: &DevCluster, program_name: &str, name: &str) -> Self {
        let (socket, log) = (cluster.outside().join(name), cluster.data().join(format!("log/{name}.log")));
        let _ = fs::remove_file(&socket);
        let manager = UnixDatagram::bind(&socket).unwrap();
        manager.set_nonblocking(true).unwrap();
        let mut command = Command::new(program(program_name));
        command.arg("--config").arg(cluster.config(name)).env("NOTIFY_SOCKET", socket);
        let process = Running::start(command.stderr(File::create(&log).unwrap()));
        fs::write(cluster.data().join(format!("run/{name}.pid")), format!("{}\n", process.id())).unwrap();
        Self { process, manager, log }
    }

    /// Returns the next notification that contains the text. The server must not become ready before.
    fn notification(&self, text: &str) -> String {
        wait_for(text, BOUND, || {
            let mut buffer = [0; 4096];
            while let Ok(length) = self.manager.recv(&mut buffer) {
                let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
                if message.contains(text) {
                    return Some(message);
                }
                assert!(!message.contains("READY=1"), "ready before {text:?}");
            }
            None
        })
    }

    /// Checks that the server keeps extending its start timeout, and that its log gives the reason.
    fn waits(&self, reason: &str) {
        for _ in 0..2 {
            assert!(self.notification(reason).contains("EXTEND_TIMEOUT_USEC="));
        }
        let log = fs::read_to_string(&self.log).unwrap();
        assert!(log.lines().any(|line| line.contains("waiting to start") && line.contains(reason)), "{log}");
    }

    fn stop(mut self) {
        // The server blocks once ten notifications are unread.
        drop(self.manager);
        assert!(signal(self.process.pid(), Signal::TERM));
        assert!(self.process.exit(BOUND).success());
    }
}

/// Checks that the commands that write into a new directory refuse this one.
fn commands_refuse(cluster: &DevCluster, disk: &Path, reason: &str) {
    let (meta, chunk) = (cluster.config("meta1"), cluster.config("chunk1"));
    let incarnation = Incarnation::random().to_string();
    let (meta, chunk, disk) = (meta.to_str().unwrap(), chunk.to_str().unwrap(), disk.to_str().unwrap());
    let config = cluster.outside().join("config");
    let create = ["cluster", "create", "--name", "a", "--address", "127.0.0.1", "--no-start", "--data-dir", disk];
    let create = [&create[..], &["--config-dir", config.to_str().unwrap()]].concat();
    for (name, arguments) in [
        ("cairnctl", &create[..]),
        ("cairn-meta", &["format", "--config", meta, "--node-id", "1", "--incarnation", &incarnation]),
        ("cairn-meta", &["restore", "--config", meta, "/dev/null"]),
        ("cairn-meta", &["recover", "--config", meta]),
        ("cairnctl", &["disk", "add", "--server", chunk, "--same-disk", "--no-start", disk]),
    ] {
        let (status, text) = said(Command::new(program(name)).args(arguments));
        assert!(status == 1 && text.contains(reason), "{arguments:?}: {text}");
    }
}

#[test]
fn without_encryption_the_raw_disk_shows_names_and_contents() {
    let disk = EncryptedDisk::create();
    let _cluster = fill(&disk, false);
    assert_eq!(markers_in(&disk.image()), BTreeSet::from([NAME, SMALL, LARGE]));
}

#[test]
fn encrypted_directories_show_nothing_and_servers_wait_for_them() {
    // The test gets its own /etc/fstab.
    let _own = OwnFiles::with_helpers();
    let disk = EncryptedDisk::create();
    let cluster = fill(&disk, true);
    assert_eq!(markers_in(&disk.image()), BTreeSet::new());

    // An unopened LUKS volume looks like this: an empty mount point.
    fs::write("/etc/fstab", format!("/dev/mapper/cairn {} ext4 noauto 0 2\n", disk.root().display())).unwrap();
    let before = listing(&disk.root());
    let start = || (Server::start(&cluster, "cairn-meta", "meta1"), Server::start(&cluster, "cairn-chunk", "chunk1"));
    let (meta, chunk) = start();
    meta.waits("is not mounted");
    chunk.waits("is not mounted");
    commands_refuse(&cluster, &disk.root().join("new"), "is not mounted");
    meta.stop();
    chunk.stop();
    assert_eq!(listing(&disk.root()), before);

    disk.mount();
    let before = listing(&disk.root());
    let (meta, chunk) = start();
    meta.waits("meta1 is encrypted and locked");
    chunk.waits("chunk1 is encrypted and locked");
    commands_refuse(&cluster, &disk.root().join("disk/new"), "is encrypted and locked");
    assert_eq!(listing(&disk.root()), before);

    let unlock = |key: u8| disk.unlock(key, DIRECTORIES[usize::from(key)].1);
    unlock(1);
    chunk.waits("disk is encrypted and locked");
    unlock(2);
    chunk.notification("READY=1");
    unlock(0);
    meta.notification("READY=1");
    cluster.up();
    for (name, content) in files() {
        assert!(fs::read_to_string(cluster.mount(1).join(name)).unwrap() == content, "{name} differs");
    }
    meta.stop();
    chunk.stop();
}
