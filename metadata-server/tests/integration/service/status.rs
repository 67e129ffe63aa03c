//! What an administrator and Prometheus can learn of a group beside its state: certificates, clocks, counts.

use std::time::Duration;

use super::support::{Cluster, quick, until};
use crate::slow_machine::LIMIT;
use cairn_meta::service::ServiceTimings;
use cairn_proto::protocol::Role;
use cairn_runtime::telemetry::{self, MetricsServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// What Prometheus gets from this process.
async fn scrape(metrics: &MetricsServer) -> String {
    let mut stream = tokio::net::TcpStream::connect(metrics.local_address()).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await.unwrap();
    let mut text = String::new();
    tokio::time::timeout(LIMIT, stream.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

/// The first series of a metric whose labels contain `label`.
fn series(text: &str, metric: &str, label: &str) -> Option<f64> {
    let line = text.lines().find(|line| line.starts_with(metric) && line.contains(label))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_knows_when_certificates_end() {
    let mut cluster = Cluster::start(3, quick()).await;
    let admin = cluster.client(Role::Admin, "admin");
    let names = || async {
        let known = admin.details().await.certificates?;
        assert!(known.iter().all(|certificate| certificate.warning.is_none()), "{known:?}");
        let servers = known.into_iter().filter(|certificate| certificate.role == Some(Role::Metadata));
        let names: Vec<String> = servers.map(|certificate| certificate.name).collect();
        (names == ["meta1", "meta2", "meta3"]).then_some(())
    };
    until("the certificates of all members", names).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn inodes_changes_and_clocks_are_counted() {
    if cairn_testing::passed_in_own_process() {
        return;
    }
    telemetry::init("cairn-meta", "all");
    let metrics = telemetry::serve_metrics(([127, 0, 0, 1], 0).into()).await.unwrap();
    let mut cluster = Cluster::start(3, quick()).await;
    let mount = cluster.mount("m1").await;
    mount.create("one", None).await;
    mount.create("two", None).await;
    // The servers of this test share their counters, and only the leader counts inodes.
    let recorded = || async {
        let text = scrape(&metrics).await;
        let value = |metric: &str, label: &str| series(&text, metric, label);
        let skews = ["meta1", "meta2", "meta3"].map(|name| {
            value("cairn_clock_skew_seconds", &format!("peer=\"{name}\""))
                .is_some_and(|seconds| seconds.abs() < Duration::from_secs(2).as_secs_f64())
        });
        let created = value("cairn_namespace_commands_total", "operation=\"create\",outcome=\"ok\"");
        let is_recorded =
            value("cairn_namespace_inodes", "") == Some(3.0) && created == Some(6.0) && skews == [true; 3];
        is_recorded.then_some(())
    };
    until("the root and two files, made on three members", recorded).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_ends_for_silence_is_counted() {
    if cairn_testing::passed_in_own_process() {
        return;
    }
    telemetry::init("cairn-meta", "all");
    let metrics = telemetry::serve_metrics(([127, 0, 0, 1], 0).into()).await.unwrap();
    let mut timings = ServiceTimings { session_timeout: Duration::from_millis(1500), ..quick() };
    timings.leases.exclusive = Duration::from_millis(1200);
    let mut cluster = Cluster::start(1, timings).await;
    let _silent = cluster.mount("silent").await;
    let ended = || async {
        let text = scrape(&metrics).await;
        (series(&text, "cairn_sessions_expired_total", "") == Some(1.0)).then_some(text)
    };
    let text = until("the count of the silent session", ended).await;
    assert_eq!(series(&text, "cairn_lease_evictions_total", ""), None, "it held nobody up");
    cluster.stop().await;
}
