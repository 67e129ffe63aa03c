//! Detects a client that has stopped sending a body or reading a response. Only the time in which the gateway waits for
//! the client counts, so a slow cluster never causes these timeouts.

use std::error::Error;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use cairn_runtime::telemetry::metric_names::S3_BYTES;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use super::limits::Limit;

/// Measures for how long an operation has been pending without interruption.
struct StallTimer {
    timeout: Duration,
    running: Option<Pin<Box<Sleep>>>,
}

impl StallTimer {
    fn new(timeout: Duration) -> Self {
        Self { timeout, running: None }
    }

    /// Passes on the result of a poll, or fails if the operation has been pending for too long.
    fn check<T>(&mut self, cx: &mut Context<'_>, polled: Poll<T>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.running = None;
            return polled.map(Ok);
        }
        ready!(self.running.get_or_insert_with(|| Box::pin(sleep(self.timeout))).as_mut().poll(cx));
        Limit::IdleTime.count();
        let reason = format!("the client made no progress for {} s", self.timeout.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)))
    }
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
        Poll::Ready(match ready!(self.timer.check(cx, polled)) {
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
        let written = ready!(self.timer.check(cx, polled))??;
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
