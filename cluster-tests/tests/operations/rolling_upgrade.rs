//! Every program of a busy cluster is replaced, one at a time, in the order of the manual.
//!
//! `CAIRN_NEXT_PROGRAMS` names the new programs. The release tier builds them with `deploy/next-programs`, which appends
//! one request to the protocol. Without that variable, each program restarts with the same build.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, PauseMeter, Running, S3Access, is_alive, names, open, program, run, signal, wait_until,
};
use cairn_net::transport::request;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::Signal;
use serde::Deserialize;
use serde::de::value::{Error, U32Deserializer};

use crate::authentication::transport;

/// Only turns a hang into a failure.
const BOUND: Duration = Duration::from_secs(120);

fn next_programs() -> Option<PathBuf> {
    std::env::var_os("CAIRN_NEXT_PROGRAMS").map(PathBuf::from)
}

fn next(name: &str) -> PathBuf {
    next_programs().map_or_else(|| program(name), |directory| directory.join(name))
}

/// Checks that a process runs one of the new programs.
fn assert_is_next(pid: i32) {
    let running = fs::read_link(format!("/proc/{pid}/exe")).expect("it runs");
    assert_eq!(running.parent(), next("cairnctl").canonicalize().expect("the program").parent());
}

/// Stops a program of the local cluster, and starts the new one in its place.
fn replace(cluster: &DevCluster, name: &str) {
    if cluster.servers().iter().any(|server| server == name) {
        let may_stop = || cluster.output(&["node", "may-stop", name]).status.success();
        wait_until(&format!("the permission to stop {name}"), BOUND, may_stop);
    }
    let old = cluster.pid(name).expect("it runs");
    assert!(signal(old, Signal::TERM));
    wait_until(&format!("the end of {name}"), BOUND, || !is_alive(old));
    run(Command::new(next("cairnctl")).args(["dev", "up", "--data"]).arg(cluster.data()));
    assert_is_next(cluster.pid(name).expect("it runs"));
}

/// Sends the request that follows the last one of this build, and returns whether the server knows it.
fn knows_the_appended_request(cluster: &DevCluster, server: &str) -> bool {
    // A request without fields is encoded as its number, and serde's error ends with the number of requests.
    let error = AdminRequest::deserialize(U32Deserializer::<Error>::new(u32::MAX)).expect_err("no such request");
    let number: u32 = error.to_string().rsplit(' ').next().and_then(|word| word.parse().ok()).expect("a number");
    let address = cluster.settings(server).listen.expect("it listens");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let answer: Result<(AdminReply, _), _> = runtime.block_on(async {
        let transport = transport(&cluster.settings("admin").identity);
        request(&transport, address, Service::Admin, RequestId::random(), BOUND, &number, Vec::new()).await
    });
    let is_unknown = answer.as_ref().is_err_and(|error| error.to_string().contains("does not know the request"));
    assert!(is_unknown || matches!(answer, Ok((AdminReply::Done, _))), "{server}: {answer:?}");
    !is_unknown
}

/// A mount that can be handed over.
struct Replaceable {
    mount: OwnMount,
    /// The directory of the handover socket, whose path must be short.
    sockets: tempfile::TempDir,
}

impl Replaceable {
    fn start(cluster: &DevCluster, name: &str) -> Self {
        let sockets = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let socket = format!("--handover-socket={}/socket", sockets.path().display());
        Self { mount: OwnMount::with_flags(cluster, name, &[&socket]), sockets }
    }

    fn hand_over(&mut self, cluster: &DevCluster) {
        let mut command = Command::new(next("cairn-mount"));
        command.args(["--take-over", "--metrics=127.0.0.1:0", "--config"]).arg(cluster.config("mount1"));
        command.arg("--handover-socket").arg(self.sockets.path().join("socket")).arg(self.mount.point());
        let mut old = std::mem::replace(&mut self.mount.process, Running::start(&mut command));
        assert!(old.exit(BOUND).success(), "{}", self.mount.log());
        assert_is_next(self.mount.pid());
    }
}

/// Both mounts create, rename and remove files in one directory, and each sees at once what the other has done. The
/// gateway then reads one of these files, and adds one.
fn work_together(round: &str, mounts: &[Replaceable; 2], s3: &S3Access) {
    let directories = mounts.each_ref().map(|one| one.mount.point().join("bucket").join(round));
    fs::create_dir(&directories[0]).expect("mkdir");
    let contents = |number: usize| format!("{round} {number} ").repeat(2000);
    let read = |directory: &Path, name: &str| fs::read_to_string(directory.join(name)).expect("read");
    let mut expected = BTreeSet::new();
    for number in 0..6 {
        let (here, there, name) = (&directories[number % 2], &directories[(number + 1) % 2], format!("f{number}"));
        fs::write(here.join(&name), contents(number)).expect("write");
        assert!(read(there, &name) == contents(number), "{round}: {name} has other bytes");
        if number % 3 == 0 {
            fs::rename(there.join(&name), there.join(format!("r{number}"))).expect("rename");
            expected.insert(format!("r{number}"));
        } else if number % 3 == 1 {
            fs::remove_file(there.join(&name)).expect("unlink");
        } else {
            expected.insert(name);
        }
        assert_eq!(BTreeSet::from_iter(names(here)), expected, "{round}: after {number} files");
    }
    let call = |method, name, body| s3.key.request(s3.address, method, &format!("/bucket/{round}/{name}"), body);
    assert!(call("GET", "f2", "").success() == contents(2), "{round}: the object has other bytes");
    call("PUT", "object", "text").success();
    assert_eq!(read(&directories[1], "object"), "text");
}

#[test]
fn every_program_of_a_busy_cluster_is_replaced_in_turn() {
    let cluster = DevCluster::start();
    let s3 = cluster.start_s3();
    s3.key.request(s3.address, "PUT", "/bucket", "").success();
    let mut mounts = ["one", "two"].map(|name| Replaceable::start(&cluster, name));
    let points = mounts.each_ref().map(|one| one.mount.point().to_owned());
    let (held, bytes) = (open(&points[0].join("held")), vec![3; 5_000_000]);
    held.write_all_at(&bytes, 0).expect("write");
    flock(&held, FlockOperation::LockExclusive).expect("flock");
    let meter = PauseMeter::start(&points[0].join("meter"));

    let metadata = cluster.metadata_servers();
    for (index, name) in metadata.iter().enumerate() {
        assert!(!knows_the_appended_request(&cluster, name), "{name}");
        replace(&cluster, name);
        for replaced in &metadata[..=index] {
            assert_eq!(knows_the_appended_request(&cluster, replaced), next_programs().is_some(), "{replaced}");
        }
        work_together(name, &mounts, &s3);
    }
    for name in cluster.chunk_servers().iter().map(String::as_str).chain(["mount1", "gateway1"]) {
        replace(&cluster, name);
        work_together(name, &mounts, &s3);
    }
    for (index, round) in ["one", "two"].into_iter().enumerate() {
        mounts[index].hand_over(&cluster);
        work_together(round, &mounts, &s3);
    }
    meter.wait_for_operations(12);
    eprintln!("{}", meter.stop());

    let elsewhere = File::open(points[1].join("held")).expect("open");
    assert_eq!(flock(&elsewhere, FlockOperation::NonBlockingLockExclusive), Err(Errno::WOULDBLOCK), "the lock is lost");
    held.sync_all().expect("the open file is usable");
    assert!(fs::read(cluster.mount(1).join("held")).expect("read") == bytes);
    cluster.wait_healthy();
}
