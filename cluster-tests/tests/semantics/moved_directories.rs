//! Calls on a directory that this mount has cached in one place, and that another mount has moved to another.

use std::fs::{self, File};
use std::path::Path;
use std::thread;

use cairn_cluster_tests::harness::DevCluster;
use rustix::fs::{CWD, RenameFlags, renameat, renameat_with};
use rustix::io::Errno;

/// A call on `work/job` in a queue, and the path at which the job's file must be afterwards.
type Case = (&'static str, fn(&Path) -> rustix::io::Result<()>, &'static str);

fn rename(queue: &Path, from: &str, to: &str, flags: RenameFlags) -> rustix::io::Result<()> {
    renameat_with(CWD, queue.join(from), CWD, queue.join(to), flags)
}

fn fails(result: rustix::io::Result<()>, expected: Errno) -> rustix::io::Result<()> {
    result.map_or_else(|error| if error == expected { Ok(()) } else { Err(error) }, |()| panic!("no {expected}"))
}

const CASES: [Case; 9] = [
    ("onward", |queue| rename(queue, "work/job", "done/job", RenameFlags::empty()), "done/job"),
    ("back", |queue| rename(queue, "work/job", "in/job", RenameFlags::NOREPLACE), "in/job"),
    ("in-place", |queue| rename(queue, "work/job", "work/next", RenameFlags::empty()), "work/next"),
    ("exchange", |queue| rename(queue, "done/other", "work/job", RenameFlags::EXCHANGE), "done/other"),
    ("onto", |queue| fails(rename(queue, "done/other", "work/job", RenameFlags::empty()), Errno::NOTEMPTY), "work/job"),
    ("rmdir", |queue| fails(rustix::fs::rmdir(queue.join("work/job")), Errno::NOTEMPTY), "work/job"),
    ("mkdir", |queue| fails(rustix::fs::mkdir(queue.join("work/job"), 0o755.into()), Errno::EXIST), "work/job"),
    ("unlink", |queue| fails(rustix::fs::unlink(queue.join("work/job")), Errno::ISDIR), "work/job"),
    (
        "descriptors",
        |queue| {
            let open = |name| File::open(queue.join(name)).expect("open");
            renameat(open("work"), "job", open("done"), "job")
        },
        "done/job",
    ),
];

#[test]
fn the_first_call_on_a_moved_directory_succeeds() {
    let cluster = DevCluster::shared();
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    for ((name, call, result), is_in_use) in CASES.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let name = format!("{name}-{is_in_use}");
        let (queue, remote) = (here.join(&name), there.join(&name));
        for directory in ["in/job", "work", "done/other"] {
            fs::create_dir_all(queue.join(directory)).expect("mkdir");
        }
        fs::write(queue.join("in/job/file"), &name).expect("write");
        let _open = is_in_use.then(|| File::open(queue.join("in/job/file")).expect("open"));
        fs::rename(remote.join("in/job"), remote.join("work/job")).expect("rename on the other mount");

        assert_eq!(call(&queue), Ok(()), "{name}");
        for queue in [&queue, &remote] {
            assert_eq!(fs::read_to_string(queue.join(result).join("file")).expect("read"), name);
        }
    }
}

#[test]
fn several_workers_finish_the_jobs_that_another_mount_has_moved() {
    const WORKERS: usize = 3;
    const JOBS: usize = 30;
    let cluster = DevCluster::shared();
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    let step = |root: &Path, job: usize, from: &str, to: &str| {
        let moved = fs::rename(root.join(format!("{from}/{job}")), root.join(format!("{to}/{job}")));
        moved.unwrap_or_else(|error| panic!("job {job} from {from} to {to}: {error}"));
    };
    for directory in ["in", "work", "done"] {
        fs::create_dir(here.join(directory)).expect("mkdir");
    }
    for job in 0..JOBS {
        fs::create_dir(here.join(format!("in/{job}"))).expect("mkdir");
    }
    (0..JOBS).for_each(|job| step(&there, job, "in", "work"));
    thread::scope(|scope| {
        for first in 0..WORKERS {
            let here = &here;
            scope.spawn(move || (first..JOBS).step_by(WORKERS).for_each(|job| step(here, job, "work", "done")));
        }
    });
    assert_eq!(fs::read_dir(there.join("done")).expect("readdir").count(), JOBS);
}
