//! Timeouts that measure inactivity. A timeout does not advance while data is being transferred to or from the server,
//! so that a low-bandwidth link is not mistaken for a failed one.

use std::collections::HashMap;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use cairn_runtime::pauses::Stopwatch;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Transport;

/// The total wait never exceeds this multiple of the timeout, even if data is still being transferred.
const AT_MOST: u32 = 10;

/// A timeout that does not count the time during which data is being transferred, or this process is paused.
pub struct TransferTimeout<'a> {
    transport: &'a dyn Transport,
    server: Option<SocketAddr>,
    limit: Duration,
    begun: Stopwatch,
    moved: Duration,
}

impl<'a> TransferTimeout<'a> {
    /// Starts the timeout now. If `server` is `None`, transfers to or from any server extend the timeout.
    pub fn new(transport: &'a dyn Transport, server: Option<SocketAddr>, limit: Duration) -> Self {
        Self { transport, server, limit, begun: Stopwatch::start(), moved: transport.moving(server) }
    }

    /// Returns the time that remains if no more data is transferred.
    pub fn left(&self) -> Duration {
        let moved = self.transport.moving(self.server).saturating_sub(self.moved);
        let limit = self.limit.saturating_add(moved).min(self.limit.saturating_mul(AT_MOST));
        limit.saturating_sub(self.begun.elapsed())
    }

    /// Waits for `work`. Returns None if the timeout expires first.
    pub async fn wait<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            // If the work is already complete, its result is returned even when no time remains.
            let left = self.left();
            if let Ok(done) = tokio::time::timeout(left, &mut work).await {
                return Some(done);
            }
            if self.left().is_zero() {
                return None;
            }
        }
    }
}

/// The time spent transferring data, per server and in total.
#[derive(Debug, Default)]
pub struct MovingTime(Mutex<HashMap<Option<SocketAddr>, Clock>>);

#[derive(Debug)]
struct Clock {
    total: Duration,
    /// The end of the latest period that was added to the transfer time. This field prevents a period from being
    /// counted twice when several connections transfer data at once.
    until: Instant,
}

impl MovingTime {
    /// Records that data was transferred during the last `span`.
    pub fn note(&self, server: SocketAddr, span: Duration) {
        let now = Instant::now();
        let mut clocks = self.0.lock();
        for key in [None, Some(server)] {
            let clock = clocks.entry(key).or_insert(Clock { total: Duration::ZERO, until: now - span });
            clock.total += span.min(now - clock.until);
            clock.until = now;
        }
    }

    /// Returns the accumulated transfer time for `server`, or for all servers if `server` is `None`.
    pub fn read(&self, server: Option<SocketAddr>) -> Duration {
        self.0.lock().get(&server).map_or(Duration::ZERO, |clock| clock.total)
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake::FakeTransport;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn server(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_uses_the_limit_up() {
        let clocks = FakeTransport::hanging();
        let begun = Instant::now();
        let moves = async {
            for _ in 0..10 {
                tokio::time::sleep(SECOND / 2).await;
                // Two connections report the same interval.
                clocks.moving.note(server(1), SECOND / 2);
                clocks.moving.note(server(1), SECOND / 2);
            }
            std::future::pending::<()>().await;
        };
        let waits = async {
            let (one, other) = (TransferTimeout::new(&*clocks, Some(server(1)), SECOND), Some(server(2)));
            let other = TransferTimeout::new(&*clocks, other, SECOND);
            let never = std::future::pending::<()>;
            tokio::join!(async { (one.wait(never()).await, begun.elapsed()) }, async {
                (other.wait(never()).await, begun.elapsed())
            })
        };
        let ((one, slow), (other, dead)) = tokio::select! { both = waits => both, () = moves => unreachable!() };
        assert_eq!((one, other), (None, None));
        assert!((slow.as_millis(), dead.as_millis()) == (6000, 1000), "{slow:?}, {dead:?}");
        assert_eq!(clocks.moving(None), 5 * SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_waited_for_for_ever() {
        let clocks = FakeTransport::hanging();
        let time_limit = TransferTimeout::new(&*clocks, None, SECOND);
        for _ in 0..100 {
            tokio::time::sleep(SECOND / 5).await;
            clocks.moving.note(server(1), SECOND / 5);
        }
        assert_eq!(time_limit.left(), Duration::ZERO);
    }
}
