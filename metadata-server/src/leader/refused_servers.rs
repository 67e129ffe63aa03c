//! The registrations of chunk servers that the leader has just refused. A refused server tries again every few seconds,
//! so an entry ends soon after its server has stopped, and a new leader learns all entries again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_proto::protocol::chunk_control::Registration;
use cairn_proto::protocol::refused_servers::RefusedServer;
use parking_lot::Mutex;

/// How long a refusal is listed. This covers several attempts to register.
const MEMORY: Duration = Duration::from_secs(10);
/// The maximum number of addresses that are listed for one name.
const ADDRESSES_PER_NAME: usize = 4;
/// The maximum length of the list, which must fit into a message.
const MAX_LISTED: usize = 1000;

/// The recent refusals, by the name in the server's certificate.
#[derive(Default)]
pub(crate) struct RefusedServers(Mutex<BTreeMap<String, Vec<Refusal>>>);

struct Refusal {
    at: Duration,
    server: RefusedServer,
    /// The registration of a server that may have moved.
    pending: Option<Registration>,
}

impl Refusal {
    fn is_recent(&self, now: Duration) -> bool {
        now.saturating_sub(self.at) < MEMORY
    }
}

impl RefusedServers {
    /// Records a refusal.
    pub(crate) fn record(&self, new: &Registration, moved_from: Option<SocketAddr>, reason: String, now: Duration) {
        let mut all = self.0.lock();
        let own = all.entry(new.name.clone()).or_default();
        own.retain(|known| known.is_recent(now) && known.server.address != new.address);
        let server = RefusedServer { name: new.name.clone(), address: new.address, moved_from, reason };
        own.insert(0, Refusal { at: now, server, pending: moved_from.map(|_| new.clone()) });
        own.truncate(ADDRESSES_PER_NAME);
    }

    /// Forgets the refusal of a server that has now registered.
    pub(crate) fn forget(&self, name: &str, address: SocketAddr) {
        if let Some(own) = self.0.lock().get_mut(name) {
            own.retain(|known| known.server.address != address);
        }
    }

    /// Returns the recent refusals, ordered by name.
    pub(crate) fn list(&self, now: Duration) -> Vec<RefusedServer> {
        let all = self.0.lock();
        let recent = all.values().flatten().filter(|known| known.is_recent(now));
        recent.take(MAX_LISTED).map(|known| known.server.clone()).collect()
    }

    /// Returns the registrations under this name that wait for the confirmation of a move.
    pub(crate) fn pending(&self, name: &str, now: Duration) -> Vec<Registration> {
        let all = self.0.lock();
        let recent = all.get(name).into_iter().flatten().filter(|known| known.is_recent(now));
        recent.filter_map(|known| known.pending.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::Incarnation;

    use super::*;

    fn at(port: u16) -> Registration {
        let (name, failure_domain, address) = ("c1".into(), String::new(), ([127, 0, 0, 1], port).into());
        Registration { incarnation: Incarnation(1), name, address, failure_domain, disks: Vec::new() }
    }

    #[test]
    fn a_refusal_lasts_until_its_server_registers_or_stops_trying() {
        let (refused, start) = (RefusedServers::default(), Duration::ZERO);
        for port in [1, 2, 2] {
            refused.record(&at(port), (port == 2).then_some(at(9).address), "no".into(), start);
        }
        assert_eq!([MEMORY / 2, MEMORY].map(|now| refused.list(now).len()), [2, 0]);
        assert_eq!([MEMORY / 2, MEMORY].map(|now| refused.pending("c1", now)), [vec![at(2)], Vec::new()]);
        refused.forget("c1", at(2).address);
        assert_eq!(refused.list(start).len(), 1);
        (10..20).for_each(|port| refused.record(&at(port), None, "no".into(), start));
        assert_eq!(refused.list(start).len(), ADDRESSES_PER_NAME);
    }
}
