//! The body of a request on its way to an operation. It is decoded and verified here, and fails instead of ending if
//! anything is wrong.

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use aws_lc_rs::digest;
use bytes::Bytes;
use futures::StreamExt;
use hyper::HeaderMap;
use hyper::body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use s3s::{Body, S3Error, StdError, s3_error};

use crate::failure::{Result, wrong_hash};

/// How much of an unused body is read, and for how long, before the connection is closed instead.
const DISCARDED_BYTES: usize = 64 << 20;
const DISCARD_TIME: Duration = Duration::from_secs(10);

/// Extracts the data from a body that has a framing.
pub(super) trait Decoder: Send + 'static {
    /// Takes the next bytes of the body, and appends the data that they complete.
    fn feed(&mut self, input: Bytes, output: &mut VecDeque<Bytes>) -> Result<()>;

    /// Checks that the body may end here, and returns its trailers.
    fn finish(&mut self) -> Result<HeaderMap>;
}

#[derive(Default)]
struct State {
    source: Body,
    decoder: Option<Box<dyn Decoder>>,
    /// The data that has passed `decoder`.
    ready: VecDeque<Bytes>,
    /// The hash of the data so far, and the signed value that it must reach.
    sha256: Option<(digest::Context, [u8; 32])>,
    trailers: HeaderMap,
    failure: Option<S3Error>,
    /// Whether `source` has yielded anything. An empty body is never read.
    has_begun: bool,
    has_ended: bool,
    has_failed: bool,
}

/// The body of a request. All clones refer to the same body.
#[derive(Clone)]
pub(crate) struct WatchedBody(Arc<Mutex<State>>);

impl WatchedBody {
    pub(crate) fn new(source: Body) -> Self {
        let has_ended = source.is_end_stream();
        Self(Arc::new(Mutex::new(State { source, has_ended, ..State::default() })))
    }

    /// Passes the rest of the body through a decoder, which may already hold some of it.
    pub(super) fn decode_with(&self, decoder: impl Decoder) -> Result<()> {
        let state = &mut *self.0.lock();
        state.decoder.insert(Box::new(decoder)).feed(Bytes::new(), &mut state.ready)
    }

    pub(super) fn require_sha256(&self, signed: [u8; 32]) {
        self.0.lock().sha256 = Some((digest::Context::new(&digest::SHA256), signed));
    }

    pub(super) async fn next_piece(&self) -> Result<Option<Bytes>> {
        std::future::poll_fn(|context| self.0.lock().poll_piece(context)).await
    }

    /// Returns the trailers of a body that has ended.
    pub(super) fn trailers(&self) -> HeaderMap {
        self.0.lock().trailers.clone()
    }

    /// Returns why an operation could not read the body.
    pub(crate) fn take_failure(&self) -> Option<S3Error> {
        self.0.lock().failure.take()
    }

    /// Reads the rest of the body in the background, because many clients read the response only after they have sent
    /// the body. Returns `false` if the connection cannot serve another request.
    pub(crate) fn discard_rest(&self, awaits_continue: bool) -> bool {
        let mut state = self.0.lock();
        // This includes an empty body, for which `hyper` sends no `100 Continue`. The AWS CLI would take the status of
        // this response for that of its next upload on the connection, miss that one's headers, and wait for a close.
        if awaits_continue && !state.has_begun {
            return false;
        }
        if state.has_ended || state.source.is_end_stream() {
            return true;
        }
        let mut source = std::mem::take(&mut state.source);
        let fits = hyper::body::Body::size_hint(&source).upper().is_some_and(|rest| rest <= DISCARDED_BYTES as u64);
        cairn_runtime::task::spawn(tokio::time::timeout(DISCARD_TIME, async move {
            let mut discarded = 0;
            while discarded <= DISCARDED_BYTES
                && let Some(Ok(piece)) = source.next().await
            {
                discarded += piece.len();
            }
        }));
        fits
    }
}

fn interrupted(error: &StdError) -> S3Error {
    let mut causes = std::iter::successors(Some(&**error as &(dyn Error + 'static)), |cause| (*cause).source());
    if causes
        .any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|cause| cause.kind() == io::ErrorKind::TimedOut))
    {
        s3_error!(RequestTimeout, "The body did not arrive in time. Send the request again.")
    } else {
        s3_error!(IncompleteBody, "The body was interrupted ({error}). Send the request again.")
    }
}

impl State {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>>> {
        loop {
            if self.has_failed {
                return Poll::Ready(Err(s3_error!(IncompleteBody, "The body has failed. Send it again.").into()));
            }
            if let Some(piece) = self.ready.pop_front() {
                if let Some((hasher, _)) = &mut self.sha256 {
                    hasher.update(&piece);
                }
                return Poll::Ready(Ok(Some(piece)));
            }
            let piece = if self.has_ended { None } else { ready!(self.source.poll_next_unpin(context)) };
            self.has_begun |= !self.has_ended;
            self.has_ended = !matches!(piece, Some(Ok(_)));
            let taken = self.take(piece);
            self.has_failed = taken.is_err();
            taken?;
            if self.has_ended {
                return Poll::Ready(Ok(None));
            }
        }
    }

    /// Processes what the connection has delivered. `None` is the end of the body.
    fn take(&mut self, piece: Option<Result<Bytes, StdError>>) -> Result<()> {
        match (piece.transpose().map_err(|error| interrupted(&error))?, &mut self.decoder) {
            (Some(piece), Some(decoder)) => decoder.feed(piece, &mut self.ready)?,
            (Some(piece), None) => self.ready.push_back(piece),
            (None, decoder) => {
                if let Some(mut decoder) = decoder.take() {
                    self.trailers = decoder.finish()?;
                }
                if self.sha256.take().is_some_and(|(hasher, signed)| hasher.finish().as_ref() != signed) {
                    return Err(wrong_hash().into());
                }
            }
        }
        Ok(())
    }
}

impl hyper::body::Body for WatchedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut state = self.0.lock();
        let piece = ready!(state.poll_piece(context)).map_err(|failure| {
            state.failure.get_or_insert(failure.into());
            io::Error::other("the body of the request has failed")
        });
        Poll::Ready(piece.map(|piece| piece.map(Frame::data)).transpose())
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.0.lock();
        if state.decoder.is_some() { SizeHint::new() } else { hyper::body::Body::size_hint(&state.source) }
    }
}
