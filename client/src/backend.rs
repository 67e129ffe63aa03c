//! The interface between the file system and the cluster. One trait hides the metadata group and the chunk servers, so
//! that tests can drop responses and reject blocks. This module contains no POSIX semantics.

use std::sync::Arc;

use crate::cluster::ConditionReports;
use crate::cluster::{
    Answer, Changed, ChunkClient, ClientError, LeaseClock, MetadataClient, Placed, PutTerms, SenderMemory,
    SpaceAllowance, SpaceReservation, TableSource, VerifiedRange,
};
use async_trait::async_trait;
use bytes::Bytes;
use cairn_net::transport::Transport;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{Generation, InodeId, PoolId, RequestId, SessionId, SnapshotId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::metadata::{Mutation, Query, QueryResult};
use cairn_runtime::rate_options::Rates;
use futures::future::BoxFuture;

/// The client's view of a cluster. Every call has a timeout, except for the future that [`Backend::submit`] returns.
/// Unless a backend overrides them, the calls to the metadata group go to [`Backend::metadata`], which also offers the
/// calls that this trait lacks, and the optional calls to the chunk servers go to [`Backend::chunks`].
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// Performs a linearizable read. If `lease` is set, the query also requests shared leases on the inodes in the
    /// response.
    async fn query(&self, request: RequestId, query: Query, lease: bool) -> Result<Answer, ClientError> {
        self.metadata().query(request, query, lease).await
    }
    /// Performs a read in a snapshot.
    async fn query_at(
        &self,
        request: RequestId,
        snapshot: SnapshotId,
        query: Query,
    ) -> Result<QueryResult, ClientError> {
        self.metadata().query_at(request, snapshot, query).await
    }
    /// Submits a mutation and waits for a definite outcome, however long that takes. The mutation continues if the
    /// future is dropped. `memory` gives access to this client's cache entries for the inodes that the mutation
    /// affects.
    fn submit(
        &self,
        request: RequestId,
        mutation: Mutation,
        memory: Arc<dyn SenderMemory>,
    ) -> BoxFuture<'static, Result<Changed, ClientError>> {
        self.metadata().submit(request, mutation, memory)
    }
    /// Returns the clock that tracks how long the leases remain valid.
    fn leases(&self) -> Arc<LeaseClock> {
        self.metadata().leases().clone()
    }
    /// Returns the space reservation, which limits how much data may be acknowledged to applications before it is
    /// committed.
    fn space_reservation(&self) -> Arc<SpaceReservation> {
        self.metadata().space_reservation().clone()
    }
    /// Makes a block durable on a write quorum; see [`ChunkClient::put`].
    async fn put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        terms: PutTerms,
        room: SpaceAllowance,
    ) -> Result<Placed, ClientError>;
    /// Returns the newest cached partition table. A backend without chunk servers returns the empty table.
    fn partition_table(&self) -> Arc<PartitionTable> {
        self.chunks().map_or_else(Arc::default, |_| self.metadata().table())
    }

    /// Returns whether the cluster has pools other than the default pool.
    fn has_folder_pools(&self) -> bool {
        !self.partition_table().folder_pools.is_empty()
    }

    /// Returns the pool for new blocks of a file; see [`MetadataClient::pool_of`].
    async fn pool_of(&self, request: RequestId, inodes: Vec<InodeId>) -> PoolId {
        self.metadata().pool_of(request, inodes).await
    }

    /// Makes a block durable in a directory's configured pool, if that is possible without a long wait. See
    /// [`ChunkClient::try_put`].
    async fn try_put(&self, request: RequestId, block: BlockId, bytes: Bytes, at_least: Generation) -> Option<Placed> {
        self.chunks()?.try_put(request, block, bytes, at_least).await
    }

    /// Reports blocks that were uploaded but will never be committed.
    async fn discard(&self, blocks: Vec<BlockId>) -> Result<(), ClientError> {
        self.metadata().discard(blocks).await
    }
    /// Returns verified bytes that cover a range of a block.
    async fn get(
        &self,
        request: RequestId,
        block: BlockId,
        block_bytes: u32,
        offset: u32,
        length: u32,
    ) -> Result<VerifiedRange, ClientError>;
    /// Fills `target` from an offset in a block if the block is on this machine and can be read without waiting.
    fn read_local_now(&self, block: &BlockId, offset: u32, target: &mut [u8]) -> bool {
        self.chunks().is_some_and(|chunks| chunks.read_local_now(block, offset, target))
    }
    /// Like [`Self::read_local_now`], but waits for the disk. Returns false if the block must be fetched from a chunk
    /// server.
    async fn read_local(&self, block: BlockId, block_bytes: u32, offset: u32, target: &mut [u8]) -> bool {
        let Some(chunks) = self.chunks() else { return false };
        chunks.read_local(block, block_bytes, offset, target).await
    }
    /// Starts loading a whole block into memory. Returns false if the block is not stored on this machine.
    async fn expect_local(&self, block: BlockId, block_bytes: u32) -> bool {
        let Some(chunks) = self.chunks() else { return false };
        chunks.expect_local(block, block_bytes).await
    }
    /// Acknowledges a recall. `open` means that an application has the file open and that the open is not registered
    /// with the cluster.
    async fn recall_done(&self, ticket: u64, open: bool) -> Result<(), ClientError> {
        self.metadata().recall_done(ticket, open).await
    }
    /// Returns the transport that carries file data, or `None` if the backend cannot report the progress of transfers.
    fn transport(&self) -> Option<Arc<dyn Transport>> {
        self.chunks().map(ChunkClient::transport)
    }
    /// Returns the client of the metadata group.
    fn metadata(&self) -> &MetadataClient;

    /// Returns the client of the chunk servers, unless the backend keeps its blocks elsewhere.
    fn chunks(&self) -> Option<&ChunkClient> {
        None
    }
    /// Returns the ID of the session.
    fn session(&self) -> SessionId {
        self.metadata().session()
    }
    /// Returns whether the cluster has ended the session. Nothing can be written in a session that has ended.
    fn has_session_ended(&self) -> bool {
        *self.metadata().session_ended().borrow()
    }
}

/// The backend for a real cluster.
pub struct Cluster {
    metadata: MetadataClient,
    chunks: ChunkClient,
    _reports: Option<ConditionReports>,
}

impl Cluster {
    /// Creates a backend that reaches the cluster through these clients.
    pub fn new(metadata: MetadataClient, chunks: ChunkClient) -> Self {
        Self { metadata, chunks, _reports: None }
    }

    /// Reports these limits and the unreachable chunk servers to the leader, for as long as the backend exists.
    pub(crate) fn reporting(self, limits: Rates, has_predecessor: bool) -> Self {
        let reports = ConditionReports::start(self.metadata.clone(), self.chunks.clone(), limits, has_predecessor);
        Self { _reports: Some(reports), ..self }
    }
}

#[async_trait]
impl Backend for Cluster {
    async fn put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        terms: PutTerms,
        room: SpaceAllowance,
    ) -> Result<Placed, ClientError> {
        self.chunks.put(request, block, bytes, terms, room).await
    }

    async fn get(
        &self,
        request: RequestId,
        block: BlockId,
        block_bytes: u32,
        offset: u32,
        length: u32,
    ) -> Result<VerifiedRange, ClientError> {
        self.chunks.read(request, block, block_bytes, offset, length).await
    }

    fn chunks(&self) -> Option<&ChunkClient> {
        Some(&self.chunks)
    }

    fn metadata(&self) -> &MetadataClient {
        &self.metadata
    }
}

/// Returns the error for a response whose contents do not fit its request.
pub(crate) fn unexpected(what: &str) -> ClientError {
    ClientError::Protocol { reason: format!("the metadata server sent an unexpected response to {what}") }
}
