//! What the file system stands on: the metadata group and the chunk servers, behind one trait, so
//! that tests can lose answers and refuse blocks. No POSIX semantics here.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_common::block::BlockId;
use cairn_common::client::{
    Answer, Changed, ChunkClient, ClientError, LeaseClock, MetadataClient, Placed, PutRoom, PutTerms, Reclaimed,
    SenderMemory, TableSource, VerifiedRange, WriteGrant,
};
use cairn_common::ids::{Generation, InodeId, LeaseGeneration, PoolId, RequestId, SessionId};
use cairn_common::protocol::locks::{LockRequest, LockWait};
use cairn_common::protocol::metadata::{Mutation, Query};
use cairn_common::transport::Transport;
use futures::future::BoxFuture;

/// A cluster as a mount sees it. Every call is bounded, except the future of [`Backend::submit`].
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// A linearizable read. `lease`: request shared leases on the inodes of the answer.
    async fn query(&self, request: RequestId, query: Query, lease: bool) -> Result<Answer, ClientError>;
    /// A change whose answer is definite, however long that takes; it goes on if the future is
    /// dropped. `memory`: what this mount remembers of the inodes that it touches.
    fn submit(
        &self,
        request: RequestId,
        mutation: Mutation,
        memory: Arc<dyn SenderMemory>,
    ) -> BoxFuture<'static, Result<Changed, ClientError>>;
    /// Requests shared leases on open files.
    async fn reclaim(&self, request: RequestId, inodes: Vec<InodeId>) -> Result<Reclaimed, ClientError>;
    /// Gives shared leases of an epoch back; after an error they may still be taken.
    async fn return_leases(
        &self,
        request: RequestId,
        generation: LeaseGeneration,
        inodes: Vec<InodeId>,
    ) -> Result<(), ClientError>;
    /// How long leases may be acted on.
    fn leases(&self) -> Arc<LeaseClock>;
    /// What may be acknowledged to programs before it is committed.
    fn write_grant(&self) -> Arc<WriteGrant>;
    /// Everything of earlier lease epochs is dropped, leases of open files are reclaimed.
    fn check_in(&self, generation: LeaseGeneration);
    /// Makes a block durable on a write quorum; see [`ChunkClient::put`].
    async fn put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        terms: PutTerms,
        room: PutRoom,
    ) -> Result<Placed, ClientError>;
    /// Whether there are other pools than the default one.
    fn has_folder_pools(&self) -> bool {
        false
    }

    /// The pool for new blocks of a file; see [`MetadataClient::pool_of`].
    async fn pool_of(&self, _request: RequestId, _inodes: Vec<InodeId>) -> PoolId {
        PoolId::DEFAULT
    }

    /// Makes a block of a folder pool durable if that is soon done; see [`ChunkClient::try_put`].
    async fn try_put(
        &self,
        _request: RequestId,
        _block: BlockId,
        _bytes: Bytes,
        _at_least: Generation,
    ) -> Option<Placed> {
        None
    }

    /// Blocks that were put and will never be committed.
    async fn discard(&self, blocks: Vec<BlockId>) -> Result<(), ClientError>;
    /// Verified bytes that cover a range of a block.
    async fn get(
        &self,
        request: RequestId,
        block: BlockId,
        block_bytes: u32,
        offset: u32,
        length: u32,
    ) -> Result<VerifiedRange, ClientError>;
    /// Fills `target` from a place in a block if this machine has it and that takes no waiting.
    fn read_local_now(&self, _block: &BlockId, _offset: u32, _target: &mut [u8]) -> bool {
        false
    }
    /// The same, and waits for the disk. False: the block is to be got.
    async fn read_local(&self, _block: BlockId, _block_bytes: u32, _offset: u32, _target: &mut [u8]) -> bool {
        false
    }
    /// Has a whole block brought into memory if this machine has it. False: it does not.
    fn expect_local(&self, _block: BlockId, _block_bytes: u32) -> bool {
        false
    }
    /// Answers a recall. `open`: a program has the file open without a registration.
    async fn recall_done(&self, ticket: u64, open: bool) -> Result<(), ClientError>;
    /// Ends the session.
    async fn close(&self, bound: Duration) -> Result<(), ClientError>;
    /// Waits at most `wait` until nothing is in the way of a lock; to be repeated with the same ticket.
    async fn await_lock(
        &self,
        request: RequestId,
        ticket: u64,
        lock: LockRequest,
        wait: Duration,
    ) -> Result<LockWait, ClientError>;
    /// Gives such a wait up.
    async fn leave_lock_queue(&self, request: RequestId, ticket: u64) -> Result<(), ClientError>;
    /// What carries file data, if it can tell when that moves.
    fn transport(&self) -> Option<Arc<dyn Transport>> {
        None
    }
    /// Another mount waits for file data of this one, which is on its way.
    async fn still_sending(&self) -> Result<(), ClientError> {
        Ok(())
    }
    /// The session.
    fn session(&self) -> SessionId;
    /// Whether the cluster has ended the session: nothing can be written any more.
    fn is_fenced(&self) -> bool;
}

/// A real cluster.
pub struct Cluster {
    metadata: MetadataClient,
    chunks: ChunkClient,
}

impl Cluster {
    /// A cluster reached through these clients.
    pub fn new(metadata: MetadataClient, chunks: ChunkClient) -> Self {
        Self { metadata, chunks }
    }
}

#[async_trait]
impl Backend for Cluster {
    async fn query(&self, request: RequestId, query: Query, lease: bool) -> Result<Answer, ClientError> {
        self.metadata.query(request, query, lease).await
    }

    fn submit(
        &self,
        request: RequestId,
        mutation: Mutation,
        memory: Arc<dyn SenderMemory>,
    ) -> BoxFuture<'static, Result<Changed, ClientError>> {
        self.metadata.submit(request, mutation, memory)
    }

    async fn reclaim(&self, request: RequestId, inodes: Vec<InodeId>) -> Result<Reclaimed, ClientError> {
        self.metadata.reclaim(request, inodes).await
    }

    async fn return_leases(
        &self,
        request: RequestId,
        generation: LeaseGeneration,
        inodes: Vec<InodeId>,
    ) -> Result<(), ClientError> {
        self.metadata.return_leases(request, generation, inodes).await
    }

    fn leases(&self) -> Arc<LeaseClock> {
        self.metadata.leases().clone()
    }

    fn write_grant(&self) -> Arc<WriteGrant> {
        self.metadata.write_grant().clone()
    }

    fn check_in(&self, generation: LeaseGeneration) {
        self.metadata.check_in(generation);
    }

    async fn put(
        &self,
        request: RequestId,
        block: BlockId,
        bytes: Bytes,
        terms: PutTerms,
        room: PutRoom,
    ) -> Result<Placed, ClientError> {
        self.chunks.put(request, block, bytes, terms, room).await
    }

    fn has_folder_pools(&self) -> bool {
        !self.metadata.table().folder_pools.is_empty()
    }

    async fn pool_of(&self, request: RequestId, inodes: Vec<InodeId>) -> PoolId {
        self.metadata.pool_of(request, inodes).await
    }

    async fn try_put(&self, request: RequestId, block: BlockId, bytes: Bytes, at_least: Generation) -> Option<Placed> {
        self.chunks.try_put(request, block, bytes, at_least).await
    }

    async fn discard(&self, blocks: Vec<BlockId>) -> Result<(), ClientError> {
        self.metadata.discard(blocks).await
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

    fn read_local_now(&self, block: &BlockId, offset: u32, target: &mut [u8]) -> bool {
        self.chunks.read_local_now(block, offset, target)
    }

    async fn read_local(&self, block: BlockId, block_bytes: u32, offset: u32, target: &mut [u8]) -> bool {
        self.chunks.read_local(block, block_bytes, offset, target).await
    }

    fn expect_local(&self, block: BlockId, block_bytes: u32) -> bool {
        self.chunks.expect_local(block, block_bytes)
    }

    fn transport(&self) -> Option<Arc<dyn Transport>> {
        Some(self.chunks.transport())
    }

    async fn still_sending(&self) -> Result<(), ClientError> {
        self.metadata.still_sending().await
    }

    async fn recall_done(&self, ticket: u64, open: bool) -> Result<(), ClientError> {
        self.metadata.recall_done(ticket, open).await
    }

    async fn close(&self, bound: Duration) -> Result<(), ClientError> {
        self.metadata.close(bound).await
    }

    async fn await_lock(
        &self,
        request: RequestId,
        ticket: u64,
        lock: LockRequest,
        wait: Duration,
    ) -> Result<LockWait, ClientError> {
        self.metadata.await_lock(request, ticket, lock, wait).await
    }

    async fn leave_lock_queue(&self, request: RequestId, ticket: u64) -> Result<(), ClientError> {
        self.metadata.leave_lock_queue(request, ticket).await
    }

    fn session(&self) -> SessionId {
        self.metadata.session()
    }

    fn is_fenced(&self) -> bool {
        *self.metadata.fenced().borrow()
    }
}

/// The error for an answer that does not belong to its request.
pub(crate) fn unexpected(what: &str) -> ClientError {
    ClientError::Protocol { reason: format!("the metadata server answered {what} with something else") }
}
