//! Several workers on each of three mounts make the same rename. Another client can move the file between Linux's two
//! lookups, and the results must still be those of one order of the calls.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_cluster_tests::harness::{Cases, DevCluster, OwnMount, Shape, names, program, size};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

const WORKERS_PER_MOUNT: usize = 2;
const PLAIN: RenameFlags = RenameFlags::empty();

/// A kind of queue: its name, how a task is made, the path of a claimed task without its number, and the flags.
type Queue = (&'static str, fn(&Path), &'static str, RenameFlags);

const QUEUES: [Queue; 7] = [
    ("file", make_file, "running/", PLAIN),
    ("in-place", make_file, "todo/run-", PLAIN),
    ("replacing", make_replacing, "todo/run-", PLAIN),
    ("no-replace", make_file, "running/", RenameFlags::NOREPLACE),
    ("linked", make_linked, "running/", PLAIN),
    ("symlink", |path| symlink("input", path).expect("symlink"), "running/", PLAIN),
    ("directory-in-place", |path| fs::create_dir(path).expect("mkdir"), "todo/run-", PLAIN),
];

fn make_file(path: &Path) {
    fs::write(path, "task").expect("write");
}

/// The target exists, so Linux may only revalidate its entry, and ignores an error of that lookup.
fn make_replacing(path: &Path) {
    make_file(path);
    make_file(&path.with_file_name(format!("run-{}", path.file_name().expect("a name").display())));
}

fn make_linked(path: &Path) {
    make_file(path);
    fs::hard_link(path, path.with_extension("kept")).expect("link");
}

fn rounds() -> usize {
    size(12, 100, 1_000)
}

/// Returns whether a rename has succeeded. A local disk would have no other error than ENOENT.
fn rename(directory: &Path, from: &str, to: &str, flags: RenameFlags) -> Result<bool, Errno> {
    match renameat_with(CWD, directory.join(from), CWD, directory.join(to), flags) {
        Err(Errno::NOENT) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Runs the rounds of all workers in step, and returns the results of each round.
fn in_step<T: Send>(mounts: &[PathBuf], name: &str, work: impl Fn(&Path, usize) -> T + Sync) -> Vec<Vec<T>> {
    let (start, mut results) = (Barrier::new(mounts.len() * WORKERS_PER_MOUNT), Vec::new());
    results.resize_with(rounds(), Vec::new);
    let worker = |mount: &Path| {
        Vec::from_iter((0..rounds()).map(|round| {
            start.wait();
            work(&mount.join(name), round)
        }))
    };
    std::thread::scope(|scope| {
        let all = mounts.iter().flat_map(|mount| [mount; WORKERS_PER_MOUNT]);
        for thread in Vec::from_iter(all.map(|mount| scope.spawn(|| worker(mount)))) {
            results.iter_mut().zip(thread.join().expect("a worker")).for_each(|(round, result)| round.push(result));
        }
    });
    results
}

fn one_worker_claims_each_task(mounts: &[PathBuf], (name, make, claimed, flags): Queue) {
    let queue = mounts[0].join(name);
    ["todo", "running"].iter().for_each(|directory| fs::create_dir_all(queue.join(directory)).expect("mkdir"));
    (0..rounds()).for_each(|task| make(&queue.join(format!("todo/{task}"))));
    let results = in_step(mounts, name, |queue, task| {
        // A listing gives the entries a TTL if the directory has a lease.
        if task % 2 == 0 {
            names(&queue.join("todo"));
        }
        rename(queue, &format!("todo/{task}"), &format!("{claimed}{task}"), flags)
    });
    for (task, results) in results.iter().enumerate() {
        let others = Vec::from_iter(results.iter().filter(|result| **result != Ok(false)));
        assert_eq!(others, [&Ok(true)], "{name}: task {task}");
    }
}

/// The file comes back to its first name, so the repetition of a call can meet the same race again.
fn one_worker_has_the_token(mounts: &[PathBuf], name: &str, flags: RenameFlags) {
    make_file(&mounts[0].join(name).join("free"));
    let holders = AtomicUsize::new(0);
    let attempt = |directory: &Path| {
        if !rename(directory, "free", "taken", flags)? {
            return Ok(true);
        }
        let is_alone = holders.fetch_add(1, Ordering::SeqCst) == 0;
        std::thread::yield_now();
        holders.fetch_sub(1, Ordering::SeqCst);
        Ok::<_, Errno>(rename(directory, "taken", "free", flags)? && is_alone)
    };
    let results = in_step(mounts, name, |directory, _| [(); 4].map(|()| attempt(directory)));
    let wrong = Vec::from_iter(results.into_iter().flatten().flatten().filter(|result| *result != Ok(true)));
    assert!(wrong.is_empty(), "{name}: {wrong:?}");
}

/// An even number of exchanges restores the two files.
fn no_exchange_is_lost(mounts: &[PathBuf]) {
    let directory = mounts[0].join("exchange");
    let pair = |round: usize| ["one", "two"].map(|name| format!("{name}-{round}"));
    (0..rounds()).flat_map(pair).for_each(|name| fs::write(directory.join(&name), name).expect("write"));
    let results = in_step(mounts, "exchange", |directory, round| {
        let [one, two] = pair(round);
        rename(directory, &one, &two, RenameFlags::EXCHANGE)
    });
    assert!(results.iter().flatten().all(|result| *result == Ok(true)), "{results:?}");
    for name in (0..rounds()).flat_map(pair) {
        assert_eq!(fs::read_to_string(directory.join(&name)).expect("read"), name);
    }
}

/// Starts a client that cannot see the system calls of its callers.
fn mount_without_tracing(cluster: &DevCluster) -> OwnMount {
    let (point, mut command) = (cluster.outside().join("untraced"), Command::new("setpriv"));
    command.args(["--bounding-set", "-sys_ptrace", "--inh-caps", "-sys_ptrace"]).arg(program("cairn-mount"));
    command.args(["--metrics", "127.0.0.1:0", "--config"]).arg(cluster.config("mount1")).arg(&point);
    let log = point.with_extension("log");
    OwnMount::start(point, log, command, |mut command| command.spawn().expect("setpriv starts"))
}

#[test]
fn contending_renames_take_effect_one_after_the_other() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let untraced = mount_without_tracing(&cluster);
    let mounts = [cluster.mount(1), cluster.add_mount_as_linux("5.15"), untraced.point().to_owned()];
    let mut cases = Cases::from_environment();
    for queue in QUEUES {
        cases.run_one(queue.0, &mounts[0], |_| one_worker_claims_each_task(&mounts, queue));
    }
    for (name, flags) in [("token", PLAIN), ("token-no-replace", RenameFlags::NOREPLACE)] {
        cases.run_one(name, &mounts[0], |_| one_worker_has_the_token(&mounts, name, flags));
    }
    cases.run_one("exchange", &mounts[0], |_| no_exchange_is_lost(&mounts));
    cases.finish();
}

#[test]
fn one_rename_succeeds_although_the_clients_cannot_tell_their_callers_apart() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let blind = ["one", "two"].map(|name| OwnMount::in_pid_namespace(&cluster, name));
    let mounts = [blind[0].point().to_owned(), blind[1].point().to_owned(), cluster.mount(1)];
    let mut cases = Cases::from_environment();
    for queue in QUEUES {
        cases.run_one(queue.0, &mounts[0], |_| one_worker_claims_each_task(&mounts, queue));
    }
    cases.finish();
}
