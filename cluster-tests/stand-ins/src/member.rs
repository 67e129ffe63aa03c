//! What all stand-ins have in common: a transport, the way to the leader, and the poll for the access list.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_net::identity::Identity;
use cairn_net::membership::leader::{LeaderError, Urgency};
use cairn_net::membership::{ACCESS_POLL_MS, Leader, LeaderSearch};
use cairn_net::transport::quic::{QuicTransport, Tuning};
use cairn_net::transport::{Call, Transport, TransportError};
use cairn_proto::codec;
use cairn_proto::ids::{RequestId, TableEpoch};
use cairn_proto::limits::{ATTEMPT_TIMEOUT, CALL_TIMEOUT};
use cairn_proto::protocol::access_list::AccessVersion;
use cairn_proto::protocol::joining::JoiningRequest;
use cairn_proto::protocol::{Service, ServiceError, ServiceRequest, Typed};
use cairn_proto::typed;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::counts::Counts;
use crate::local_cluster::LocalCluster;

/// The pause after a failed request.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Returns the network parameters of the stand-ins, whose packets have the size that Ethernet allows.
pub(crate) fn tuning() -> Tuning {
    Tuning::default().with_small_buffers()
}

/// Waits for the next of the times that follow `due` at this interval. Real processes do not stall together, so a stall
/// of this process must not align the timers of its stand-ins.
pub(crate) async fn next_tick(due: &mut Instant, interval: Duration) {
    while *due <= Instant::now() {
        *due += interval;
    }
    tokio::time::sleep_until(*due).await;
}

/// One stand-in's connection to the metadata servers.
pub(crate) struct Member {
    leader: Leader,
    transport: Arc<QuicTransport>,
    pub(crate) counts: Arc<Counts>,
}

impl Member {
    pub(crate) fn new(cluster: &LocalCluster, identity: &Identity, counts: Arc<Counts>) -> Result<Self> {
        let is_final = |error: &TransportError| match error {
            TransportError::Refused { error, .. } => {
                !matches!(error, ServiceError::NotLeader { .. } | ServiceError::Unavailable { .. })
            }
            error => matches!(error, TransportError::OtherProtocol { .. }),
        };
        let transport = Arc::new(QuicTransport::with_tuning(identity, tuning())?);
        let leader = Leader::new(transport.clone(), cluster.metadata.clone().into(), is_final);
        Ok(Self { leader: leader.context("the cluster has no metadata server")?, transport, counts })
    }

    pub(crate) fn search(&self) -> &LeaderSearch {
        &self.leader.search
    }

    /// Makes the first request go to the server that another stand-in uses.
    pub(crate) fn follow(&self, other: &Self) {
        self.leader.route.found(other.leader.route.current());
    }

    /// Sends a request to the leader, and counts it as `kind`.
    pub(crate) async fn ask<Q, T>(&self, kind: &'static str, request: Typed<Q, T>) -> Result<T>
    where
        Q: ServiceRequest<Reply: DeserializeOwned> + Serialize,
    {
        self.ask_within(kind, request, ATTEMPT_TIMEOUT).await
    }

    async fn ask_within<Q, T>(&self, kind: &'static str, request: Typed<Q, T>, timeout: Duration) -> Result<T>
    where
        Q: ServiceRequest<Reply: DeserializeOwned> + Serialize,
    {
        Ok(request.expected.of(self.send(kind, &request.message, timeout, codec::decode).await?)?)
    }

    /// Fetches the partition table or its changes, and returns the table's epoch. Only the beginning of the response is
    /// decoded.
    pub(crate) async fn fetch_table<Q: ServiceRequest + Serialize>(&self, request: Q) -> Result<TableEpoch> {
        // Every response with a table begins with two variants and the epoch, and the integer's length is not known.
        let epoch = |bytes: &[u8]| {
            let first = (3..=bytes.len().min(11)).find_map(|length| codec::decode(&bytes[..length]).ok());
            Ok(first.map_or(TableEpoch(0), |(_, _, epoch): (u32, u32, TableEpoch)| epoch))
        };
        self.send("table", &request, ATTEMPT_TIMEOUT, epoch).await
    }

    async fn send<Q: ServiceRequest + Serialize, R>(
        &self,
        kind: &'static str,
        message: &Q,
        timeout: Duration,
        decode: impl Fn(&[u8]) -> Result<R, codec::CodecError>,
    ) -> Result<R> {
        let header = codec::encode(message)?.into();
        let call = Call { service: Q::SERVICE, request: RequestId::random(), timeout, header, payload: Vec::new() };
        let counted = |bytes: &[u8]| {
            self.counts.note(kind, bytes.len());
            decode(bytes)
        };
        // Like a real process, a stand-in leaves the search for the leader to its regular requests.
        if Q::SERVICE == Service::Joining {
            let answer = self.transport.call(self.leader.route.current(), call).await.map_err(LeaderError::Refused)?;
            return Ok(counted(&answer.header)?);
        }
        let failed = |_: &str| self.counts.tally.lock().failures += 1;
        let deadline = Instant::now() + CALL_TIMEOUT + timeout + self.search().spread().search_time();
        Ok(self.leader.call(call, Urgency::Routine, deadline, counted, failed).await?)
    }

    /// Follows the version of the access list, without keeping its entries.
    pub(crate) async fn follow_access_list(self: Arc<Self>) {
        let mut known = None;
        loop {
            match self.next_version(known).await {
                Ok(version) => known = Some(version),
                Err(_) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                    self.search().after_regular_requests().await;
                }
            }
        }
    }

    async fn next_version(&self, known: Option<AccessVersion>) -> Result<AccessVersion> {
        let Some(known) = known else { return self.fetch_pages(AccessVersion::default()).await };
        let (wait_ms, timeout) = (ACCESS_POLL_MS, Duration::from_millis(ACCESS_POLL_MS.into()) + ATTEMPT_TIMEOUT);
        match self.ask_within("access list", typed!(JoiningRequest::AccessChanges { known, wait_ms }), timeout).await {
            Ok(None) => Ok(known),
            Ok(Some(changes)) if changes.edits.is_empty() && changes.version.digest != known.digest => {
                self.fetch_pages(known).await
            }
            Ok(Some(changes)) => Ok(changes.version),
            Err(error) => Err(error),
        }
    }

    async fn fetch_pages(&self, known: AccessVersion) -> Result<AccessVersion> {
        let mut from = 0;
        loop {
            let request = typed!(JoiningRequest::AccessList { known, from });
            match self.ask("access list", request).await? {
                Some(page) if page.more => from += page.entries.len() as u64,
                Some(page) => return Ok(page.version),
                None => return Ok(known),
            }
        }
    }
}
