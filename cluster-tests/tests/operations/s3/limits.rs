//! The limits of a gateway's connections, each from both sides, and how a gateway stops.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, OwnGateway, S3Connection, S3Key, Shape, TlsFiles, wait_for, wait_until,
};
use cairn_runtime::telemetry::metric_names::{S3_CONNECTIONS, S3_LIMITS};

/// The limits in `docs/s3.md`.
const MAX_HEADER_BYTES: usize = 32 << 10;
const MAX_HEADERS: usize = 256;
/// How long a stopping gateway waits for running requests.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The header timeout and the idle timeout in these tests.
const TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT_FLAGS: [&str; 4] = ["--header-timeout", "3", "--idle-timeout", "3"];
/// A pause that stays below the timeout, even on a busy machine.
const PAUSE: Duration = Duration::from_secs(1);
/// How late a limit may be enforced on a busy machine.
const SLACK: Duration = Duration::from_secs(5);
/// The size of an object that does not fit into the buffers of a connection.
const LARGE: usize = 64 << 20;

/// Starts a cluster with the bucket `bucket`.
fn start() -> (DevCluster, S3Key) {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let s3 = cluster.start_s3();
    s3.key.request(s3.address, "PUT", "/bucket", "").success();
    (cluster, s3.key)
}

#[track_caller]
fn assert_timed_out(since: Instant) {
    assert!((TIMEOUT..TIMEOUT + SLACK).contains(&since.elapsed()), "{:?}", since.elapsed());
}

#[test]
fn headers_connections_and_the_time_to_stop_are_limited() {
    let (cluster, key) = start();
    headers_and_connections_are_limited(&cluster, &key);
    a_stopping_gateway_lets_requests_finish_for_a_limited_time(&cluster, &key);
}

fn headers_and_connections_are_limited(cluster: &DevCluster, key: &S3Key) {
    let gateway = cluster.another_gateway(&["--max-connections", "3"]);
    let wait_until_unused = || wait_until("no connection", SLACK, || gateway.metric(S3_CONNECTIONS, "") == 0.0);
    let status_of = |text: String| {
        wait_until_unused();
        let mut connection = S3Connection::open(gateway.address);
        connection.send(&text);
        connection.response().status
    };
    let of_size = |bytes: usize| {
        let head = key.head("GET", "/", 0) + "Padding: ";
        format!("{head}{}\r\n\r\n", "x".repeat(bytes - head.len() - 4))
    };
    assert_eq!([MAX_HEADER_BYTES, MAX_HEADER_BYTES + 1].map(of_size).map(status_of), [200, 431]);
    assert_eq!(status_of(key.head("GET", "/", 0) + &"x".repeat(1 << 20)), 431, "headers without an end");
    let of_count = |count: usize| {
        key.head("GET", "/", 0) + &String::from_iter((2..count).map(|number| format!("H{number}: x\r\n"))) + "\r\n"
    };
    assert_eq!([MAX_HEADERS, MAX_HEADERS + 1].map(of_count).map(status_of), [200, 431]);
    assert_eq!(status_of("nonsense\r\n\r\n".to_owned()), 400);
    assert_eq!(gateway.metric(S3_LIMITS, "header_size"), 3.0);

    wait_until_unused();
    let mut open = [(); 3].map(|()| S3Connection::open(gateway.address));
    open.iter_mut().for_each(|connection| drop(connection.request(key, "GET", "/", "").success()));
    S3Connection::open(gateway.address).response().assert_error(503, "SlowDown");
    assert_eq!(gateway.metric(S3_LIMITS, "\"connections\""), 1.0);
    open[0].request(key, "GET", "/", "").success();
    drop(open);
    wait_until_unused();

    // The client sends the whole body before it reads, and must still receive the error.
    key.request(gateway.address, "PUT", "/missing/a", &"x".repeat(16 << 20)).assert_error(404, "NoSuchBucket");
}

#[test]
fn a_slow_client_is_served_and_a_stalled_client_is_disconnected() {
    let (cluster, key) = start();
    fs::File::create(cluster.mount(1).join("bucket/large")).and_then(|file| file.set_len(LARGE as u64)).expect("write");
    let gateway = cluster.another_gateway(&TIMEOUT_FLAGS);
    let TlsFiles { certificate, key: tls_key, .. } = TlsFiles::create(&cluster.outside(), gateway.address.ip());
    let [certificate, tls_key] = [&certificate, &tls_key].map(|path| path.to_str().expect("UTF-8"));
    let secure = cluster
        .another_gateway(&[&TIMEOUT_FLAGS[..], &["--tls-certificate", certificate, "--tls-key", tls_key]].concat());
    let open = || S3Connection::open(gateway.address);
    scope(|threads| {
        threads.spawn(|| {
            let (begun, mut silent) = (Instant::now(), S3Connection::open(secure.address));
            silent.wait_for_close();
            assert_timed_out(begun);
        });
        threads.spawn(|| slow_headers(open(), &key));
        threads.spawn(|| endless_headers(&gateway));
        threads.spawn(|| slow_body(open(), &key));
        threads.spawn(|| slow_reader(open(), &key));
        threads.spawn(|| stalled_reader(&gateway, &key));
    });
    assert_eq!(fs::read_to_string(cluster.mount(1).join("bucket/slow")).expect("read"), "xxxx");
    assert_eq!(fs::read_dir(cluster.mount(1).join("bucket")).expect("readdir").count(), 2, "nothing else is stored");
    assert_eq!([gateway.metric(S3_LIMITS, "header_time"), secure.metric(S3_LIMITS, "header_time")], [2.0, 1.0]);
}

/// Pauses before and within the headers, and then leaves the connection unused.
fn slow_headers(mut connection: S3Connection, key: &S3Key) {
    connection.request(key, "GET", "/", "").success();
    sleep(PAUSE / 2);
    connection.send(&key.head("GET", "/", 0));
    sleep(PAUSE / 2);
    let begun = Instant::now();
    connection.send("\r\n");
    connection.response().success();
    assert_eq!(connection.wait_for_close(), 0);
    assert_timed_out(begun);
}

/// Keeps sending headers, one byte at a time.
fn endless_headers(gateway: &OwnGateway) {
    let (begun, mut connection) = (Instant::now(), S3Connection::open(gateway.address));
    connection.send("GET / HTTP/1.1\r\nPadding: ");
    wait_for("the close", TIMEOUT + SLACK, || connection.0.get_mut().write_all(b"x").err());
    assert_timed_out(begun);
}

/// Sends a body that takes longer than the timeout, and then a body that stops.
fn slow_body(mut connection: S3Connection, key: &S3Key) {
    connection.send(&(key.head("PUT", "/bucket/slow", 4) + "\r\n"));
    for _ in 0..4 {
        sleep(PAUSE);
        connection.send("x");
    }
    connection.response().success();
    let begun = Instant::now();
    connection.send(&(key.head("PUT", "/bucket/stalled", 4) + "\r\nxxx"));
    connection.response().assert_error(400, "RequestTimeout");
    assert_timed_out(begun);
}

/// Reads a response with pauses that add up to more than the timeout.
fn slow_reader(mut connection: S3Connection, key: &S3Key) {
    connection.send(&(key.head("GET", "/bucket/large", 0) + "\r\n"));
    assert_eq!(connection.response_head(), (200, LARGE));
    for _ in 0..4 {
        sleep(PAUSE);
        connection.0.read_exact(&mut vec![0; LARGE / 4]).expect("the next part");
    }
}

fn stalled_reader(gateway: &OwnGateway, key: &S3Key) {
    let (begun, mut connection) = (Instant::now(), S3Connection::open(gateway.address));
    connection.send(&(key.head("GET", "/bucket/large", 0) + "\r\n"));
    assert_eq!(connection.response_head(), (200, LARGE));
    // The stalled body reaches the limit, too, but later.
    wait_until("the timeout", TIMEOUT + SLACK, || gateway.metric(S3_LIMITS, "idle_time") > 0.0);
    assert_timed_out(begun);
    assert!(connection.wait_for_close() < LARGE);
}

/// The gateway's socket becomes writable only after more than a mebibyte has drained, which takes longer than the
/// timeout at this rate.
#[test]
fn a_steady_reader_may_take_longer_than_the_timeout_to_drain_the_buffers() {
    let (cluster, key) = start();
    fs::File::create(cluster.mount(1).join("bucket/large")).and_then(|file| file.set_len(LARGE as u64)).expect("write");
    let gateway = cluster.another_gateway(&TIMEOUT_FLAGS);
    let mut connection = S3Connection::open(gateway.address);
    connection.send(&(key.head("GET", "/bucket/large", 0) + "\r\n"));
    assert_eq!(connection.response_head(), (200, LARGE));
    let (steps, step) = (50, 16 << 10);
    for _ in 0..steps {
        sleep(PAUSE / 10);
        connection.0.read_exact(&mut vec![0; step]).expect("the next piece");
    }
    connection.0.read_exact(&mut vec![0; LARGE - steps * step]).expect("the rest");
    assert_eq!(gateway.metric(S3_LIMITS, "idle_time"), 0.0);
}

fn a_stopping_gateway_lets_requests_finish_for_a_limited_time(cluster: &DevCluster, key: &S3Key) {
    let mut gateway = cluster.another_gateway(&[]);
    let [mut unused, mut finishing, mut stalled] = [(); 3].map(|()| S3Connection::open(gateway.address));
    unused.request(key, "GET", "/", "").success();
    for (connection, path) in [(&mut finishing, "/bucket/finished"), (&mut stalled, "/bucket/cut")] {
        connection.send(&(key.head("PUT", path, 2) + "Expect: 100-continue\r\n\r\n"));
        assert_eq!(connection.response().status, 100);
        connection.send("x");
    }
    let begun = Instant::now();
    gateway.terminate();
    unused.wait_for_close();
    assert!(begun.elapsed() < SLACK && TcpStream::connect(gateway.address).is_err());
    sleep(PAUSE);
    finishing.send("y");
    finishing.response().success();
    assert!(gateway.wait().success());
    assert!((STOP_TIMEOUT..STOP_TIMEOUT + SLACK).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    assert_eq!(stalled.wait_for_close(), 0);
    assert_eq!(fs::read_to_string(cluster.mount(1).join("bucket/finished")).expect("read"), "xy");
    assert!(!cluster.mount(1).join("bucket/cut").exists());
}
