//! Coalesces commit notifications. openraft notifies each follower of each commit in a separate request, and the next
//! entry cannot be sent until the follower has responded. This module delays each notification briefly, and drops it if
//! another request follows. This is safe for two reasons: followers do not have to apply entries promptly, and every
//! later request also carries the commit position. If an application syncs repeatedly, each sync then costs one request
//! per follower instead of two.
//!
//! While entries follow each other, the position that they carry advances only at intervals. A follower then applies
//! several entries in one transaction. An older position is always safe, because committed entries stay committed.

use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::time::Instant;

/// How long a commit notification is delayed in case another request follows and makes it unnecessary.
const HELD_BACK: Duration = Duration::from_millis(5);
/// The interval at which a busy follower learns of commits.
const APPLY_INTERVAL: Duration = Duration::from_millis(20);

/// The commit position that a follower was last sent, and when.
#[derive(Clone, Default)]
pub(super) struct SentCommit<P>(Option<(P, Instant)>);

impl<P: Copy + Ord> SentCommit<P> {
    /// Returns the commit position for a request that ends with the entry `last`. Only a request with an uncommitted
    /// entry may get an older position. The commit of that entry causes another request, so the final position arrives.
    pub(super) fn next(&mut self, committed: P, last: P) -> P {
        match self.0 {
            Some((sent, at)) if last > committed && at.elapsed() < APPLY_INTERVAL => sent,
            _ => self.0.insert((committed, Instant::now())).0,
        }
    }
}

/// Drops each notification that is soon followed by another request. The first request is always kept, because it is a
/// heartbeat or a probe.
pub(super) fn coalesced<R>(
    requests: impl Stream<Item = R> + Unpin,
    is_notice: fn(&R) -> bool,
) -> impl Stream<Item = R> {
    futures::stream::unfold((requests.fuse(), true), move |(mut requests, is_first)| async move {
        let mut request = requests.next().await?;
        while !is_first && is_notice(&request) {
            let Ok(Some(next)) = tokio::time::timeout(HELD_BACK, requests.next()).await else { break };
            request = next;
        }
        Some((request, (requests, false)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_notices_that_another_request_follows_are_left_out() {
        let requests = futures::stream::iter([0, 1, 2, 4, 5, 7, 8]).chain(futures::stream::pending());
        let sent: Vec<u32> = coalesced(requests, |number| number % 2 == 0).take(5).collect().await;
        assert_eq!(sent, [0, 1, 5, 7, 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_position_that_new_entries_carry_advances_once_in_an_interval() {
        let (mut sent, moment) = (SentCommit::default(), Duration::from_millis(1));
        assert_eq!(sent.next(Some(1), Some(2)), Some(1));
        tokio::time::advance(APPLY_INTERVAL - moment).await;
        assert_eq!(sent.next(Some(2), Some(3)), Some(1));
        tokio::time::advance(moment).await;
        assert_eq!([sent.next(Some(3), Some(4)), sent.next(Some(4), Some(5))], [Some(3); 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_no_other_has_to_follow_carries_the_current_position() {
        let mut sent = SentCommit::default();
        sent.next(Some(1), Some(2));
        assert_eq!(sent.next(Some(2), None), Some(2), "a notification or a heartbeat");
        assert_eq!(sent.next(Some(3), Some(3)), Some(3), "the other members have committed the entry");
        assert_eq!(sent.next(Some(4), Some(5)), Some(3));
    }
}
