//! Locks when servers and mounts die.

use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Locker, OwnMount, Shape, Stopped, size, wait_until};
use cairn_runtime::telemetry::metric_names::SESSIONS_EXPIRED;

use super::counters::count;
use super::{TIMEOUT, file, two_lockers};

/// How long a wait through the loss of a leader may take on an idle machine.
const FAILOVER: Duration = Duration::from_secs(10);

/// When the lock holder's client is killed, its locks are released only after its session has ended.
#[test]
fn kill_of_a_mount_frees_its_locks_when_its_session_ends() {
    kill_the_mount_of_a_holder(TIMEOUT);
}

#[test]
fn kill_of_a_mount_frees_its_locks_in_time() {
    kill_the_mount_of_a_holder(FAILOVER);
}

/// The locks must be free at most `margin` after the session timeout.
fn kill_the_mount_of_a_holder(margin: Duration) {
    const SESSION_TIMEOUT: Duration = Duration::from_secs(12);
    let cluster = DevCluster::with_shape(Shape::by_scale().with_timeouts("session_ms=12000"));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let (mut a, mut b) = two_lockers(&two, &one, "f");
    a.expect("flock f ex try", "ok");
    a.expect("posix f wr 0 10 try", "ok");
    b.waits("posix f wr 0 10 wait");
    let begun = Instant::now();
    cluster.kill9("mount2");
    let mut c = Locker::with("f", "w", &one.join("f"));
    let answer = c.ask("flock f sh try");
    // On a very slow machine the session may have ended by now.
    let has_expired =
        || cluster.metadata_servers().iter().any(|name| cluster.counter(name, SESSIONS_EXPIRED, "") > 0.0);
    let is_refused = answer == format!("errno {}", libc::EAGAIN);
    assert!(is_refused || (answer == "ok" && has_expired()), "{answer}, although the holder's session has not ended");
    assert_eq!(b.answer(SESSION_TIMEOUT + margin).as_deref(), Some("ok"));
    let took = begun.elapsed();
    eprintln!("locks: {took:?} after kill -9 of a mount its locks are free");
    c.expect("flock f ex wait", "ok");
    assert!(took > SESSION_TIMEOUT / 3, "{took:?}: nobody knew yet that the mount is dead");
}

/// A new client for the same mount point on the same host replaces the dead one.
#[test]
fn a_mount_that_is_started_anew_frees_the_locks_of_the_dead_one() {
    // The session of the dead mount cannot time out during the test.
    let cluster = DevCluster::with_shape(Shape::by_scale().with_timeouts("session_ms=3600000"));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let (mut a, mut b) = two_lockers(&two, &one, "f");
    a.expect("flock f ex try", "ok");
    b.waits("flock f ex wait");
    cluster.kill9("mount2");
    let begun = Instant::now();
    cluster.up();
    assert_eq!(b.answer(TIMEOUT).as_deref(), Some("ok"));
    eprintln!("locks: free {:?} after the dead mount was restarted", begun.elapsed());
    // A file that was opened on the dead mount gives no access to the new mount.
    a.refused("flock f sh try", libc::ENOTCONN);
}

/// The leader dies while locks are held and other processes wait for them. The locks stay held, and the waiters get
/// them normally after they are released.
#[test]
fn locks_and_waits_outlive_the_leader() {
    kill_the_leader_during_waits(TIMEOUT, TIMEOUT);
}

#[test]
fn waits_that_outlive_the_leader_end_in_time() {
    kill_the_leader_during_waits(Duration::from_secs(2), FAILOVER);
}

fn kill_the_leader_during_waits(killed_within: Duration, woken_within: Duration) {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let (here, there) = file(&one, &two, "f");
    let mut a = Locker::with("f", "w", &here);
    let mut waiters = [Locker::with("f", "w", &there), Locker::with("f", "w", &here)];
    let mut dead = Locker::with("f", "w", &there);
    a.expect("posix f wr 0 10 try", "ok");
    a.expect("flock f ex try", "ok");
    waiters[0].waits("posix f wr 0 10 wait");
    waiters[1].waits("flock f ex wait");
    dead.waits("posix f rd 0 10 wait");
    cluster.kill9(&cluster.leader());
    cluster.leader();
    let mut c = Locker::with("f", "w", &there);
    c.refused("posix f rd 5 1 try", libc::EAGAIN);
    c.refused("flock f sh try", libc::EAGAIN);
    let took = dead.kill();
    assert!(took < killed_within, "a waiter was killed after {took:?}");
    a.expect("posix f un 0 10 try", "ok");
    assert!(waiters[0].wakes("ok") < woken_within);
    a.kill();
    assert!(waiters[1].wakes("ok") < woken_within);
    c.refused("posix f rd 5 1 try", libc::EAGAIN);
    c.refused("flock f sh try", libc::EAGAIN);
}

/// A call fails only if the servers have had the whole timeout to respond to a running client.
#[test]
fn a_pause_of_the_client_does_not_use_up_the_timeout_of_its_calls() {
    const CALL_TIMEOUT: Duration = Duration::from_secs(4);
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, paused) = (cluster.mount(1), OwnMount::with_call_timeout(&cluster, "paused", CALL_TIMEOUT));
    let (mut holder, mut waiter) = two_lockers(&one, paused.point(), "f");
    let mut trier = Locker::with("f", "w", &paused.point().join("f"));
    holder.expect("flock f ex try", "ok");
    waiter.waits("flock f ex wait");
    // The silent server makes sure that both calls are in progress when the pause begins.
    let server = cluster.freeze("meta1");
    trier.waits("posix f wr 0 10 try");
    let client = Stopped::new(paused.pid());
    drop(server);
    std::thread::sleep(CALL_TIMEOUT);
    drop(client);
    trier.wakes("ok");
    holder.kill();
    waiter.wakes("ok");
}

#[test]
fn a_wait_continues_after_its_session_has_expired() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts("session_ms=4000,exclusive_lease_ms=3000"));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let (mut holder, mut waiter) = two_lockers(&one, &two, "f");
    holder.expect("flock f ex try", "ok");
    waiter.waits("flock f ex wait");
    let client = cluster.freeze("mount2");
    wait_until("the session to expire", TIMEOUT, || cluster.counter("meta1", SESSIONS_EXPIRED, "") > 0.0);
    drop(client);
    holder.kill();
    waiter.wakes("ok");
}

/// Locks stay mutually exclusive across leader changes.
#[test]
fn nothing_is_lost_under_a_lock_while_leaders_die() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let kills = size(1, 2, 10);
    for how in ["flock", "posix"] {
        count(&one, &two, how, size(40, 100, 2_000) as u64, |wait_for_progress| {
            for _ in 0..kills {
                let leader = cluster.leader();
                wait_for_progress();
                cluster.kill9(&leader);
                cluster.leader();
                wait_for_progress();
                cluster.up();
            }
        });
        cluster.wait_healthy();
    }
}
