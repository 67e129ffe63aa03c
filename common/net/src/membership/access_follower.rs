//! Keeps the access list of a process up to date. The leader holds a request open until the list changes, so a
//! revocation arrives within one round trip.
//!
//! A metadata server other than the leader returns its access list only if the caller has an older list. A process that
//! was disconnected may not know the key of a new leader, and can learn that key from such a server.
//!
//! A restored or recovered group withholds its list from a chunk server until that server has offered its own.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::leader::Round;
use super::leader_search::LeaderSearch;
use crate::identity::{AccessList, Gate, Identity, read_access_list, write_access_list};
use crate::transport::{Transport, TransportError, ask};
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::access_list::AccessVersion;
use cairn_proto::protocol::joining::JoiningRequest;
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

/// How long the leader holds a request while nothing changes, in milliseconds. The connection sends nothing in the
/// meantime, so this must be shorter than the 32 s after which a silent connection expires.
pub const ACCESS_POLL_MS: u32 = 25_000;
/// The timeout for a server's response. If the server is allowed to hold the request open, the timeout is extended by
/// that waiting time.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a round in which no leader returned a list.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Follows the cluster's access list until the task is aborted or the runtime ends.
///
/// Servers keep a copy of the list in `file`. Until the leader has responded, a chunk server or a client admits no
/// peers except metadata servers. Call this function before serving requests.
pub fn follow_access_list(
    identity: &Identity,
    transport: Arc<dyn Transport>,
    servers: impl Fn() -> Vec<SocketAddr> + Send + 'static,
    search: LeaderSearch,
    file: Option<PathBuf>,
) -> JoinHandle<()> {
    let (gate, cluster, role) = (identity.gate().clone(), identity.peer().cluster, identity.peer().role);
    if let Some(file) = file.as_ref().filter(|file| file.exists()) {
        match read_access_list(cluster, file) {
            Ok(list) => gate.install(Arc::new(list)),
            Err(error) => tracing::warn!("{error}; fetching the list from the metadata leader"),
        }
    }
    gate.set_awaits_leader(role != Role::Metadata);
    let mut follower = Follower { gate: gate.clone(), role, transport, search, leader: None };
    let stored = gate.list().version();
    cairn_runtime::task::spawn(async move {
        let following = async move {
            loop {
                let servers = servers();
                follower.round(servers).await;
            }
        };
        tokio::join!(following, keep_in_file(gate, cluster, file, stored));
    })
}

async fn keep_in_file(gate: Arc<Gate>, cluster: ClusterId, file: Option<PathBuf>, mut written: AccessVersion) {
    let Some(file) = file else { return };
    loop {
        gate.until(|list| list.version() != written).await;
        let (list, file) = (gate.list(), file.clone());
        written = list.version();
        if let Ok(Err(error)) = cairn_runtime::blocking::run(move || write_access_list(&list, cluster, &file)).await {
            tracing::warn!(%error, "cannot store the access list");
        }
    }
}

struct Follower {
    gate: Arc<Gate>,
    role: Role,
    transport: Arc<dyn Transport>,
    search: LeaderSearch,
    /// The server that last responded as the leader.
    leader: Option<SocketAddr>,
}

impl Follower {
    /// Asks the servers in turn until the leader responds or all of them have been tried.
    async fn round(&mut self, servers: Vec<SocketAddr>) {
        // Only the server that was the leader in the previous round may hold the request open. Every other server is
        // asked to respond immediately, so that this process can start admitting peers as soon as it finds the leader.
        if let Some(leader) = self.leader {
            if self.await_changes(leader).await.unwrap_or(false) {
                return;
            }
            self.search.after_regular_requests().await;
        }
        // The former leader comes last, because it may be dead.
        let (former, mut servers) =
            (self.leader.take(), Vec::from_iter(self.search.found().into_iter().chain(servers)));
        servers.sort_by_key(|server| Some(*server) == former);
        let mut round = Round::new(servers.into_iter().chain(former));
        while let Some(server) = round.next_server() {
            match self.fetch_from(server).await {
                Ok(true) => {
                    self.leader = Some(server);
                    return self.gate.set_awaits_leader(false);
                }
                Ok(false) => {}
                Err(TransportError::Refused { error: ServiceError::Unavailable { .. }, .. })
                    if self.role == Role::Chunk =>
                {
                    if let Err(error) = self.offer_to(server).await {
                        round.failed(server, error);
                    }
                }
                Err(error) => round.failed(server, error),
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
        self.search.after_regular_requests().await;
    }

    /// Sends as much of the list in force as the server asks for.
    async fn offer_to(&self, server: SocketAddr) -> Result<(), TransportError> {
        let (list, mut from, mut limit) = (self.gate.list(), 0_u64, 0);
        loop {
            let page = list.page(usize::try_from(from).unwrap_or(usize::MAX), limit, false);
            let message = typed!(JoiningRequest::OfferAccessList { from, page });
            let Some(next) = ask(&*self.transport, server, TIMEOUT, &message).await? else { return Ok(()) };
            (from, limit) = (next, tunables().access_entries_per_message);
        }
    }

    /// Waits until the leader's list changes or the poll ends. The result is that of [`Self::fetch_from`].
    async fn await_changes(&self, leader: SocketAddr) -> Result<bool, TransportError> {
        let (known, wait_ms) = (self.gate.list(), ACCESS_POLL_MS);
        let message = typed!(JoiningRequest::AccessChanges { known: known.version(), wait_ms });
        let timeout = TIMEOUT + Duration::from_millis(wait_ms.into());
        let Some(changes) = ask(&*self.transport, leader, timeout, &message).await? else { return Ok(true) };
        match known.with_changes(changes).filter(|list| list.version().lineage >= self.gate.list().version().lineage) {
            Some(list) => self.gate.install(Arc::new(list)),
            None => return self.fetch_from(leader).await,
        }
        Ok(true)
    }

    /// Returns whether the server is the leader, in which case this process now applies its access list.
    async fn fetch_from(&self, server: SocketAddr) -> Result<bool, TransportError> {
        let known = self.gate.list().version();
        let (mut entries, mut reading) = (Vec::new(), None);
        loop {
            let message = typed!(JoiningRequest::AccessList { known, from: entries.len() as u64 });
            let Some(page) = ask(&*self.transport, server, TIMEOUT, &message).await? else { return Ok(true) };
            if *reading.get_or_insert(page.version) != page.version {
                (entries, reading) = (Vec::new(), None);
                continue;
            }
            entries.extend(page.entries);
            if page.more {
                continue;
            }
            let in_force = self.gate.list().version();
            if page.version.lineage < in_force.lineage {
                return Ok(false);
            }
            // Accept a list with a lower version only from the leader. A restored leader has merged this list
            // by then, whereas another server with a lower version is merely out of date.
            if page.is_current || page.version.changes > in_force.changes {
                let list = AccessList::new(page.version.changes, page.policy, entries);
                self.gate.install(Arc::new(list.with_lineage(page.version.lineage)));
            }
            return Ok(page.is_current);
        }
    }
}
