//! Sends an administrator's requests to the metadata servers. Queries go to all servers in parallel, so that
//! unresponsive servers cause no delay. Changes go only to the leader.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_admin::cluster_report::Details;
use cairn_net::membership::KnownServers;
use cairn_net::transport::{Transport, TransportError, request};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{ChunkNodeId, DiskId, InodeId, MetadataNodeId, RequestId, SessionId};
use cairn_proto::protocol::admin::{
    AdminReply, AdminRequest, ClusterStatus, FeatureLevelStatus, LeaseReport, LeasesOf, LocalStatus, LockReport,
    NamePosition,
};
use cairn_proto::protocol::availability::Availability;
use cairn_proto::protocol::block_report::CheckedPage;
use cairn_proto::protocol::{Service, ServiceError};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::error::ControlError;

/// If no leader responds within this time, the cluster is assumed to have no leader.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the progress of a long operation is polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time for which any command waits for a leader election to finish.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a request is sent again to a server that is not the leader.
const ELECTION_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long the cluster may be without a leader while a command waits for a long operation.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a request that changes the cluster. It is long because adding a metadata server involves transferring
/// a snapshot.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection to the metadata servers with the administrator's identity.
pub(crate) struct AdminClient {
    transport: Arc<dyn Transport>,
    metadata: KnownServers,
    certificate_directory: Option<PathBuf>,
}

impl AdminClient {
    /// Creates a client that reaches these servers over the given transport.
    pub(crate) fn new(transport: Arc<dyn Transport>, metadata: KnownServers) -> Self {
        Self { transport, metadata, certificate_directory: None }
    }

    /// Records the location of the administrator's certificate.
    pub(crate) fn with_certificate(self, file: &Path) -> Self {
        Self { certificate_directory: file.parent().map(Path::to_owned), ..self }
    }

    /// Returns the directory of the administrator's certificate.
    pub(crate) fn certificate_directory(&self) -> Option<&Path> {
        self.certificate_directory.as_deref()
    }

    /// Sends the leader a request that older versions of Cairn do not support. Returns [`ControlError::OldLeader`] if
    /// the leader runs such a version.
    pub(crate) async fn request_if_supported(
        &self,
        leader: SocketAddr,
        what: &'static str,
        message: &AdminRequest,
    ) -> Result<AdminReply, ControlError> {
        self.send(leader, message, CHANGE_TIMEOUT).await.map_err(|error| match error {
            TransportError::TooOld { address, .. } => ControlError::OldLeader { address, what },
            other => failure(leader, what, other),
        })
    }

    /// Returns the leader's address and the cluster status that it reports. Waits at most `timeout`.
    pub(crate) async fn status(&self, timeout: Duration) -> Result<(SocketAddr, ClusterStatus), ControlError> {
        let what = "report the cluster status";
        let (address, reply) = self.send_to_leader(what, &AdminRequest::Status, timeout).await?;
        match reply {
            AdminReply::Status(status) => {
                self.metadata.learn(&status.metadata.iter().map(|seen| seen.member.address).collect::<Vec<_>>());
                Ok((address, *status))
            }
            _ => Err(ControlError::WrongResponse { address, what }),
        }
    }

    /// Returns the leader's address. Unlike [`Self::status`], this neither waits for heartbeats nor counts open files.
    /// It asks for the slow disks, which only a leader reports, and which the leader knows without reading anything.
    pub(crate) async fn leader(&self) -> Result<SocketAddr, ControlError> {
        Ok(self.send_to_leader("find the leader", &AdminRequest::SlowDisks, STATUS_TIMEOUT).await?.0)
    }

    /// Returns a server's own status, or `None` if the server does not respond.
    pub(crate) async fn local(&self, address: SocketAddr, timeout: Duration) -> Option<LocalStatus> {
        match self.send(address, &AdminRequest::Local, timeout).await {
            Ok(AdminReply::Local(local)) => Some(local),
            _ => None,
        }
    }

    /// Fetches additional details about the cluster from the leader. Waits at most `timeout`.
    pub(crate) async fn details(&self, leader: SocketAddr, timeout: Duration) -> Details {
        Details::ask(|message| async move { self.send(leader, &message, timeout).await.ok() }).await
    }

    /// Returns the status and its details. The leader answers each of these two requests only after it has waited for
    /// the chunk servers' heartbeats. To wait only once, this function requests the details from all servers without
    /// first finding out which one is the leader.
    pub(crate) async fn status_with_details(
        &self,
        timeout: Duration,
    ) -> Result<(ClusterStatus, Details), ControlError> {
        let ask = |address| async move { (address, self.details(address, timeout).await) };
        let asked = self.metadata.list();
        let mut waiting: FuturesUnordered<_> = asked.iter().copied().map(ask).collect();
        let (mut status, mut arrived) = (std::pin::pin!(self.status(timeout)), BTreeMap::new());
        let (leader, status) = loop {
            tokio::select! {
                status = &mut status => break status?,
                Some(details) = waiting.next() => arrived.extend([details]),
            }
        };
        while asked.contains(&leader)
            && !arrived.contains_key(&leader)
            && let Some(details) = waiting.next().await
        {
            arrived.extend([details]);
        }
        // The leader's details may be missing, because the leader was not among the servers asked or was elected only
        // afterwards. In that case, ask the leader again.
        match arrived.remove(&leader).filter(|details| details.redundancy.is_some()) {
            Some(details) => Ok((status, details)),
            None => Ok((status, self.details(leader, timeout).await)),
        }
    }

    /// Returns whether files could still be read and written if these chunk servers were down.
    pub(crate) async fn availability(
        &self,
        leader: SocketAddr,
        without: Vec<ChunkNodeId>,
    ) -> Result<Availability, ControlError> {
        let what = "report which data depends on a server";
        match self.change(leader, what, &AdminRequest::Availability { without }).await {
            Ok(AdminReply::Availability(availability)) => Ok(availability),
            // The leader is too old to support the request.
            Ok(_) | Err(ControlError::Refused { error: ServiceError::Invalid { .. }, .. }) => {
                Err(ControlError::OldLeader { address: leader, what })
            }
            Err(other) => Err(other),
        }
    }

    /// Compares one page of a disk's blocks with the blocks that files reference. A different leader may serve each
    /// page.
    pub(crate) async fn check(
        &self,
        disk: DiskId,
        after: Option<BlockId>,
        repair: bool,
        timeout: Duration,
    ) -> Result<CheckedPage, ControlError> {
        match self.send_to_leader("check a disk", &AdminRequest::Check { disk, after, repair }, timeout).await? {
            (_, AdminReply::Checked(page)) => Ok(*page),
            (address, _) => Err(ControlError::WrongResponse { address, what: "check a disk" }),
        }
    }

    /// Searches one page of the namespace for the paths of these inodes. Also returns the position of the next page.
    pub(crate) async fn paths(
        &self,
        inodes: Vec<InodeId>,
        after: Option<NamePosition>,
        timeout: Duration,
    ) -> Result<(Vec<(InodeId, Vec<u8>)>, Option<NamePosition>), ControlError> {
        match self.send_to_leader("look up file paths", &AdminRequest::Paths { inodes, after }, timeout).await? {
            (_, AdminReply::Paths { paths, next }) => Ok((paths, next)),
            (address, _) => Err(ControlError::WrongResponse { address, what: "look up file paths" }),
        }
    }

    /// Sends a request to all servers in parallel, and returns the leader's response. A follower may redirect the
    /// request to a leader that joined after the configuration was written.
    async fn send_to_leader(
        &self,
        what: &'static str,
        message: &AdminRequest,
        timeout: Duration,
    ) -> Result<(SocketAddr, AdminReply), ControlError> {
        let started = Instant::now();
        let send = |address: SocketAddr, delay: Duration| async move {
            tokio::time::sleep(delay).await;
            (address, self.send(address, message, timeout).await)
        };
        let mut contacted = self.metadata.list();
        let mut waiting: FuturesUnordered<_> = contacted.iter().map(|address| send(*address, Duration::ZERO)).collect();
        let (mut tried, mut refused) = (Vec::new(), None);
        while let Some((address, response)) = waiting.next().await {
            let error = match response {
                Ok(reply) => return Ok((address, reply)),
                Err(error) => error,
            };
            tried.retain(|(other, _)| *other != address);
            tried.push((address, reason(&error)));
            match error {
                TransportError::Refused { error: ServiceError::NotLeader { leader }, .. } => {
                    if let Some(leader) = leader.filter(|leader| !contacted.contains(leader)) {
                        contacted.push(leader);
                        waiting.push(send(leader, Duration::ZERO));
                    }
                    if refused.is_none() && started.elapsed() + ELECTION_RETRY_DELAY < ELECTION_TIMEOUT.min(timeout) {
                        waiting.push(send(address, ELECTION_RETRY_DELAY));
                    }
                }
                TransportError::Refused {
                    error: error @ (ServiceError::Invalid { .. } | ServiceError::Forbidden { .. }),
                    ..
                } => refused = Some(ControlError::Refused { address, what, error }),
                _ => {}
            }
        }
        // If the leader rejected the request, return its error. The other servers only report that they are not the
        // leader.
        Err(refused.unwrap_or(ControlError::NoResponse { what, tried }))
    }

    /// Returns each server's own status, in the order of the addresses. Waits at most `timeout`.
    pub(crate) async fn local_statuses(&self, timeout: Duration) -> Vec<(SocketAddr, Result<LocalStatus, String>)> {
        let send = |address: SocketAddr| async move {
            let response = match self.send(address, &AdminRequest::Local, timeout).await {
                Ok(AdminReply::Local(local)) => Ok(local),
                Ok(_) => Err("sent an unexpected response: it runs a different version".to_owned()),
                Err(error) => Err(reason(&error)),
            };
            (address, response)
        };
        join_all(self.metadata.list().into_iter().map(send)).await
    }

    /// Allocates a node ID for a new metadata server.
    pub(crate) async fn allocate(&self, leader: SocketAddr) -> Result<MetadataNodeId, ControlError> {
        let what = "allocate a node ID for a new metadata server";
        match self.change(leader, what, &AdminRequest::AllocateMetadataNode).await? {
            AdminReply::NodeId(node) => Ok(node),
            _ => Err(ControlError::WrongResponse { address: leader, what }),
        }
    }

    /// Returns the leases that the leader has on record. Each request waits at most `timeout`.
    pub(crate) async fn leases(&self, of: &LeasesOf, timeout: Duration) -> Result<LeaseReport, ControlError> {
        let what = "list the leases";
        let (leader, _) = self.status(timeout).await?;
        match self.send(leader, &AdminRequest::Leases(of.clone()), timeout).await {
            Ok(AdminReply::Leases(report)) => Ok(*report),
            Ok(_) => Err(ControlError::WrongResponse { address: leader, what }),
            Err(TransportError::Refused { error, .. }) => Err(ControlError::Refused { address: leader, what, error }),
            Err(error) => Err(ControlError::NoResponse { what, tried: vec![(leader, reason(&error))] }),
        }
    }

    /// Returns the file locks that the leader has on record. Each request waits at most `timeout`.
    pub(crate) async fn locks(&self, path: Option<Vec<u8>>, timeout: Duration) -> Result<LockReport, ControlError> {
        let what = "list the locks";
        let (leader, _) = self.status(timeout).await?;
        match self.send(leader, &AdminRequest::Locks { path }, timeout).await {
            Ok(AdminReply::Locks(report)) => Ok(*report),
            Ok(_) => Err(ControlError::WrongResponse { address: leader, what }),
            Err(TransportError::Refused { error, .. }) => Err(ControlError::Refused { address: leader, what, error }),
            Err(error) => Err(ControlError::NoResponse { what, tried: vec![(leader, reason(&error))] }),
        }
    }

    /// Returns the feature level. If `raise` is set, the leader first raises it to the highest level that all metadata
    /// servers support.
    pub(crate) async fn feature_level(&self, raise: bool) -> Result<FeatureLevelStatus, ControlError> {
        let what = if raise { "raise the feature level" } else { "report the feature level" };
        let (leader, _) = self.status(STATUS_TIMEOUT).await?;
        match self.change(leader, what, &AdminRequest::FeatureLevel { raise }).await? {
            AdminReply::FeatureLevel(status) => Ok(status),
            _ => Err(ControlError::WrongResponse { address: leader, what }),
        }
    }

    /// Forcibly ends a client's session.
    pub(crate) async fn evict(&self, leader: SocketAddr, session: SessionId) -> Result<(), ControlError> {
        let what = "evict the session";
        match self.change(leader, what, &AdminRequest::EvictSession { session }).await? {
            AdminReply::Done => Ok(()),
            _ => Err(ControlError::WrongResponse { address: leader, what }),
        }
    }

    /// Sends a request to the leader. If that server has just lost its leadership, the request goes to the new leader.
    pub(crate) async fn request_from_leader(
        &self,
        what: &'static str,
        message: &AdminRequest,
    ) -> Result<AdminReply, ControlError> {
        let started = Instant::now();
        loop {
            let (leader, _) = self.status(STATUS_TIMEOUT).await?;
            match self.request_if_supported(leader, what, message).await {
                Err(ControlError::Refused { error: ServiceError::NotLeader { .. }, .. })
                    if started.elapsed() < ELECTION_TIMEOUT =>
                {
                    tokio::time::sleep(ELECTION_RETRY_DELAY).await;
                }
                response => return response,
            }
        }
    }

    /// Sends a request to all servers in parallel, and returns the leader's response. Use this method for requests that
    /// finish quickly.
    pub(crate) async fn request(
        &self,
        what: &'static str,
        message: &AdminRequest,
        timeout: Duration,
    ) -> Result<AdminReply, ControlError> {
        self.send_to_leader(what, message, timeout).await.map(|(_, reply)| reply)
    }

    /// Works like [`Self::request`], but also waits for a leader election to finish. Use this method to poll an
    /// operation that continues under a new leader.
    pub(crate) async fn follow(&self, what: &'static str, message: &AdminRequest) -> Result<AdminReply, ControlError> {
        let started = Instant::now();
        loop {
            match self.request(what, message, STATUS_TIMEOUT).await {
                Err(_) if started.elapsed() < LEADERLESS_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
                response => return response,
            }
        }
    }

    /// Sends the current leader a request whose only response is an acknowledgment.
    pub(crate) async fn execute(&self, what: &'static str, message: &AdminRequest) -> Result<(), ControlError> {
        match self.request_from_leader(what, message).await? {
            AdminReply::Done => Ok(()),
            _ => Err(ControlError::UnexpectedResponse { what }),
        }
    }

    async fn change(
        &self,
        leader: SocketAddr,
        what: &'static str,
        message: &AdminRequest,
    ) -> Result<AdminReply, ControlError> {
        self.send(leader, message, CHANGE_TIMEOUT).await.map_err(|error| failure(leader, what, error))
    }

    /// Sends one request to one server. The timeout includes the time to connect.
    async fn send(
        &self,
        address: SocketAddr,
        message: &AdminRequest,
        timeout: Duration,
    ) -> Result<AdminReply, TransportError> {
        let id = RequestId::random();
        let call = request(&*self.transport, address, Service::Admin, id, timeout, message, Vec::new());
        match tokio::time::timeout(timeout, call).await {
            Ok(response) => response.map(|(reply, _)| reply),
            Err(_) => {
                let reason = format!("timed out after {:.1}s", timeout.as_secs_f64());
                Err(TransportError::NoAnswer { address, reason })
            }
        }
    }
}

fn failure(leader: SocketAddr, what: &'static str, error: TransportError) -> ControlError {
    match error {
        TransportError::Refused { address, error } => ControlError::Refused { address, what, error },
        other => ControlError::NoResponse { what, tried: vec![(leader, reason(&other))] },
    }
}

/// Describes an error. The description omits the server's address, because the caller prints the address.
pub(crate) fn reason(error: &TransportError) -> String {
    match error {
        TransportError::Unreachable { reason, .. } => format!("cannot be reached: {reason}"),
        TransportError::Identity { reason, .. } => format!("certificate verification failed: {reason}"),
        TransportError::NoAnswer { reason, .. } => format!("no response: {reason}"),
        TransportError::Invalid { reason, .. } => format!("invalid response: {reason}"),
        TransportError::TooOld { .. } => error.to_string(),
        TransportError::Refused { error: ServiceError::NotLeader { leader: None }, .. } => {
            "is running, but the group has no leader, because no majority of the metadata servers is up and \
             connected"
                .to_owned()
        }
        TransportError::Refused { error: ServiceError::NotLeader { leader: Some(leader) }, .. } => {
            format!("is running, and reports that {leader} is the leader")
        }
        TransportError::Refused { error, .. } => error.to_string(),
    }
}

/// Returns the status of an empty cluster, for tests.
#[cfg(test)]
pub(crate) fn empty_status() -> ClusterStatus {
    ClusterStatus {
        cluster: cairn_proto::ids::ClusterId(7),
        leader: MetadataNodeId(3),
        term: 5,
        applied_index: 9,
        metadata: Vec::new(),
        chunk: Vec::new(),
        table: cairn_proto::ids::TableEpoch(1),
        replicas: 3,
        moving_partitions: 0,
        under_replicated_blocks: 0,
        sessions: Vec::new(),
        write_reserve: cairn_proto::protocol::write_reserve::ReserveStatus::default(),
        feature_level: 1,
    }
}

/// Returns a client whose leader runs version 0.2.0, for tests.
#[cfg(test)]
pub(crate) fn client_of_old_leader() -> AdminClient {
    use cairn_net::transport::{Answer, Call};
    use cairn_proto::protocol::{Versioned, WireVersion};

    struct OldLeader;

    #[async_trait::async_trait]
    impl Transport for OldLeader {
        async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
            match cairn_proto::codec::decode::<AdminRequest>(&call.header).unwrap().wire_version() {
                needs @ WireVersion::V3 => Err(TransportError::TooOld { address, speaks: WireVersion::V2, needs }),
                _ => Ok(Answer::message(&AdminReply::Status(Box::new(empty_status()))).unwrap()),
            }
        }
    }

    AdminClient::new(Arc::new(OldLeader), vec![SocketAddr::from(([127, 0, 0, 1], 1))].into())
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use async_trait::async_trait;
    use cairn_net::transport::{Answer, Call};
    use cairn_proto::codec;

    use super::*;

    /// Servers with scripted responses. A server that is not in the map never responds.
    struct Scripted(HashMap<SocketAddr, Result<AdminReply, ServiceError>>);

    #[async_trait]
    impl Transport for Scripted {
        async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
            assert_eq!(call.service, Service::Admin);
            codec::decode::<AdminRequest>(&call.header).unwrap();
            match self.0.get(&address) {
                Some(Ok(reply)) => Ok(Answer::message(reply).unwrap()),
                Some(Err(error)) => Err(TransportError::Refused { address, error: error.clone() }),
                None => std::future::pending().await,
            }
        }
    }

    fn address(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    fn client(script: Vec<(u16, Result<AdminReply, ServiceError>)>) -> AdminClient {
        let script = script.into_iter().map(|(port, reply)| (address(port), reply)).collect();
        AdminClient::new(Arc::new(Scripted(script)), vec![address(1), address(2), address(3)].into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_does_not_hold_the_answer_up() {
        let follower = Err(ServiceError::NotLeader { leader: Some(address(3)) });
        let client = client(vec![(2, follower), (3, Ok(AdminReply::Status(Box::new(empty_status()))))]);
        let response = tokio::time::timeout(Duration::from_secs(5), client.status(Duration::from_secs(60))).await;
        let (from, found) = response.expect("server 1 is silent, server 3 answered").unwrap();
        assert_eq!((from, found.term), (address(3), 5));
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_every_server_is_named() {
        let client = client(vec![(2, Err(ServiceError::NotLeader { leader: None }))]);
        let error = client.status(Duration::from_millis(50)).await.unwrap_err().to_string();
        for part in ["127.0.0.1:1: no response", "127.0.0.1:2: is running, but", "127.0.0.1:3: no response", "majority"]
        {
            assert!(error.contains(part), "{part} is missing in: {error}");
        }
    }

    /// Two mock servers. The first never responds, and the second rejects requests until it is elected. If `flaps` is
    /// set, the second server responds to status requests even before its election.
    struct Electing {
        elected: Instant,
        flaps: bool,
    }

    #[async_trait]
    impl Transport for Electing {
        async fn call(&self, server: SocketAddr, call: Call) -> Result<Answer, TransportError> {
            if server == address(1) {
                return std::future::pending().await;
            }
            let is_elected = Instant::now() >= self.elected;
            let reply = match codec::decode(&call.header).unwrap() {
                AdminRequest::Status if is_elected || self.flaps => AdminReply::Status(Box::new(empty_status())),
                _ if is_elected => AdminReply::Done,
                _ => {
                    return Err(TransportError::Refused {
                        address: server,
                        error: ServiceError::NotLeader { leader: None },
                    });
                }
            };
            Ok(Answer::message(&reply).unwrap())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_waits_for_a_short_election() {
        for flaps in [false, true] {
            for (election, succeeds) in [(ELECTION_TIMEOUT / 2, true), (ELECTION_TIMEOUT * 2, false)] {
                let servers = Arc::new(Electing { elected: Instant::now() + election, flaps });
                let client = AdminClient::new(servers, vec![address(1), address(2)].into());
                assert_eq!(client.execute("a test", &AdminRequest::Tokens).await.is_ok(), succeeds, "{election:?}");
            }
        }
    }

    /// Server 1 is silent, and server 2 knows the leader. The leader needs 600 ms for each response.
    struct SlowLeader(SocketAddr);

    #[async_trait]
    impl Transport for SlowLeader {
        async fn call(&self, server: SocketAddr, call: Call) -> Result<Answer, TransportError> {
            if server == address(1) {
                return std::future::pending().await;
            }
            if server != self.0 {
                let error = ServiceError::NotLeader { leader: Some(self.0) };
                return Err(TransportError::Refused { address: server, error });
            }
            tokio::time::sleep(Duration::from_millis(600)).await;
            let reply = match codec::decode(&call.header).unwrap() {
                AdminRequest::Status => AdminReply::Status(Box::new(empty_status())),
                _ => AdminReply::Redundancy(Box::default()),
            };
            Ok(Answer::message(&reply).unwrap())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_status_and_its_details_share_one_wait_if_the_leader_is_listed() {
        for (leader, waits) in [(3, 1), (4, 2)] {
            let servers = vec![address(1), address(2), address(3)];
            let client = AdminClient::new(Arc::new(SlowLeader(address(leader))), servers.into());
            let begun = Instant::now();
            let (_, details) = client.status_with_details(STATUS_TIMEOUT).await.unwrap();
            assert!(details.redundancy.is_some());
            assert_eq!(begun.elapsed().as_millis() / 600, waits);
        }
    }

    #[tokio::test]
    async fn a_refused_change_says_who_refused() {
        let refused = Err(ServiceError::Forbidden { reason: "role mount".to_owned() });
        let error = client(vec![(1, refused)]).allocate(address(1)).await.unwrap_err();
        assert!(matches!(error, ControlError::Refused { address: a, .. } if a == address(1)));
    }
}
