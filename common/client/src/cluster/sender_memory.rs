//! The interface to the cache of the client that sends a mutation. That client suspends (temporarily stops using) its
//! cache entries for all inodes that the mutation affects.

use async_trait::async_trait;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Covered, TakenFor};

/// The cache of the client that sends a mutation. The client does not use a suspended entry until the response to the
/// mutation has arrived.
#[async_trait]
pub trait SenderMemory: Send + Sync + 'static {
    /// Returns the suspended entries.
    fn suspended(&self) -> Vec<Covered>;

    /// Suspends the entries of further inodes, after the leader has reported that the mutation affects them too.
    async fn suspend(&self, inodes: Vec<InodeId>);

    /// Returns the inodes that the mutation's file names refer to according to the cache of the sender's kernel.
    fn expected_dentries(&self) -> Vec<TakenFor>;

    /// Returns the user on whose behalf the mutation is made, if known.
    fn user(&self) -> Option<u32> {
        None
    }

    /// Returns whether the mutation writes back changes that the sender has buffered under an exclusive lease. The
    /// sender keeps that lease until the response arrives. A recall of the lease waits for such a mutation, and the
    /// mutation itself never waits for another client.
    fn is_write_back(&self) -> bool {
        false
    }

    /// Returns whether the sender is a streaming writer that is willing to wait for its turn.
    fn waits_for_turn(&self) -> bool {
        false
    }
}

/// The implementation for a sender that has no cache.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoCache;

#[async_trait]
impl SenderMemory for NoCache {
    fn suspended(&self) -> Vec<Covered> {
        Vec::new()
    }

    async fn suspend(&self, _inodes: Vec<InodeId>) {}

    fn expected_dentries(&self) -> Vec<TakenFor> {
        Vec::new()
    }
}
