//! openraft tells each follower of each commit with a request of its own, and the next entry waits for the answer to that.
//! Nothing waits for followers to apply, and every later request says the same. So such a notice is held back for a moment:
//! a program that syncs again and again then costs one request a follower each time, and not two.

use std::time::Duration;

use futures::{Stream, StreamExt};

/// So long a notice waits for another request.
const HELD_BACK: Duration = Duration::from_millis(5);

/// The requests, without notices that another request follows soon. The first is never one: it is a heartbeat, or a probe.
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
