//! What a program of a cluster counts, read from its Prometheus endpoint.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::cluster::DevCluster;

/// Longest wait for the endpoint.
const BOUND: Duration = Duration::from_secs(60);

impl DevCluster {
    /// Sum of a counter over all its series whose labels contain `label`; 0 if there is none.
    ///
    /// # Panics
    /// If the program has no endpoint, or does not answer.
    pub fn counter(&self, program: &str, metric: &str, label: &str) -> f64 {
        let answer = self.metrics(program);
        let series = answer.lines().filter(|line| line.starts_with(metric) && line.contains(label));
        series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
    }

    /// Where a program has its endpoint.
    ///
    /// # Panics
    /// If it has none.
    pub fn metrics_address(&self, program: &str) -> SocketAddr {
        let config = cairn_runtime::config::load(&self.config(program)).expect("configuration");
        config.metrics.expect("the program has an endpoint")
    }

    /// All that a program tells at its endpoint, with the head of the answer.
    ///
    /// # Panics
    /// If the program has no endpoint, or does not answer.
    pub fn metrics(&self, program: &str) -> String {
        let address = self.metrics_address(program);
        let mut stream = TcpStream::connect(address).expect("the endpoint listens");
        stream.set_read_timeout(Some(BOUND)).expect("a timeout can be set");
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").expect("request");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("answer");
        answer
    }
}
