//! The interface to the cache of the client that sends a mutation. That client suspends (temporarily stops using) its
//! cache entries for all inodes that the mutation affects.

use async_trait::async_trait;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Covered, Stamp, TakenFor};

use super::ClientError;
use crate::handover::SentMutation;

/// The cache of the client that sends a mutation. The client does not use a suspended entry until the response to the
/// mutation has arrived.
#[async_trait]
pub trait SenderMemory: Send + Sync + 'static {
    /// Returns the suspended entries.
    fn suspended(&self) -> Vec<Covered>;

    /// Suspends the entries of further inodes, after the leader has reported that the mutation affects them too.
    async fn suspend(&self, inodes: Vec<InodeId>);

    /// Returns the directory that each name in the mutation refers to, according to the dentry cache of the sender's
    /// kernel.
    fn expected_dentries(&self) -> Vec<TakenFor>;

    /// Returns the user on whose behalf the mutation is made, if known.
    fn user(&self) -> Option<u32> {
        None
    }

    /// Returns whether the mutation writes back changes that the sender has buffered under an exclusive lease. The
    /// sender keeps that lease until the response arrives. If the lease is recalled, the recall waits for the mutation
    /// to finish. The mutation itself never waits for another client.
    fn is_write_back(&self) -> bool {
        false
    }

    /// Fails if the sender no longer wants the mutation. It is asked only while no attempt can take effect.
    fn check_wanted(&self) -> Result<(), ClientError> {
        Ok(())
    }

    /// Returns the record of the mutation, if the sender needs its outcome even after the end of the session.
    fn record(&self) -> Option<&SentMutation> {
        None
    }

    /// Tells the sender the stamp of the mutation, before the mutation is first sent with it.
    fn is_stamped(&self, _stamp: Stamp) {}

    /// Tells the sender whether the mutation has succeeded under its stamp, before the request slot is used again.
    /// `None` means that this is unknown.
    fn is_settled(&self, _has_succeeded: Option<bool>) {}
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
