//! Reads the metrics and the health checks of programs from their HTTP endpoints.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::cluster::DevCluster;

/// The longest wait for an endpoint.
const BOUND: Duration = Duration::from_secs(60);

/// Returns the status and the body of an endpoint's response, or `None` if nothing responds.
pub fn http(address: SocketAddr, method: &str, path: &str) -> Option<(u16, String)> {
    let (mut stream, mut response) = (TcpStream::connect(address).ok()?, String::new());
    stream.set_read_timeout(Some(BOUND)).ok()?;
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").ok()?;
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

fn metrics(address: SocketAddr) -> String {
    http(address, "GET", "/metrics").filter(|(status, _)| *status == 200).expect("the endpoint has metrics").1
}

/// Returns the sum of a metric over its series whose labels contain `label`, which is 0 if there is none.
pub(super) fn sum(address: SocketAddr, metric: &str, label: &str) -> f64 {
    let text = metrics(address);
    let series = text.lines().filter(|line| line.starts_with(metric) && line.contains(label));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

impl DevCluster {
    /// Returns the sum of a program's metric over its series whose labels contain `label`, which is 0 if there is none.
    pub fn counter(&self, program: &str, metric: &str, label: &str) -> f64 {
        sum(self.metrics_address(program), metric, label)
    }

    /// Checks that no time limit has ended a wait of the first two clients for their kernel. A busy machine can cause
    /// that too, so only tests that run alone may check it.
    pub fn assert_no_kernel_timeouts(&self) {
        for mount in ["mount1", "mount2"] {
            let metrics = self.metrics(mount);
            let mut series = metrics.lines().filter(|line| line.starts_with("cairn_mount_kernel_timeouts_total"));
            assert_eq!(series.find(|line| !line.ends_with(" 0")), None, "{mount}");
        }
    }

    /// Counts the evictions, the clients whose leases were taken away, and the forbidden waits so far.
    pub fn lease_incidents(&self) -> f64 {
        let counters = ["lease_evictions", "lease_revocations", "lease_forbidden_waits"];
        let on_server = |server: String| counters.map(|name| self.counter(&server, &format!("cairn_{name}_total"), ""));
        let on_servers = self.metadata_servers().into_iter().flat_map(on_server);
        let clients = self.everything().into_iter().filter(|name| name.starts_with("mount"));
        on_servers.chain(clients.map(|client| self.log(&client).matches("forbidden wait").count() as f64)).sum()
    }

    /// Checks that [`Self::lease_incidents`] finds none.
    pub fn assert_no_lease_incidents(&self) {
        assert_eq!(self.lease_incidents(), 0.0, "evictions, revocations and forbidden waits");
    }

    /// Returns the number of bytes that a chunk server has written with direct I/O since it started.
    pub fn direct_bytes(&self, server: &str) -> u64 {
        self.counter(server, "cairn_chunk_direct_written_bytes_total", "") as u64
    }

    /// Waits until the metadata servers have applied every entry that the leader has committed so far.
    pub fn wait_until_applied(&self, servers: &[&str]) {
        let committed = servers.iter().map(|server| self.counter(server, "cairn_raft_committed_index", ""));
        let committed = committed.fold(0.0, f64::max);
        assert!(committed > 0.0, "none of {servers:?} reports a committed entry");
        for server in servers {
            let has_applied = || self.counter(server, "cairn_raft_applied_index", "") >= committed;
            super::wait_until(&format!("{server} applies entry {committed}"), Duration::from_secs(60), has_applied);
        }
    }

    /// Returns the address of a program's endpoint.
    pub fn metrics_address(&self, program: &str) -> SocketAddr {
        self.settings(program).metrics.expect("the program has an endpoint")
    }

    /// Returns all metrics of a program.
    pub fn metrics(&self, program: &str) -> String {
        metrics(self.metrics_address(program))
    }
}
