//! A mount that cannot look at its callers, because it lives in a process namespace of its own and they do
//! not: it does not know which call a lock of a whole file is for.

use std::process::Command;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Locker, OwnMount, Shape, program, wait_until};
use cairn_proto::limits::CALL_TIMEOUT;

use super::{KEPT_OUT, TIMEOUT};

/// The call timeout of the mount on which a wait must time out.
const CALL: Duration = Duration::from_secs(3);

/// Starts a client in a process namespace of its own.
fn mount_inside(cluster: &DevCluster, call_timeout: Duration) -> OwnMount {
    let seconds = call_timeout.as_secs().to_string();
    let point = cluster.outside().join(format!("inside-{seconds}"));
    let mut unshare = Command::new("unshare");
    unshare.args(["--pid", "--fork", "--kill-child"]).arg(program("cairn-mount"));
    unshare.args(["--metrics", "127.0.0.1:0", "--call-timeout-s", &seconds]);
    unshare.arg("--config").arg(cluster.config("mount2")).arg(&point);
    let log = point.with_extension("log");
    OwnMount::start(point, log, unshare, |mut command| command.spawn().expect("unshare starts"))
}

#[test]
fn whole_files_of_unseen_callers_exclude_every_kind_of_lock() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.add_mount();
    let inside = mount_inside(&cluster, CALL_TIMEOUT);
    let (one, two) = (cluster.mount(1), inside.point());
    for (seen, unseen) in
        [("flock f ex", "posix f wr 0 0"), ("posix f wr 0 0", "flock f ex"), ("ofd f rd 7 1", "flock f ex")]
    {
        let (mut a, mut b) = super::two_lockers(&one, two, "f");
        a.expect(&format!("{seen} try"), "ok");
        b.refused(&format!("{unseen} try"), KEPT_OUT);
        a.expect("close f", "ok");
        b.expect(&format!("{unseen} wait"), "ok");
        let mut c = Locker::with("f", "w", &one.join("f"));
        c.refused(&format!("{seen} try"), KEPT_OUT);
        b.expect("close f", "ok");
        c.expect(&format!("{seen} wait"), "ok");
    }
    // Parts of files are POSIX, and go with a close.
    let (mut a, mut b) = super::two_lockers(&one, two, "g");
    b.expect("posix f wr 5 5 try", "ok");
    b.open("h", "r", &two.join("g"));
    a.expect("flock f ex try", "ok");
    a.refused("posix f rd 9 1 try", KEPT_OUT);
    b.expect("close h", "ok");
    a.expect("posix f rd 9 1 try", "ok");
    // Such a wait cannot be interrupted, so it times out.
    drop(b);
    let short = mount_inside(&cluster, CALL);
    let (mut b, open) = (Locker::start(), format!("open f w {}", short.point().join("g").display()));
    // On a slow machine, the open may time out too.
    wait_until("the open", TIMEOUT, || b.ask(&open) == "ok");
    let begun = Instant::now();
    b.refused("posix f wr 9 1 wait", libc::ETIMEDOUT);
    eprintln!("locks: a wait of an unseen caller ends after {:?}", begun.elapsed());
    assert!(begun.elapsed() >= CALL);
}
