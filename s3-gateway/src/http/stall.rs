//! Detects a client that has stopped sending a body or reading a response. Only the time in which the gateway waits for
//! the client counts, so a slow cluster never causes these timeouts.

use std::error::Error;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use cairn_runtime::telemetry::metric_names::S3_BYTES;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::limits::Limit;

/// How often the backlog of a pending operation is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Measures for how long an operation has been pending without progress.
struct StallTimer {
    timeout: Duration,
    running: Option<Stall>,
}

struct Stall {
    since: Instant,
    backlog: usize,
    sample: Pin<Box<Sleep>>,
}

impl StallTimer {
    fn new(timeout: Duration) -> Self {
        Self { timeout, running: None }
    }

    /// Passes on the result of a poll, or fails if the operation has been pending for too long. A `backlog` that
    /// shrinks counts as progress.
    fn check<T>(&mut self, cx: &mut Context<'_>, polled: Poll<T>, backlog: impl Fn() -> usize) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.running = None;
            return polled.map(Ok);
        }
        let begin = || Stall { since: Instant::now(), backlog: backlog(), sample: Box::pin(sleep(SAMPLE_INTERVAL)) };
        let stall = self.running.get_or_insert_with(begin);
        loop {
            ready!(stall.sample.as_mut().poll(cx));
            let (now, left) = (Instant::now(), backlog());
            if left < stall.backlog {
                (stall.since, stall.backlog) = (now, left);
            } else if now >= stall.since + self.timeout {
                break;
            }
            stall.sample.as_mut().reset(now + SAMPLE_INTERVAL);
        }
        Limit::IdleTime.count();
        let reason = format!("the client made no progress for {} s", self.timeout.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)))
    }
}

/// Returns how many written bytes the peer has not acknowledged. A socket becomes writable again only after a third of
/// its buffer has drained, which can take a slow reader minutes.
fn unacknowledged(socket: &TcpStream) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and this request writes one `int`. If it fails, the value stays 0.
    unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    bytes as usize
}

/// The body of a request, which fails with `TimedOut` if the client stops sending.
pub(super) struct TimedBody {
    body: Incoming,
    timer: StallTimer,
}

impl TimedBody {
    pub(super) fn new(body: Incoming, timeout: Duration) -> Self {
        Self { body, timer: StallTimer::new(timeout) }
    }
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        Poll::Ready(match ready!(self.timer.check(cx, polled, || 0)) {
            Ok(frame) => frame.map(|frame| frame.map_err(Self::Error::from)),
            Err(stalled) => Some(Err(stalled.into())),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The socket of a connection. It counts the traffic, and a write fails with `TimedOut` if the client stops reading.
pub(super) struct TimedSocket {
    socket: TcpStream,
    timer: StallTimer,
    received: metrics::Counter,
    sent: metrics::Counter,
}

impl TimedSocket {
    pub(super) fn new(socket: TcpStream, timeout: Duration) -> Self {
        let [received, sent] = ["received", "sent"].map(|way| metrics::counter!(S3_BYTES, "direction" => way));
        Self { socket, timer: StallTimer::new(timeout), received, sent }
    }

    fn after_write(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let written = ready!(self.timer.check(cx, polled, || unacknowledged(&self.socket)))??;
        self.sent.increment(written as u64);
        Poll::Ready(Ok(written))
    }
}

impl AsyncRead for TimedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        self.received.increment((buffer.filled().len() - before) as u64);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TimedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write(cx, data);
        self.after_write(cx, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        self.after_write(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
