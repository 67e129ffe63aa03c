//! Tracks which chunk servers failed recently, which are lagging, and which are busy. As a result, a dead server delays
//! only one request per second instead of every request. A server that keeps lagging is avoided for longer each time.
//! This module also remembers which servers run on this machine, and which ones may be unreachable.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a failure is remembered.
const FAILURE_MEMORY: Duration = Duration::from_secs(1);
/// The initial and the maximum time for which a lagging server is avoided. Writes that the server misses during this
/// time must be repaired later.
const LAG_MEMORY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

/// The recent failures and the load of each chunk server, by address.
#[derive(Debug, Default)]
pub struct ServerHealth {
    servers: Mutex<HashMap<SocketAddr, Record>>,
    /// Signals that a server may have become unreachable.
    pub(super) doubt_raised: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    failed_at: Option<Instant>,
    lag: Option<Lag>,
    reads: u32,
    /// Whether the server runs on this machine, once that has been determined.
    is_here: Option<bool>,
    /// The number of failed probes, if the server has failed or lagged since its last response.
    doubt: Option<u8>,
}

/// The period for which a server is avoided.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lag {
    until: Instant,
    memory: Duration,
}

impl Lag {
    /// Returns the period that begins with a failure. It lasts `least`, or twice as long as the period `before` if that
    /// has only just ended, up to `most`.
    pub(super) fn after(before: Option<Self>, now: Instant, (least, most): (Duration, Duration)) -> Self {
        let memory = match before {
            // Several concurrent requests noticed the same failure.
            Some(lag) if lag.lasts(now) => return lag,
            Some(lag) if now < lag.until + lag.memory => most.min(lag.memory * 2),
            _ => least,
        };
        Self { until: now + memory, memory }
    }

    pub(super) fn lasts(self, now: Instant) -> bool {
        now < self.until
    }
}

impl Record {
    /// Returns 0 if the server is healthy, 1 if it is lagging, and 2 if it failed recently.
    fn trouble(&self, now: Instant) -> u8 {
        let has_failed = self.failed_at.is_some_and(|at| now < at + FAILURE_MEMORY);
        if has_failed { 2 } else { u8::from(self.lag.is_some_and(|lag| lag.lasts(now))) }
    }

    fn lags(&mut self, now: Instant) {
        self.lag = Some(Lag::after(self.lag, now, LAG_MEMORY));
    }
}

impl ServerHealth {
    /// Records that a request to the server failed.
    pub fn failed(&self, address: SocketAddr) {
        self.doubt(address, |record| record.failed_at = Some(Instant::now()));
    }

    /// Records that the server was so slow that other servers completed the request instead.
    pub fn lags(&self, address: SocketAddr) {
        self.doubt(address, |record| record.lags(Instant::now()));
    }

    fn doubt(&self, address: SocketAddr, change: impl FnOnce(&mut Record)) {
        let mut servers = self.servers.lock();
        let record = servers.entry(address).or_default();
        change(record);
        if record.doubt.is_none() {
            record.doubt = Some(0);
            self.doubt_raised.notify_one();
        }
    }

    /// Returns the servers that have failed or lagged since their last response, sorted by address.
    pub(super) fn doubted(&self) -> Vec<SocketAddr> {
        let mut found = Vec::from_iter(self.servers.lock().iter().filter_map(|(at, record)| record.doubt.map(|_| *at)));
        found.sort_unstable();
        found
    }

    /// Counts failed probes of a server, and returns their total. It is 0 if the server is no longer in doubt.
    pub(super) fn add_failed_probes(&self, address: SocketAddr, count: u8) -> u8 {
        let mut servers = self.servers.lock();
        let Some(failed) = servers.get_mut(&address).and_then(|record| record.doubt.as_mut()) else { return 0 };
        *failed = failed.saturating_add(count);
        *failed
    }

    /// Ends the doubt about a server.
    pub(super) fn dismiss(&self, address: SocketAddr) {
        self.servers.lock().entry(address).or_default().doubt = None;
    }

    /// Records that the server responded, which clears its last failure.
    pub fn answered(&self, address: SocketAddr) {
        if let Some(record) = self.servers.lock().get_mut(&address) {
            (record.failed_at, record.doubt) = (None, None);
        }
    }

    /// Returns whether the server failed within the last second or is lagging. Callers do not wait for such a server.
    pub fn is_suspect(&self, address: SocketAddr) -> bool {
        self.servers.lock().get(&address).is_some_and(|record| record.trouble(Instant::now()) > 0)
    }

    /// Returns a sort key for choosing a replica to read. Healthy servers sort first, and less busy servers sort before
    /// busier servers of the same health.
    pub fn rank(&self, address: SocketAddr) -> (u8, u32) {
        self.servers.lock().get(&address).map_or((0, 0), |record| (record.trouble(Instant::now()), record.reads))
    }

    /// Returns whether the server runs on this machine, which means that its address belongs to the client's network
    /// namespace.
    pub fn is_here(&self, address: SocketAddr) -> bool {
        *self.servers.lock().entry(address).or_default().is_here.get_or_insert_with(|| is_own_address(address.ip()))
    }

    /// Counts a read as in flight until the guard is dropped.
    pub fn reading(&self, address: SocketAddr) -> Reading<'_> {
        let mut servers = self.servers.lock();
        let record = servers.entry(address).or_default();
        record.reads += 1;
        Reading { health: self, address, reads: record.reads }
    }
}

/// Returns whether an address belongs to this machine. No packet is sent. Binding alone would prove nothing on a
/// machine that sets `ip_nonlocal_bind`, but the kernel finds no route from a foreign IPv4 address.
fn is_own_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).and_then(|socket| socket.connect(socket.local_addr()?)).is_ok()
}

/// A guard that represents a read in flight.
#[derive(Debug)]
pub struct Reading<'a> {
    health: &'a ServerHealth,
    address: SocketAddr,
    /// The number of reads in flight to the server when this read began, including this read.
    pub reads: u32,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        if let Some(record) = self.health.servers.lock().get_mut(&self.address) {
            record.reads = record.reads.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_server_that_goes_on_lagging_is_left_alone_for_longer_each_time() {
        let (health, server) = (ServerHealth::default(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let mut rests = Vec::new();
        for _ in 0..8 {
            let begun = Instant::now();
            health.lags(server);
            health.lags(server);
            while health.is_suspect(server) {
                tokio::time::sleep(LAG_MEMORY.0).await;
            }
            rests.push(begun.elapsed().as_secs());
        }
        assert_eq!(rests, [1, 2, 4, 8, 10, 10, 10, 10]);
        tokio::time::sleep(2 * LAG_MEMORY.1).await;
        health.lags(server);
        tokio::time::sleep(LAG_MEMORY.0).await;
        assert!(!health.is_suspect(server), "that was long ago");
    }
}
