//! Handles requests from other metadata servers (`Service::Raft`). Each request names the incarnation (the ID of the
//! data directory) of its sender and of its receiver. A request is rejected if this server's configuration lists
//! another incarnation for the sender. It is also rejected if it is addressed to another incarnation of this server.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::protocol::ServiceError;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use super::admission::Admission;
use super::handle::RaftHandle;
use super::link::Network;
use super::progress::intake::Intake;
use super::records::{AppendAnswer, Candidacy, Recorded};
use super::snapshot_inbox::SnapshotInbox;
use super::state_machine::describe;
use super::types::Vote;
use super::wire::{Acquaintance, Envelope, MemberIncarnation, RaftReply, RaftRequest, decode_entries};
use super::{MetadataGroup, handover};
use super::{lineage, metrics, new_address};
use crate::errors::{forbidden, internal, invalid, unavailable};

/// The minimum interval between log messages about rejected requests. Rejections can be frequent: a server that takes
/// over the address of a lost server receives the lost server's heartbeats until the replacement is complete.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Handles requests from the other members of the group.
pub struct RaftService {
    raft: RaftHandle,
    inbox: Arc<SnapshotInbox>,
    admission: Admission,
    network: Arc<Network>,
    intake: Intake,
    refusal_logged: Mutex<Option<Instant>>,
}

impl RaftService {
    /// Creates the service for a group.
    pub fn new(group: Arc<MetadataGroup>) -> Self {
        let (raft, inbox, admission, network) = group.serving();
        let intake = Intake::new(group.timings().unapplied_bytes);
        Self { raft, inbox, admission, network, intake, refusal_logged: Mutex::default() }
    }

    fn check(&self, peer: &PeerIdentity, envelope: &Envelope) -> Result<(), ServiceError> {
        let own = MemberIncarnation::of(self.raft.member());
        let refuse = |reason: String| Err(forbidden(reason));
        let Envelope { cluster, from, to, request } = envelope;
        if *cluster != self.raft.cluster() {
            return refuse(format!(
                "the message is from cluster {cluster}, but this server belongs to cluster {}",
                self.raft.cluster()
            ));
        }
        let anyone = *to == MemberIncarnation::ANYONE && matches!(request, RaftRequest::Introduce);
        if *to != own && !anyone {
            return refuse(format!(
                "the message is for metadata server {} (incarnation {}), but this is server {} (incarnation {})",
                to.node, to.incarnation, own.node, own.incarnation
            ));
        }
        match self.raft.known_member(from.node) {
            Some(known) if known.incarnation != from.incarnation => refuse(format!(
                "metadata server {} is registered with incarnation {}, not {}; a server that has lost its data must \
                 rejoin with a new ID (`cairnctl node replace`)",
                from.node, known.incarnation, from.incarnation
            )),
            Some(known) if known.name != peer.name => refuse(format!(
                "{} claims to be metadata server {}, but that server is {}",
                peer.name, from.node, known.name
            )),
            // A recovery turns one surviving server into a new group. That server keeps its identity, so the other
            // servers of the old group still send it requests. These requests are rejected, so that the old servers do
            // not adopt the new group's term.
            None if request
                .term()
                .is_some_and(|term| lineage::of(term) < lineage::of(self.raft.metrics().current_term)) =>
            {
                refuse(format!("metadata server {} belongs to a group that was superseded", from.node))
            }
            _ => Ok(()),
        }
    }

    async fn answer(
        &self,
        from: MemberIncarnation,
        request: RaftRequest,
        incoming: &Incoming,
    ) -> Result<RaftReply, ServiceError> {
        let raft = self.raft.raft();
        let vote_request = |candidacy: Candidacy| candidacy.request_for(self.raft.metrics().vote).map_err(invalid);
        match request {
            RaftRequest::Append { vote, previous, committed, entries } => {
                let entries = decode_entries(entries, &incoming.payload).map_err(invalid)?;
                let (vote, prev_log_id, leader_commit) = (restored(vote)?, restored(previous)?, restored(committed)?);
                let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
                let last = request.last_log_id();
                let result = raft.append_entries(request).await.map_err(internal)?;
                Ok(RaftReply::Append(AppendAnswer::of(&result, last)))
            }
            RaftRequest::Vote(request) => {
                Ok(RaftReply::Vote(raft.vote(vote_request(request)?).await.map_err(internal)?.record()))
            }
            RaftRequest::PreVote(request) => {
                Ok(RaftReply::Vote(raft.pre_vote(vote_request(request)?).await.map_err(internal)?.record()))
            }
            RaftRequest::TransferLeader(request) => {
                self.raft.standing().check()?;
                let answer = raft.handle_transfer_leader(restored(request)?).await.map_err(internal)?;
                Ok(RaftReply::TransferLeader(answer.record()))
            }
            RaftRequest::SnapshotBegin { transfer, meta, files } => {
                let meta = restored(meta)?;
                self.blocking(move |inbox| inbox.begin(transfer, meta, files)).await?;
                Ok(RaftReply::Ready)
            }
            RaftRequest::SnapshotPiece { transfer, file, offset, hash } => {
                let piece = incoming.payload.clone();
                self.blocking(move |inbox| inbox.piece(transfer, file, offset, hash, &piece)).await?;
                Ok(RaftReply::Ready)
            }
            RaftRequest::SnapshotCandidates { transfer } => {
                self.blocking(move |inbox| inbox.candidates(transfer)).await.map(RaftReply::Candidates)
            }
            RaftRequest::SnapshotReuse { transfer, file, hash } => {
                self.blocking(move |inbox| inbox.reuse(transfer, file, hash)).await.map(RaftReply::Reused)
            }
            RaftRequest::SnapshotInstall { transfer, vote } => self.install(transfer, restored(vote)?).await,
            RaftRequest::Moved(address) => {
                new_address::accept(&self.raft, &self.network, from.node, address).await?;
                Ok(RaftReply::Ready)
            }
            RaftRequest::Fitness if self.raft.standing().has_stalled_recently() => {
                Err(unavailable("this server has stalled recently"))
            }
            RaftRequest::Fitness => Ok(RaftReply::Fitness(handover::fitness(&self.raft, &self.network))),
            RaftRequest::RollBack { .. } => Err(unavailable("the server is still running")),
            RaftRequest::Introduce => Ok(RaftReply::Acquaintance(Box::new(self.acquaintance(from)))),
        }
    }

    /// Returns what this server knows about the sender.
    fn acquaintance(&self, from: MemberIncarnation) -> Acquaintance {
        let (metrics, acquaintances) = (self.raft.metrics(), &self.admission.acquaintances);
        Acquaintance {
            member: self.raft.member().clone(),
            // Entry 0 does not show any contact with a leader, because every initial member writes that entry locally.
            has_past: metrics.last_log_index.is_some_and(|last| last > 0),
            known: acquaintances.peers(),
            held: acquaintances.held(from),
            members: metrics.membership_config.record(),
        }
    }

    async fn install(&self, transfer: u128, vote: Vote) -> Result<RaftReply, ServiceError> {
        let snapshot = self.blocking(move |inbox| inbox.finish(transfer)).await?;
        let installed = self.raft.raft().install_full_snapshot(vote, describe(snapshot.clone())).await;
        if self.inbox.discard_unused(&snapshot) {
            tracing::info!("discarded a snapshot that was not needed or came from a former leader");
        } else {
            metrics::snapshot("installed");
        }
        let response = installed.map_err(internal)?;
        Ok(RaftReply::SnapshotInstalled(response.record()))
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SnapshotInbox) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let inbox = self.inbox.clone();
        let result = cairn_runtime::blocking::run(move || work(&inbox)).await.map_err(internal)?;
        result.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => invalid(error),
            io::ErrorKind::StorageFull => ServiceError::NoSpace { reason: error.to_string() },
            _ => internal(error),
        })
    }
}

/// Converts a received record to openraft's type.
fn restored<T: Recorded>(record: T::Record) -> Result<T, ServiceError> {
    T::restore(record).map_err(invalid)
}

#[async_trait]
impl RequestHandler for RaftService {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let envelope: Envelope = incoming.message()?;
        if let Err(error) = self.check(&peer, &envelope) {
            let mut logged = self.refusal_logged.lock();
            if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                *logged = Some(Instant::now());
                tracing::warn!(%error, peer = %peer.name, request = %incoming.request, "rejected a raft message");
            }
            return Err(error);
        }
        // These steps come first, because the later ones wait for openraft, which may be waiting for the disk.
        if let RaftRequest::Append { vote, previous, entries, .. } = &envelope.request {
            self.raft.standing().hear(vote.term, envelope.from.node.0);
            if *entries > 0 {
                let first = previous.map_or(0, |previous| previous.index.saturating_add(1));
                self.intake.admit(&self.raft, first, *entries, incoming.payload.len()).await?;
            }
        }
        let Envelope { from, request, .. } = envelope;
        let begins_snapshot = matches!(request, RaftRequest::SnapshotBegin { .. });
        let answering = async {
            self.admission.enter(from, &request).await?;
            Answer::message(&self.answer(from, request, &incoming).await?)
        };
        if !self.raft.standing().has_log_stalled() {
            return answering.await;
        }
        // Requests that wait for the disk would pile up until the connection or the threads are exhausted.
        let stalled = || unavailable(self.raft.standing().describe_stall());
        if begins_snapshot {
            return Err(stalled());
        }
        tokio::time::timeout(incoming.timeout, answering).await.unwrap_or_else(|_| Err(stalled()))
    }
}
