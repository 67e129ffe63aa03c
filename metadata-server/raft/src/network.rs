//! The network layer for openraft. Each call becomes a request with a timeout over a [`Link`].

use cairn_proto::typed;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::EntryPayload;
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};

use super::commit_notices::coalesced;
use super::link::{Failure, Link, Network, restored};
use super::records::{Candidacy, Recorded};
use super::snapshot_directory::SnapshotDirectory;
use super::snapshot_sender;
use super::state_machine::SnapshotOf;
use super::types::{Member, TypeConfig, Vote};
use super::wire::{MemberIncarnation, RaftRequest, encode_entries};
use crate::errors::unavailable;

/// The timeout of a request that carries entries. It allows for a busy disk on the receiver.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a small request.
const SMALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Creates links to members.
pub(super) struct Factory(pub(super) Arc<Network>);

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Link;

    async fn new_client(&mut self, _target: u64, node: &Member) -> Link {
        Link::new(self.0.clone(), node.0.clone())
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = Arc<SnapshotDirectory>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, Failure> {
        if self.network.standing.has_resigned(rpc.vote.leader_id.term) {
            return Err(Unreachable::new(&unavailable("this server has given up the leadership")).into());
        }
        // These entries are due to be purged, but openraft postpones the purge while it streams them to a member.
        // Returning an error ends the stream. Otherwise a member that never catches up would make the log grow until
        // the disk is full.
        if rpc.entries.first().is_some_and(|first| self.network.retention.is_released(first.log_id.index)) {
            return Err(NetworkError::from_string(format!("{} is too far behind", self.target.name)).into());
        }
        let payload = encode_entries(&rpc.entries).map_err(|e| NetworkError::new(&e))?;
        let timeout = if rpc.entries.is_empty() { option.hard_ttl() } else { APPEND_TIMEOUT };
        let committed = rpc.leader_commit.map_or(0, |committed| committed.index);
        // A member must know that one change of the membership is committed when it receives the next one.
        let changes_members = rpc.entries.iter().any(|entry| matches!(entry.payload, EntryPayload::Membership(_)));
        let last = rpc.entries.last().filter(|_| !changes_members).map(|entry| entry.log_id);
        let announced = self.sent_commit.next(rpc.leader_commit, last);
        let message = typed!(RaftRequest::Append {
            vote: rpc.vote.record(),
            previous: rpc.prev_log_id.record(),
            committed: announced.record(),
            entries: rpc.entries.len() as u32,
        });
        let answer = self.ask(message, payload, timeout).await?;
        let result = answer.result(rpc.prev_log_id, rpc.last_log_id()).map_err(|e| NetworkError::new(&e))?;
        if let Ok(taken) = result {
            self.meet().await?;
            let held = committed.min(taken.map_or(0, |taken| taken.index));
            self.network.acquaintances.holds(MemberIncarnation::of(&self.target), held);
        }
        Ok(result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, Failure>>, Failure>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, Box::pin(coalesced(requests, |request| request.entries.is_empty())), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        let answer = self.ask(typed!(RaftRequest::Vote(Candidacy::of(&rpc))), Vec::new(), SMALL_TIMEOUT).await?;
        self.meet().await?;
        restored(answer)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Failure> {
        // Every election that this server starts begins here, so a stalled server neither wins nor disturbs one.
        self.network.standing.check().map_err(|stall| Unreachable::new(&stall))?;
        restored(self.ask(typed!(RaftRequest::PreVote(Candidacy::of(&rpc))), Vec::new(), SMALL_TIMEOUT).await?)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Failure> {
        restored(self.ask(typed!(RaftRequest::TransferLeader(rpc.record())), Vec::new(), SMALL_TIMEOUT).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        self.network.retention.sending_snapshot(self.target.node.0, last);
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = snapshot_sender::send(self, vote, snapshot) => sent,
        }
    }
}
