//! Coalesces commit notifications. openraft notifies each follower of each commit in a separate request, and the next
//! entry cannot be sent until the follower has responded. This module delays each notification briefly, and drops it if
//! another request follows. This is safe for two reasons: followers do not have to apply entries promptly, and every
//! later request also carries the commit position. If an application syncs repeatedly, each sync then costs one request
//! per follower instead of two.

use std::time::Duration;

use futures::{Stream, StreamExt};

/// How long a commit notification is delayed in case another request follows and makes it unnecessary.
const HELD_BACK: Duration = Duration::from_millis(5);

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
}
