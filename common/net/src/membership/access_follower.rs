//! Keeps the access list of a process up to date. The leader holds a request open until the list changes, so a
//! revocation arrives within one round trip.
//!
//! A metadata server other than the leader returns its access list only if the caller has an older list. A process that
//! was disconnected may not know the key of a new leader, and can learn that key from such a server.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::identity::{AccessList, Gate, Identity};
use crate::transport::{Transport, TransportError, request};
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::access_list::{AccessEntry, AccessVersion, RecordPolicy};
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest};
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::{Role, Service, ServiceError};

/// How long the leader holds a request while nothing changes, in milliseconds.
const POLL_MS: u32 = 10_000;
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
    file: Option<PathBuf>,
) -> JoinHandle<()> {
    let (gate, cluster, role) = (identity.gate().clone(), identity.peer().cluster, identity.peer().role);
    if let Some(file) = file.as_ref().filter(|file| file.exists()) {
        match AccessList::read(cluster, file) {
            Ok(list) => gate.install(Arc::new(list)),
            Err(error) => tracing::warn!("{error}; fetching the list from the metadata leader"),
        }
    }
    gate.set_awaits_leader(role != Role::Metadata);
    let mut follower = Follower { gate: gate.clone(), transport, role, leader: None };
    let stored = gate.list().version();
    tokio::spawn(async move {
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
        if let Ok(Err(error)) = cairn_runtime::blocking::run(move || list.write(cluster, &file)).await {
            tracing::warn!(%error, "cannot store the access list");
        }
    }
}

struct Follower {
    gate: Arc<Gate>,
    transport: Arc<dyn Transport>,
    role: Role,
    /// The server that last responded as the leader.
    leader: Option<SocketAddr>,
}

/// The result of asking one server.
enum FetchOutcome {
    /// This process now applies the leader's access list.
    Current,
    /// The server is too old to provide an access list. The server may or may not be the leader.
    TooOld,
    /// Another server must be asked, preferably the one at the given address.
    Elsewhere(Option<SocketAddr>),
}

impl Follower {
    /// Asks the servers in turn until the leader responds or all of them have been tried.
    async fn round(&mut self, servers: Vec<SocketAddr>) {
        // Only the server that was the leader in the previous round may hold the request open. Every other server is
        // asked to respond immediately, so that this process can start admitting peers as soon as it finds the leader.
        let known_leader = self.leader.take();
        let mut waiting: VecDeque<SocketAddr> = known_leader.into_iter().chain(servers).collect();
        let (mut asked, mut old_servers) = (Vec::new(), Vec::new());
        while let Some(server) = waiting.pop_front() {
            if asked.contains(&server) {
                continue;
            }
            asked.push(server);
            match self.fetch_from(server, if known_leader == Some(server) { POLL_MS } else { 0 }).await {
                FetchOutcome::Current => {
                    self.leader = Some(server);
                    return self.gate.set_awaits_leader(false);
                }
                FetchOutcome::TooOld => old_servers.push(server),
                FetchOutcome::Elsewhere(Some(leader)) => waiting.push_front(leader),
                FetchOutcome::Elsewhere(None) => {}
            }
        }
        for server in old_servers {
            if self.role != Role::Chunk || self.fetch_revocations(server).await {
                self.gate.set_awaits_leader(false);
                break;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }

    async fn fetch_from(&self, server: SocketAddr, wait_ms: u32) -> FetchOutcome {
        let known = self.gate.list().version();
        let (mut entries, mut reading) = (Vec::new(), None);
        loop {
            let message = JoiningRequest::AccessList { known, from: entries.len() as u64, wait_ms };
            let timeout = TIMEOUT + Duration::from_millis(wait_ms.into());
            let id = RequestId::random();
            let page =
                match request(&*self.transport, server, Service::Joining, id, timeout, &message, Vec::new()).await {
                    Ok((JoiningReply::AccessList(Some(page)), _)) => page,
                    Ok((JoiningReply::AccessList(None), _)) => return FetchOutcome::Current,
                    Err(TransportError::TooOld { .. }) => return FetchOutcome::TooOld,
                    Err(TransportError::Refused { error: ServiceError::NotLeader { leader }, .. }) => {
                        return FetchOutcome::Elsewhere(leader);
                    }
                    Ok(_) | Err(_) => return FetchOutcome::Elsewhere(None),
                };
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
                return FetchOutcome::Elsewhere(None);
            }
            // Accept a list with a lower version only from the leader. The leader's version can decrease when a backup
            // is restored, whereas another server with a lower version is merely out of date.
            if page.is_current || page.version.changes > in_force.changes {
                let list = AccessList::new(page.version.changes, page.policy, entries);
                self.gate.install(Arc::new(list.with_lineage(page.version.lineage)));
            }
            return if page.is_current { FetchOutcome::Current } else { FetchOutcome::Elsewhere(None) };
        }
    }

    /// Fetches the revocations from a server that is too old to provide an access list. Returns true if this process
    /// now has the cluster's revocations, which are the only access rules that such an old cluster provides.
    async fn fetch_revocations(&self, server: SocketAddr) -> bool {
        let (id, message) = (RequestId::random(), ChunkControlRequest::Revocations);
        let list =
            match request(&*self.transport, server, Service::ChunkControl, id, TIMEOUT, &message, Vec::new()).await {
                Ok((ChunkControlReply::Revocations { count, revoked }, _)) => {
                    let entries = revoked.into_iter().map(AccessEntry::Revocation).collect();
                    AccessList::new(count, RecordPolicy::RevocationsOnly, entries)
                }
                // A cluster with a server of release 0.1.0 is at feature level 1, which has no revocations.
                Err(TransportError::TooOld { .. }) => AccessList::default(),
                Ok(_) | Err(_) => return false,
            };
        // Older servers do not report a lineage, so keep the lineage of the current list. The lineage
        // (`AccessVersion::lineage`) increases when the cluster is restored or recovered.
        let list = list.with_lineage(self.gate.list().version().lineage);
        if list.version() != self.gate.list().version() {
            self.gate.install(Arc::new(list));
        }
        true
    }
}
