//! Lets an unbuffered write wait for the space of the trash. `statfs` counts that space as available, but a fast writer
//! fills a small disk before the expired blocks are deleted.

use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::typed;
use tokio::time::{Instant, sleep, timeout_at};

use crate::backend::Backend;
use crate::cluster::ClientError;

/// The longest wait, which covers several rounds of expiry.
const WAIT_MAX: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Asks the leader whether space is about to return.
pub(super) async fn is_returning(backend: &dyn Backend, request: RequestId) -> bool {
    let message = typed!(MetadataRequest::SpaceReturns { session: backend.session() });
    backend.metadata().request(request, "ask whether space returns", message).await.unwrap_or(false)
}

/// Repeats an attempt that finds the disks full, while space is returning. The wait takes at most half of the call's
/// `timeout`, so that the call fails for lack of space, and not with a timeout.
pub(super) async fn repeat<A: Future<Output = Result<(), ClientError>>, R: Future<Output = bool>>(
    timeout: Duration,
    attempt: impl Fn() -> A,
    is_returning: impl Fn() -> R,
) -> Result<(), ClientError> {
    let end = Instant::now() + WAIT_MAX.min(timeout / 2);
    loop {
        let result = attempt().await;
        let may_wait = matches!(result, Err(ClientError::NoSpace { .. })) && Instant::now() < end;
        if !may_wait || timeout_at(end, is_returning()).await != Ok(true) {
            return result;
        }
        sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns whether the write succeeds, and after how many attempts. The disks refuse the first `refusals`.
    async fn write(timeout_s: u64, refusals: u32, is_returning: bool) -> (bool, u32) {
        let attempts = Cell::new(0);
        let attempt = || async {
            attempts.set(attempts.get() + 1);
            if attempts.get() > refusals { Ok(()) } else { Err(ClientError::NoSpace { reason: String::new() }) }
        };
        let result = repeat(Duration::from_secs(timeout_s), attempt, || async { is_returning }).await;
        (result.is_ok(), attempts.get())
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_waits_only_for_space_that_is_returning_and_not_for_long() {
        assert_eq!([write(60, 0, false).await, write(60, 1, false).await], [(true, 1), (false, 1)]);
        assert_eq!([write(60, 30, true).await, write(60, 31, true).await], [(true, 31), (false, 31)]);
        assert_eq!([write(4, 4, true).await, write(4, 5, true).await], [(true, 5), (false, 5)]);
    }
}
