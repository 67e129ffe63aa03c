//! Compares Cairn with sshfs over the same link. It needs root, sshfs, an SSH server, git and rsync.
#![allow(clippy::print_stdout, reason = "a program that prints a table")]

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, FarMachine, Link, NEAR, OwnMount, Running, Seed, Shape, own_network, run, size, wait_for,
};
use rand::Rng;

const PORT: u16 = 2222;

/// Ends when dropped.
struct SshServer {
    _process: Running,
    key: PathBuf,
}

impl SshServer {
    fn start(folder: &Path) -> Self {
        fs::create_dir_all("/run/sshd").expect("where sshd wants to be");
        let (host, key) = (folder.join("host-key"), folder.join("key"));
        for key in [&host, &key] {
            run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(key));
        }
        let mut command = Command::new("/usr/sbin/sshd");
        command.args(["-D", "-e", "-f", "/dev/null", "-o", "StrictModes=no", "-o", "PermitRootLogin=yes"]);
        command.args(["-o", "Subsystem=sftp internal-sftp", "-o", "PidFile=none"]);
        command.args(["-o", &format!("ListenAddress={NEAR}:{PORT}"), "-o", &format!("HostKey={}", host.display())]);
        command.args(["-o", &format!("AuthorizedKeysFile={}", key.with_extension("pub").display())]);
        let process = command.stderr(File::create(folder.join("sshd.log")).expect("log")).spawn().expect("sshd");
        let is_up = || std::net::TcpStream::connect((NEAR, PORT)).ok();
        wait_for("the SSH server", Duration::from_secs(10), is_up);
        Self { _process: Running(process), key }
    }

    fn mount(&self, machine: &FarMachine, folder: &Path, point: PathBuf) -> OwnMount {
        let mut command = Command::new("sshfs");
        let options = "StrictHostKeyChecking=no,UserKnownHostsFile=/dev/null,IdentityFile=";
        command.args(["-f", "-p", &PORT.to_string(), "-o", &format!("{options}{}", self.key.display())]);
        command.arg(format!("root@{NEAR}:{}", folder.display())).arg(&point);
        OwnMount::start(point, self.key.with_file_name("sshfs.log"), command, |command| machine.start(command))
    }
}

/// What the workloads find: 1,000 names, 200 small files, a repository of 300 files.
fn fill(folder: &Path) {
    for (name, files, bytes) in [("names", 1000, 0), ("small", 200, 3000), ("repository", 300, 3000)] {
        fs::create_dir(folder.join(name)).expect("mkdir");
        for file in 0..files {
            fs::write(folder.join(name).join(format!("f{file}")), vec![b'x'; bytes]).expect("write");
        }
    }
    let git = || {
        let mut git = Command::new("git");
        git.arg("-C").arg(folder.join("repository")).args(["-c", "user.name=a", "-c", "user.email=a@localhost"]);
        git
    };
    run(git().args(["init", "-q"]));
    run(git().args(["add", "."]));
    run(git().args(["commit", "-q", "-m", "files"]));
}

fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-a").arg(from.join(".")).arg(to));
}

type Workload<'a> = (&'a str, Box<dyn Fn(&Path) + 'a>);

fn writing(mib: usize) -> Vec<Workload<'static>> {
    let write = move |root: &Path| {
        let mut file = File::create(root.join("large")).expect("create");
        let mut block = vec![0; 1 << 20];
        for _ in 0..mib {
            // Different bytes each time: equal ones would not be sent twice.
            rand::rng().fill_bytes(&mut block);
            file.write_all(&block).expect("write");
        }
        file.sync_all().expect("fsync");
    };
    let create = |root: &Path| {
        fs::create_dir(root.join("created")).expect("mkdir");
        for file in 0..100 {
            fs::write(root.join(format!("created/f{file}")), [b'x'; 2000]).expect("write");
        }
    };
    vec![("write and fsync", Box::new(write)), ("100 new files", Box::new(create))]
}

fn reading(local: &Path) -> Vec<Workload<'_>> {
    let read = |root: &Path| {
        let (mut file, mut part) = (File::open(root.join("large")).expect("open"), vec![0; 1 << 20]);
        while file.read(&mut part).expect("read") > 0 {}
    };
    let small = |root: &Path| {
        for file in 0..200 {
            assert_eq!(fs::read(root.join(format!("small/f{file}"))).expect("read").len(), 3000);
        }
    };
    let list = |root: &Path| drop(run(Command::new("ls").arg("-l").arg(root.join("names"))));
    let git = |root: &Path| {
        run(Command::new("git").args(["-c", "safe.directory=*", "-C"]).arg(root.join("repository")).arg("status"));
    };
    let rsync = move |root: &Path| {
        run(Command::new("rsync").arg("-a").arg(local.join("small")).arg(local.join("names")).arg(root));
    };
    vec![
        ("read", Box::new(read)),
        ("`ls -l` of 1,000 names", Box::new(list)),
        ("200 small files", Box::new(small)),
        ("`git status`, 300 files", Box::new(git)),
        ("`rsync -a`, 1,200 files, none new", Box::new(rsync)),
    ]
}

/// Each workload's seconds. What was written is read on a mount that has seen none of it.
fn measure(mount: impl Fn() -> OwnMount, mib: usize, local: &Path) -> Vec<(String, f64)> {
    let mut seconds = Vec::new();
    for workloads in [writing(mib), reading(local)] {
        let mount = mount();
        for (name, work) in workloads {
            let begun = Instant::now();
            work(mount.point());
            seconds.push((name.to_string(), begun.elapsed().as_secs_f64()));
        }
    }
    seconds
}

fn figures(name: &str, delay_ms: u64, mbit: f64, lost_percent: f64) {
    own_network();
    let link = Link { delay: Duration::from_millis(delay_ms), mbit, lost_percent };
    let machine = FarMachine::behind(link, Seed::new(name));
    let cluster = DevCluster::with_shape(Shape { address: Some(NEAR), ..Shape::STANDARD });
    let (outside, near) = (cluster.outside(), cluster.mount(1));
    let (local, exported) = (outside.join("local"), outside.join("exported"));
    fs::create_dir(&local).expect("mkdir");
    fs::create_dir(&exported).expect("mkdir");
    fill(&local);
    copy(&local, &near);
    copy(&local, &exported);
    let server = SshServer::start(&outside);
    let mib = size(32, 32, 128);
    let ours = measure(|| OwnMount::of_cluster(&cluster, &machine, "far", &[]), mib, &local);
    let theirs = measure(|| server.mount(&machine, &exported, outside.join("ssh")), mib, &local);
    println!("{name}, {mib} MiB; seconds, and the same with sshfs");
    for ((workload, ours), (_, theirs)) in ours.iter().zip(theirs) {
        println!("| {workload} | {ours:.2} | {theirs:.2} |");
    }
}

fn main() {
    let links = [
        ("2 ms", 1, 1000.0, 0.0),
        ("20 ms", 10, 1000.0, 0.0),
        ("20 ms, 1 % lost", 10, 1000.0, 1.0),
        ("20 ms, 20 Mbit/s", 10, 20.0, 0.0),
    ];
    for (name, delay_ms, mbit, lost_percent) in links {
        // Each has networks of its own, and those belong to a thread.
        std::thread::spawn(move || figures(name, delay_ms, mbit, lost_percent)).join().expect("the figures");
    }
}
