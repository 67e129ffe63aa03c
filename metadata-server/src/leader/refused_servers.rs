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
    confirmable: Confirmable,
}

/// What an administrator can confirm about a refused server.
#[derive(PartialEq)]
enum Confirmable {
    Nothing,
    /// The server has moved, and sends this registration.
    Move(Registration),
    /// The server has lost its data, so that it may format its empty directories.
    Wipe {
        is_confirmed: bool,
    },
}

impl Refusal {
    fn is_recent(&self, now: Duration) -> bool {
        now.saturating_sub(self.at) < MEMORY
    }
}

impl RefusedServers {
    /// Records a refusal.
    pub(crate) fn record(&self, new: &Registration, moved_from: Option<SocketAddr>, reason: String, now: Duration) {
        let server = RefusedServer { name: new.name.clone(), address: new.address, moved_from, reason };
        let confirmable = moved_from.map_or(Confirmable::Nothing, |_| Confirmable::Move(new.clone()));
        insert(self.0.lock().entry(new.name.clone()).or_default(), Refusal { at: now, server, confirmable });
    }

    /// Records a refusal that no confirmation can lift.
    pub(crate) fn record_final(&self, server: RefusedServer, now: Duration) {
        let mut all = self.0.lock();
        let own = all.entry(server.name.clone()).or_default();
        insert(own, Refusal { at: now, server, confirmable: Confirmable::Nothing });
    }

    /// Returns whether an administrator has allowed a server to format its directories, and otherwise records the
    /// refusal. The wipe of a server whose name is `in_use` cannot be confirmed.
    pub(crate) fn may_format(&self, server: RefusedServer, in_use: bool, now: Duration) -> bool {
        let mut all = self.0.lock();
        let own = all.entry(server.name.clone()).or_default();
        let known = own.iter().find(|known| known.is_recent(now) && known.server.address == server.address);
        if !in_use && known.is_some_and(|known| known.confirmable == Confirmable::Wipe { is_confirmed: true }) {
            return true;
        }
        let confirmable = if in_use { Confirmable::Nothing } else { Confirmable::Wipe { is_confirmed: false } };
        insert(own, Refusal { at: now, server, confirmable });
        false
    }

    /// Returns the number of servers that wait under this name with an empty data directory. If there is exactly one,
    /// it may format the directory when it asks again.
    pub(crate) fn confirm_wipe(&self, name: &str, now: Duration) -> usize {
        let mut all = self.0.lock();
        let recent = all.get_mut(name).into_iter().flatten().filter(|known| known.is_recent(now));
        let mut waiting = Vec::from_iter(recent.filter(|known| matches!(known.confirmable, Confirmable::Wipe { .. })));
        if let [only] = waiting.as_mut_slice() {
            only.at = now;
            only.confirmable = Confirmable::Wipe { is_confirmed: true };
        }
        waiting.len()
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
        let moved = recent.filter_map(|known| match &known.confirmable {
            Confirmable::Move(registration) => Some(registration.clone()),
            Confirmable::Nothing | Confirmable::Wipe { .. } => None,
        });
        moved.collect()
    }
}

/// Adds a refusal to those of its name, in place of an earlier one from the same address.
fn insert(own: &mut Vec<Refusal>, new: Refusal) {
    own.retain(|known| known.is_recent(new.at) && known.server.address != new.server.address);
    own.insert(0, new);
    own.truncate(ADDRESSES_PER_NAME);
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
    fn a_confirmed_wipe_applies_only_to_the_one_server_that_is_waiting() {
        let refused = RefusedServers::default();
        let asks = |port, in_use, now| {
            let Registration { name, address, .. } = at(port);
            refused.may_format(RefusedServer { name, address, moved_from: None, reason: String::new() }, in_use, now)
        };
        let confirm = |now| refused.confirm_wipe("c1", now);
        assert!(!asks(1, true, MEMORY));
        assert_eq!(confirm(MEMORY), 0);
        assert!(!asks(1, false, MEMORY) && !asks(2, false, MEMORY));
        assert_eq!(confirm(MEMORY), 2);
        assert!(!asks(1, false, MEMORY) && !asks(1, false, MEMORY * 2));
        assert_eq!(confirm(MEMORY * 2), 1);
        assert!(!asks(2, false, MEMORY * 2) && asks(1, false, MEMORY * 2));
        assert!(!asks(1, false, MEMORY * 3), "the confirmation does not cover a later start");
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
