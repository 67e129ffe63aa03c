//! Sends an administrator's requests to the metadata servers. Queries go to all servers in parallel, so that
//! unresponsive servers cause no delay. Changes go only to the leader.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_admin::cluster_report::Report;
use cairn_net::membership::{KnownServers, Round};
use cairn_net::transport::{Transport, TransportError, request};
use cairn_proto::ids::{ClusterId, MetadataNodeId, RequestId};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, ClusterStatus, LocalStatus};
use cairn_proto::protocol::progress::MemberProgress;
use cairn_proto::protocol::status_report::{Details, reply_timeout};
use cairn_proto::protocol::{Service, ServiceError, Typed};
use cairn_proto::typed;
use cairn_runtime::boxed;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use super::requests::{failure, is_from_leader, no_response, other_protocol, repeat, unpack};
use crate::error::ControlError;

/// How long a report of the cluster's health, or a poll, waits for the leader.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long other commands wait for a busy leader. A server that does not accept a connection fails sooner.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which the progress of a long operation is polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time for which any command waits for a leader election to finish.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before a request is sent again to a server that is not the leader.
const ELECTION_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long the cluster may be without a leader while a command waits for a long operation.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a request that changes the cluster. It is long because adding a metadata server involves transferring
/// a snapshot.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// An administrator's request whose response contains a `T`.
pub(crate) type Request<T> = Typed<AdminRequest, T>;

/// A connection to the metadata servers with the administrator's identity.
pub(crate) struct AdminClient {
    transport: Arc<dyn Transport>,
    metadata: KnownServers,
    certificate_directory: Option<PathBuf>,
    cluster: Option<ClusterId>,
}

impl AdminClient {
    /// Creates a client that reaches these servers over the given transport.
    pub(crate) fn new(transport: Arc<dyn Transport>, metadata: KnownServers) -> Self {
        Self { transport, metadata, certificate_directory: None, cluster: None }
    }

    /// Records the location and the cluster of the administrator's certificate.
    pub(crate) fn with_certificate(self, file: &Path, cluster: ClusterId) -> Self {
        Self { certificate_directory: file.parent().map(Path::to_owned), cluster: Some(cluster), ..self }
    }

    /// Returns the cluster of the administrator's certificate.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the directory of the administrator's certificate.
    pub(crate) fn certificate_directory(&self) -> Option<&Path> {
        self.certificate_directory.as_deref()
    }

    /// Returns the leader's address and the cluster status that it reports. Waits at most `timeout`.
    #[boxed]
    pub(crate) async fn status(&self, timeout: Duration) -> Result<(SocketAddr, ClusterStatus), ControlError> {
        let (what, request) = ("report the cluster status", typed!(AdminRequest::Status));
        let (address, reply) = self.send_to_all(what, &request.message, timeout).await?;
        let status = unpack(what, &request, reply)?;
        self.learn_members(&status);
        Ok((address, status))
    }

    fn learn_members(&self, status: &ClusterStatus) {
        self.metadata.learn(&status.metadata.iter().map(|seen| seen.member.address).collect::<Vec<_>>());
    }

    /// Returns the leader's address. Unlike [`Self::status`], this neither waits for heartbeats nor counts open files.
    /// It asks for the slow disks, because that is the only quick request that a leader also refuses while a second
    /// metadata group may be running. A server's own status would name such a leader.
    pub(crate) async fn leader(&self) -> Result<SocketAddr, ControlError> {
        Ok(self.send_to_all("find the leader", &AdminRequest::SlowDisks, BUSY_TIMEOUT).await?.0)
    }

    /// Returns a server's own status, or `None` if the server does not respond.
    pub(crate) async fn local(&self, address: SocketAddr, timeout: Duration) -> Option<LocalStatus> {
        self.query_at(address, "report its status", &typed!(AdminRequest::Local), timeout).await.ok()
    }

    /// Returns each server's own status, in the order of the addresses. Waits at most `timeout`.
    pub(crate) async fn local_statuses(&self, timeout: Duration) -> Vec<(SocketAddr, Option<LocalStatus>)> {
        let ask = |address| async move { (address, self.local(address, timeout).await) };
        join_all(self.metadata.list().into_iter().map(ask)).await
    }

    /// Returns how long the oldest entries of the members have waited.
    pub(crate) async fn group_progress(&self, leader: SocketAddr) -> Result<Vec<MemberProgress>, ControlError> {
        let what = "report the progress of the metadata servers";
        self.request_at(leader, what, &typed!(AdminRequest::GroupProgress)).await
    }

    /// Returns what the servers that respond report about themselves, for a cluster whose leader gives no status.
    #[boxed]
    pub(crate) async fn leaderless_report(&self, timeout: Duration) -> Report {
        let ask = |address| async move {
            self.query_at(address, "report its progress", &typed!(AdminRequest::Progress), timeout).await.ok()
        };
        let (locals, own) =
            tokio::join!(self.local_statuses(timeout), join_all(self.metadata.list().into_iter().map(ask)));
        let progress = Vec::from_iter(locals.iter().zip(own).filter_map(|((_, local), own)| {
            Some(MemberProgress { node: local.as_ref()?.member.node, own, acknowledgment_wait_ms: None })
        }));
        let mut report = Report::without_leader(locals, String::new());
        report.add_progress(&progress);
        report
    }

    /// Returns the status and its details. A detail that takes longer than `timeout` is missing.
    #[boxed]
    pub(crate) async fn status_with_details(
        &self,
        timeout: Duration,
    ) -> Result<(ClusterStatus, Details), ControlError> {
        let request = typed!(AdminRequest::Report { part_timeout_ms: timeout.as_millis() as u32 });
        let (status, details) = self.query("report the cluster status", &request, reply_timeout(timeout)).await?;
        self.learn_members(&status);
        Ok((status, details))
    }

    /// Allocates a node ID for a new metadata server.
    pub(crate) async fn allocate(&self, leader: SocketAddr) -> Result<MetadataNodeId, ControlError> {
        let what = "allocate a node ID for a new metadata server";
        self.request_at(leader, what, &typed!(AdminRequest::AllocateMetadataNode)).await
    }

    /// Sends a request to the leader. If that server has just lost its leadership, the request goes to the new leader.
    pub(crate) async fn request<T>(&self, what: &'static str, request: &Request<T>) -> Result<T, ControlError> {
        unpack(what, request, self.send_to_leader(what, &request.message).await?)
    }

    /// Works like [`Self::request`] with a leader that the caller has found.
    pub(crate) async fn request_at<T>(
        &self,
        leader: SocketAddr,
        what: &'static str,
        request: &Request<T>,
    ) -> Result<T, ControlError> {
        unpack(what, request, self.send_change(leader, what, &request.message).await?)
    }

    /// Sends a request to all servers in parallel, and returns the leader's response. Use this method for requests that
    /// finish quickly.
    pub(crate) async fn query<T>(
        &self,
        what: &'static str,
        request: &Request<T>,
        timeout: Duration,
    ) -> Result<T, ControlError> {
        unpack(what, request, self.send_to_all(what, &request.message, timeout).await?.1)
    }

    /// Works like [`Self::query`], but asks only one server.
    pub(crate) async fn query_at<T>(
        &self,
        address: SocketAddr,
        what: &'static str,
        request: &Request<T>,
        timeout: Duration,
    ) -> Result<T, ControlError> {
        let reply = self.send(address, &request.message, timeout).await;
        unpack(what, request, reply.map_err(|error| failure(address, what, error))?)
    }

    /// Works like [`Self::query`], but also waits for a leader election to finish. Use this method to poll an
    /// operation that continues under a new leader.
    pub(crate) async fn follow<T>(&self, what: &'static str, request: &Request<T>) -> Result<T, ControlError> {
        let attempt = || self.send_to_all(what, &request.message, STATUS_TIMEOUT);
        let may_pass = |reply: &Result<_, _>| !matches!(reply, Ok(_) | Err(ControlError::OtherProtocol { .. }));
        unpack(what, request, repeat(LEADERLESS_TIMEOUT, POLL_INTERVAL, attempt, may_pass).await?.1)
    }

    #[boxed(?Send)]
    async fn send_to_leader(&self, what: &'static str, message: &AdminRequest) -> Result<AdminReply, ControlError> {
        let attempt = || async { self.send_change(self.status(BUSY_TIMEOUT).await?.0, what, message).await };
        repeat(ELECTION_TIMEOUT, ELECTION_RETRY_DELAY, attempt, |response| {
            matches!(response, Err(ControlError::Refused { error: ServiceError::NotLeader { .. }, .. }))
        })
        .await
    }

    /// Sends a request to all servers in parallel, and returns the leader's response. A follower may redirect the
    /// request to a leader that joined after the configuration was written.
    #[boxed]
    async fn send_to_all(
        &self,
        what: &'static str,
        message: &AdminRequest,
        timeout: Duration,
    ) -> Result<(SocketAddr, AdminReply), ControlError> {
        let send = |address: SocketAddr, delay: Duration| async move {
            tokio::time::sleep(delay).await;
            (address, self.send(address, message, timeout).await)
        };
        let (started, known) = (Instant::now(), self.metadata.list());
        let mut round = Round::new(known.clone());
        let (mut waiting, mut refused) = (FuturesUnordered::new(), None);
        loop {
            while let Some(address) = round.next_server() {
                waiting.push(send(address, Duration::ZERO));
            }
            let (address, error) = match waiting.next().await {
                Some((address, Ok(reply))) => return Ok((address, reply)),
                Some((address, Err(error))) => (address, error),
                // If the leader rejected the request, return its error. The other servers only report that they are
                // not the leader.
                None => return Err(refused.unwrap_or_else(|| no_response(what, &round))),
            };
            let has_time = started.elapsed() + ELECTION_RETRY_DELAY < ELECTION_TIMEOUT.min(timeout);
            match &error {
                TransportError::Refused { error: reason, .. } if is_from_leader(message, reason) => {
                    refused = Some(failure(address, what, error.clone()));
                }
                _ if error.is_not_leader() && refused.is_none() && has_time => {
                    waiting.push(send(address, ELECTION_RETRY_DELAY));
                }
                _ => {}
            }
            round.failed(address, error);
            if let Some(error) = other_protocol(what, &round, known.len()) {
                return Err(error);
            }
        }
    }

    async fn send_change(
        &self,
        leader: SocketAddr,
        what: &'static str,
        message: &AdminRequest,
    ) -> Result<AdminReply, ControlError> {
        let reply = self.send(leader, message, CHANGE_TIMEOUT).await;
        reply.map_err(|error| failure(leader, what, error))
    }

    /// Sends one request to one server. The timeout includes the time to connect.
    #[boxed]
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
