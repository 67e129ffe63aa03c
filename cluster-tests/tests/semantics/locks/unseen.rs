//! Clients that cannot inspect their callers. One runs in a PID namespace of its own, and the other may not trace.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{Cases, DevCluster, Locker, OwnMount, Shape, signal, wait_until};
use rustix::process::Signal;

use super::{ORDINARY, TIMEOUT, run_waking, wait_until_some_wait, waits};

const IN_PID_NAMESPACE: &[&str] = &["unshare", "--pid", "--fork", "--kill-child"];
const WITHOUT_TRACING: &[&str] = &["setpriv", "--bounding-set", "-sys_ptrace", "--inh-caps", "-sys_ptrace"];
/// The call timeout of the mount on which a wait must time out.
const CALL: Duration = Duration::from_secs(3);

fn locks_behave_as_usual(wrappers: [&[&str]; 2]) {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let [one, two] = wrappers.map(|wrapper| OwnMount::under(&cluster, wrapper, &[]));
    let (one, two, mut cases) = (one.point(), two.point(), Cases::from_environment());
    cases.run(ORDINARY, one, two);
    run_waking(&mut cases, one, two, TIMEOUT);
    let queued =
        |waiter: &Locker| wait_until_some_wait(&cluster, waiter, |pid| [waiter.pid().into(), 0].contains(&pid));
    cases.run(&[("deadlock", |one: &Path, two: &Path| waits::deadlock(one, two, queued))], one, two);
    cases.finish();
}

#[test]
fn locks_need_no_view_of_the_holder() {
    locks_behave_as_usual([IN_PID_NAMESPACE, WITHOUT_TRACING]);
}

#[test]
fn locks_need_no_view_of_the_waiter() {
    locks_behave_as_usual([WITHOUT_TRACING, IN_PID_NAMESPACE]);
}

#[test]
fn the_wait_of_an_unseen_caller_times_out_only_after_a_handover() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (seconds, socket) = (CALL.as_secs().to_string(), cluster.outside().join("socket"));
    let flags = ["--call-timeout-s", &seconds, "--supervise", "--handover-socket", socket.to_str().expect("UTF-8")];
    let inside = OwnMount::under(&cluster, IN_PID_NAMESPACE, &flags);
    let mut holder = Locker::with("f", "w", &cluster.mount(1).join("f"));
    holder.expect("posix f wr 0 0 try", "ok");
    let (mut waiter, open) = (Locker::start(), format!("open f w {}", inside.point().join("f").display()));
    // On a slow machine, the open may time out too.
    wait_until("the open", TIMEOUT, || waiter.ask(&open) == "ok");
    waiter.waits("posix f wr 0 0 wait");
    assert_eq!(waiter.answer(CALL + CALL / 2), None);

    let clients = || inside.log().matches("holding the descriptors").count();
    wait_until("the supervisor", TIMEOUT, || clients() == 1);
    let supervisor = fs::read_to_string(format!("/proc/{0}/task/{0}/children", inside.pid())).expect("read");
    let begun = Instant::now();
    assert!(signal(supervisor.trim().parse().expect("one process"), Signal::HUP));
    waiter.wakes(&format!("errno {}", libc::ETIMEDOUT));
    assert!(begun.elapsed() >= CALL);
}
