//! A release waits only for servers and for short timers. While the servers and the network work, a healthy client
//! acknowledges every recall within two seconds, whatever its kernel and the other clients do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

const LONGEST: Duration = Duration::from_secs(2);

/// The recalls of all clients. Times are those of the client's monotonic clock.
#[derive(Default)]
pub(crate) struct Recalls(Mutex<BTreeMap<u32, Client>>);

#[derive(Default)]
struct Client {
    /// The leader may deliver a recall again, even after the client has sent its acknowledgment.
    seen: BTreeSet<u64>,
    /// For each ticket that is not acknowledged yet, its inode and the time of its arrival.
    pending: BTreeMap<u64, (InodeId, Duration)>,
    late: Option<String>,
}

impl Recalls {
    /// A client has received a recall.
    pub(crate) fn received(&self, client: u32, ticket: u64, inode: InodeId, now: Duration) {
        let mut clients = self.0.lock();
        let client = clients.entry(client).or_default();
        if client.seen.insert(ticket) {
            client.pending.insert(ticket, (inode, now));
        }
    }

    /// A client has sent a request that acknowledges these tickets.
    pub(crate) fn sent(&self, client: u32, tickets: &[u64], now: Duration) {
        let mut clients = self.0.lock();
        let Client { pending, late, .. } = clients.entry(client).or_default();
        if let Some((ticket, (inode, received))) = pending.iter().find(|(_, (_, received))| now > *received + LONGEST) {
            late.get_or_insert_with(|| format!("ticket {ticket:#x} for inode {inode}, received at {received:?}"));
        }
        pending.retain(|ticket, _| !tickets.contains(ticket));
    }

    /// Describes the first late recall of each client that has not failed.
    pub(crate) fn violations(&self, failed: &BTreeSet<u32>) -> Vec<String> {
        let clients = self.0.lock();
        let healthy = clients.iter().filter(|(number, _)| !failed.contains(number));
        let late = healthy.filter_map(|(number, client)| Some((number, client.late.as_ref()?)));
        late.map(|(number, late)| format!("prompt recalls: client {number} needed over {LONGEST:?} for {late}"))
            .collect()
    }
}
