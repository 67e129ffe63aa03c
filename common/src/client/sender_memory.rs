//! The cache entries that the sender of a change has suspended: those of all inodes that it touches.

use async_trait::async_trait;

use crate::ids::InodeId;
use crate::protocol::metadata::{Covered, TakenFor};

/// The cache of one change's sender. It uses no suspended entry until the answer has come.
#[async_trait]
pub trait SenderMemory: Send + Sync + 'static {
    /// The suspended entries.
    fn suspended(&self) -> Vec<Covered>;

    /// Suspends more: the leader has found out that the change touches these, too.
    async fn suspend(&self, inodes: Vec<InodeId>);

    /// What the sender's kernel expected the names of the change to stand for.
    fn expected_dentries(&self) -> Vec<TakenFor>;

    /// For which user the change is made, if that is known.
    fn user(&self) -> Option<u32> {
        None
    }

    /// Whether the change stores what the sender has buffered under an exclusive lease, which it keeps until the response.
    /// A recall of that lease waits for such a change, and the change waits for no other client.
    fn is_write_back(&self) -> bool {
        false
    }
}

/// Of a sender without a cache.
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
