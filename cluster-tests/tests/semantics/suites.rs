//! Test suites that others wrote for POSIX file systems, on a real mount: pjdfstest (names, modes,
//! owners, times, errors) and fsx (bytes, lengths, holes, mappings). `deploy/test` installs both.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Seed, Shape, size};
use rand::RngExt;

/// What pjdfstest may skip: what ext4 skips, too, because nothing is remounted read-only here, and
/// `link_count_max`, because the C library tells the same limit (127: unknown) for every FUSE file system.
const MAY_SKIP: [&str; 2] = ["erofs", "link::link_count_max"];

fn configuration(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("suites").join(name)
}

/// A folder that every user may use.
fn open_folder(path: PathBuf) -> PathBuf {
    fs::create_dir_all(&path).expect("mkdir");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).expect("chmod");
    path
}

#[test]
fn pjdfstest_finds_nothing() {
    let cluster = DevCluster::shared();
    let folder = open_folder(cluster.mount(1).join("pjdfstest"));
    // Renames and links between two file systems must fail: this one is in memory.
    let elsewhere = tempfile::tempdir_in("/dev/shm").expect("a folder in /dev/shm");
    open_folder(elsewhere.path().to_owned());
    // By a short name: the path of a socket has at most 107 bytes.
    let short = elsewhere.path().join("m");
    symlink(&folder, &short).expect("symlink");
    let output = Command::new("pjdfstest")
        .args(["-c".as_ref(), configuration("pjdfstest.toml").as_os_str()])
        .args(["-p".as_ref(), short.as_os_str()])
        .args(["-s".as_ref(), elsewhere.path().as_os_str()])
        .stdin(Stdio::null())
        .output()
        .expect("pjdfstest is installed (deploy/test does that)");
    let text = String::from_utf8_lossy(&output.stdout);
    let summary = text.lines().rfind(|line| line.starts_with("Summary")).unwrap_or("no summary").to_owned();
    eprintln!("pjdfstest: {summary}");
    let skipped = text.lines().filter_map(|line| Some(line.strip_suffix("skipped")?.trim()));
    let unexpected: Vec<&str> = skipped.filter(|name| !MAY_SKIP.iter().any(|may| name.contains(may))).collect();
    assert!(output.status.success() && summary.contains(" 0 failed,"), "{text}");
    assert!(unexpected.is_empty(), "skipped: {unexpected:?}");
}

fn on_small_disks(shape: Shape) -> DevCluster {
    DevCluster::with_shape(shape.on_small_disks(2048))
}

/// A million operations are sooner done with one server of each kind.
fn cluster_for_fsx() -> DevCluster {
    on_small_disks(Shape::of(size(1, 3, 1)))
}

/// Runs fsx on files of a folder at the same time, each with a random seed of its own.
fn fsx(seed: Seed, run: u64, operations: usize, configured: &str, folder: &Path) {
    let mut dice = seed.rng(run);
    let processes = (0..size(2, 2, 100)).map(|file| {
        let mut command = Command::new("fsx");
        command
            .args(["-q", "-N", &operations.to_string(), "-S", &dice.random::<u32>().to_string()])
            .args(["-f".as_ref(), configuration(configured).as_os_str()])
            .arg(folder.join(format!("fsx{file}")))
            .args(["-P".as_ref(), std::env::temp_dir().as_os_str()]);
        let output = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let process = output.spawn().expect("fsx is installed (deploy/test does that)");
        (command, process)
    });
    let processes: Vec<_> = processes.collect();
    let ended = processes.into_iter().map(|(command, process)| (command, process.wait_with_output().expect("wait")));
    for (command, output) in ended.collect::<Vec<_>>() {
        let text = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
        assert!(output.status.success(), "{command:?}: {text}");
        eprintln!("no mismatch: {command:?}");
    }
}

#[test]
fn fsx_finds_no_wrong_byte_in_coded_directories() {
    let (seed, cluster) =
        (Seed::new("fsx with shards"), DevCluster::with_shape(Shape { meta: 1, chunk: 6, ..Shape::STANDARD }));
    // Clients write the shards of the first directory, and chunk servers those of the second.
    for (run, delay) in (0..).zip([&[][..], &["--after", "1s"]]) {
        let directory = cluster.mount(1).join(run.to_string());
        fs::create_dir(&directory).expect("mkdir");
        cluster.administer(&[&["class", "set", "--wait", &format!("/{run}"), "4+2"], delay].concat());
        fsx(seed, run, size(40, 40, 500), "fsx-large.toml", &directory);
    }
}

/// Runs `work` with a path that alternates between two mounts, so each open of a file below it may use either mount.
fn on_two_mounts(cluster: &DevCluster, work: impl FnOnce(&Path) + Send) {
    let folders = [cluster.mount(1), cluster.add_mount()];
    let elsewhere = tempfile::tempdir().expect("a folder");
    let (path, next) = (elsewhere.path().join("mount"), elsewhere.path().join("next"));
    symlink(&folders[0], &path).expect("symlink");
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(&path));
        for folder in folders.iter().cycle() {
            if worker.is_finished() {
                break;
            }
            symlink(folder, &next).expect("symlink");
            fs::rename(&next, &path).expect("rename");
            std::thread::sleep(Duration::from_millis(3));
        }
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

#[test]
fn fsx_finds_no_wrong_byte_on_two_mounts_in_turn() {
    let seed = Seed::new("fsx on two mounts");
    for run in 0..size(1, 1, 40) as u64 {
        let cluster = cluster_for_fsx();
        let operations = size(200, 1_000, 2_500);
        on_two_mounts(&cluster, |path| fsx(seed, run, operations, "fsx-turns.toml", path));
    }
}

#[test]
fn fsx_finds_no_wrong_byte_while_servers_die() {
    let seed = Seed::new("fsx while servers die");
    for run in 0..size(1, 1, 40) as u64 {
        let cluster = on_small_disks(Shape::STANDARD);
        let (operations, path) = (size(300, 3_000, 2_500), cluster.mount(1));
        cluster.while_servers_die(&mut seed.rng(u64::MAX - run), || fsx(seed, run, operations, "fsx.toml", &path));
    }
}
