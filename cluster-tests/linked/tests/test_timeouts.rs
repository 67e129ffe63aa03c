//! Flags and `CAIRN_TEST_TIMEOUTS` change the timeouts of a metadata server. Unsafe or malformed values are refused.

use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, program, said, wait_for};
use cairn_meta::service::{ServiceTimings, TEST_TIMEOUTS, TestTimeoutsError};
use cairn_proto::limits::{EXCLUSIVE_LEASE, SESSION_TIMEOUT};

const BOUND: Duration = Duration::from_secs(60);

/// Returns the session timeout and the duration of exclusive leases, in milliseconds.
fn parse(list: &str) -> Result<(u128, u128), TestTimeoutsError> {
    let timings = ServiceTimings::with_test_timeouts(list)?;
    Ok((timings.session_timeout.as_millis(), timings.leases.exclusive.as_millis()))
}

#[test]
fn a_session_must_outlive_its_leases() {
    // The leader counts a lease 2 % and 10 ms longer than the client does.
    assert_eq!(parse("session_ms=10211"), Ok((10_211, EXCLUSIVE_LEASE.as_millis())));
    assert_eq!(parse("session_ms=3071,exclusive_lease_ms=3000"), Ok((3071, 3000)));
    let timings = ServiceTimings::with_test_timeouts("lease_ms=10211");
    assert_eq!(timings.map(|timings| timings.lease_timeout().as_millis()), Ok(10_211));
    for list in
        ["session_ms=10210", "lease_ms=10210", "session_ms=3070,exclusive_lease_ms=3000", "exclusive_lease_ms=45000"]
    {
        assert!(matches!(parse(list), Err(TestTimeoutsError::TimeoutTooShort { .. })), "{list}");
    }
    assert_eq!(parse("exclusive_lease_ms=1001"), Ok((SESSION_TIMEOUT.as_millis(), 1001)));
    assert!(matches!(parse("exclusive_lease_ms=1000"), Err(TestTimeoutsError::ExclusiveLeaseTooShort { .. })));
}

#[test]
fn malformed_lists_are_refused() {
    assert_eq!(parse("session_ms=20000,call_ms=1"), Err(TestTimeoutsError::UnknownName("call_ms".to_owned())));
    assert!(parse("session_ms=4294967295").is_ok());
    for list in ["", "session_ms", "session_ms=", "session_ms=20s", "session_ms=-1", "session_ms=4294967296"] {
        assert_eq!(parse(list), Err(TestTimeoutsError::Malformed(list.to_owned())));
    }
}

#[test]
fn each_timeout_flag_reaches_its_setting() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.kill9("meta1");
    for name in ["lease", "session"] {
        let mut server = Command::new("timeout");
        server.arg(BOUND.as_secs().to_string()).arg(program("cairn-meta")).arg("--config").arg(cluster.config("meta1"));
        let (status, text) = said(server.arg(format!("--{name}-timeout-s=9")).env_remove(TEST_TIMEOUTS));
        assert!(status == 78 && text.contains(&format!("the {name} timeout is 9 s")), "{name}: {status}: {text}");
    }
}

#[test]
fn a_server_refuses_bad_timeouts_and_uses_good_ones_after_every_restart() {
    let cluster = DevCluster::with_shape(Shape::of(1).with_timeouts("session_ms=6000,exclusive_lease_ms=3000"));
    cluster.kill9("meta1");
    for (list, reason) in
        [("call_ms=1", "not a timeout"), ("session_ms=1s", "NAME=MILLISECONDS"), ("session_ms=4000", "must be longer")]
    {
        let mut server = Command::new("timeout");
        server.arg(BOUND.as_secs().to_string()).arg(program("cairn-meta")).arg("--config").arg(cluster.config("meta1"));
        let (status, text) = said(server.env(TEST_TIMEOUTS, list));
        assert!(status == 78 && text.contains(TEST_TIMEOUTS) && text.contains(reason), "{list}: {status}: {text}");
    }

    cluster.up();
    cluster.kill9_all(&["meta1", "mount1"].map(str::to_owned));
    let logged_before = cluster.log("meta1").len();
    cluster.prepare_start("meta1").go();
    let silence: f64 = wait_for("the session of the killed client to expire", BOUND, || {
        let log = cluster.log("meta1");
        log[logged_before..].split_once("silence=")?.1.split_once('s')?.0.parse().ok()
    });
    assert!((6.0..SESSION_TIMEOUT.as_secs_f64()).contains(&silence), "the session expired after {silence} s");
    let log = cluster.log("meta1");
    let warnings = log.lines().filter(|line| line.contains("WARN") && line.contains(TEST_TIMEOUTS));
    assert_eq!(warnings.count(), 3, "every start logs a warning:\n{log}");
}
