//! Chooses the server that receives a block from the client and forwards it to the other owners. A server that has
//! failed in this role is passed over for a while, so that it delays one write and not every write.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::server_health::Lag;

/// The initial and the maximum time for which a server is passed over.
const MEMORY: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60));

/// The load and the recent failures of each server as a first owner.
#[derive(Debug, Default)]
pub(super) struct FirstOwners(Mutex<HashMap<SocketAddr, Record>>);

#[derive(Debug, Default)]
struct Record {
    /// The number of blocks that are on their way to the server.
    sending: usize,
    avoided: Option<Lag>,
}

/// A guard that represents a block on its way to a first owner.
#[derive(Debug)]
pub(super) struct Chosen<'a> {
    owners: &'a FirstOwners,
    pub(super) address: SocketAddr,
}

impl FirstOwners {
    /// Returns the candidate with the fewest blocks on their way, so that a server with a slow link gets few blocks.
    /// Among equals, the earliest candidate is chosen. Returns `None` if all candidates have failed recently.
    pub(super) fn choose(&self, candidates: impl Iterator<Item = SocketAddr>) -> Option<Chosen<'_>> {
        let (mut servers, now) = (self.0.lock(), Instant::now());
        let is_avoided = |record: &Record| record.avoided.is_some_and(|lag| lag.lasts(now));
        let address = candidates
            .filter(|address| !servers.get(address).is_some_and(is_avoided))
            .min_by_key(|address| servers.get(address).map_or(0, |record| record.sending))?;
        servers.entry(address).or_default().sending += 1;
        Some(Chosen { owners: self, address })
    }

    /// Records that a server did not accept a block or did not pass it on.
    pub(super) fn failed(&self, address: SocketAddr) {
        let mut servers = self.0.lock();
        let record = servers.entry(address).or_default();
        record.avoided = Some(Lag::after(record.avoided, Instant::now(), MEMORY));
    }
}

impl Drop for Chosen<'_> {
    fn drop(&mut self) {
        self.owners.0.lock().entry(self.address).or_default().sending -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers() -> impl Iterator<Item = SocketAddr> {
        (1..=2).map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
    }

    #[test]
    fn a_server_that_is_still_receiving_a_block_gets_no_second_one_while_another_is_free() {
        let owners = FirstOwners::default();
        let next = || owners.choose(servers()).unwrap().address.port();
        let slow = owners.choose(servers()).unwrap();
        assert_eq!([slow.address.port(), next(), next()], [1, 2, 2]);
        drop(slow);
        assert_eq!(next(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_keeps_failing_is_passed_over_for_longer_each_time() {
        let (owners, mut rests) = (FirstOwners::default(), Vec::new());
        for _ in 0..5 {
            let begun = Instant::now();
            servers().for_each(|server| owners.failed(server));
            while owners.choose(servers()).is_none() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            rests.push(begun.elapsed().as_secs());
        }
        assert_eq!(rests, [10, 20, 40, 60, 60]);
    }
}
