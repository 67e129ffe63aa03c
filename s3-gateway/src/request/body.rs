//! Watches the body of a request on its way into `s3s`, which would report most failures of a body as internal errors.

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use hyper::body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use s3s::{Body, S3Error, StdError, s3_error};

use super::chunks::Framing;

/// How much of an unused body is read, and for how long, before the connection is closed instead.
const DISCARDED_BYTES: usize = 64 << 20;
const DISCARD_TIME: Duration = Duration::from_secs(10);

struct State {
    source: Body,
    framing: Option<Framing>,
    /// The bytes that have passed `framing`.
    ready: VecDeque<Bytes>,
    /// The bytes that have arrived, if the body is an XML document that no operation has taken yet.
    document: Option<Vec<Bytes>>,
    failure: Option<S3Error>,
    has_begun: bool,
    has_ended: bool,
}

/// The body of a request. All clones refer to the same body.
#[derive(Clone)]
pub(crate) struct WatchedBody(Arc<Mutex<State>>);

impl WatchedBody {
    pub(crate) fn new(source: Body) -> Self {
        let (has_ended, ready) = (source.is_end_stream(), VecDeque::new());
        Self(Arc::new(Mutex::new(State {
            source,
            framing: None,
            ready,
            document: None,
            failure: None,
            has_begun: false,
            has_ended,
        })))
    }

    pub(crate) fn set_framing(&self, framing: Option<Framing>) {
        self.0.lock().framing = framing;
    }

    /// Keeps the bytes of the body, so that their checksum can be verified after `s3s` has parsed them.
    pub(crate) fn keep_document(&self) {
        self.0.lock().document = Some(Vec::new());
    }

    pub(crate) fn take_document(&self) -> Vec<Bytes> {
        self.0.lock().document.take().unwrap_or_default()
    }

    /// Returns why the body could not be read. `is_internal` says that the response is an internal error.
    pub(crate) fn take_failure(&self, is_internal: bool) -> Option<S3Error> {
        let mut state = self.0.lock();
        // The only check that `s3s` makes between this body and the operation is that of the signed hash.
        let has_wrong_hash = is_internal && state.document.is_some();
        state.failure.take().or_else(|| has_wrong_hash.then(wrong_hash))
    }

    /// Reads the rest of the body in the background, because many clients read the response only after they have sent
    /// the body. Returns `false` if the connection cannot serve another request.
    pub(crate) fn discard_rest(&self, awaits_continue: bool) -> bool {
        let mut state = self.0.lock();
        if state.has_ended || state.source.is_end_stream() {
            return true;
        }
        if awaits_continue && !state.has_begun {
            return false;
        }
        let mut source = std::mem::take(&mut state.source);
        let fits = hyper::body::Body::size_hint(&source).upper().is_some_and(|rest| rest <= DISCARDED_BYTES as u64);
        tokio::spawn(tokio::time::timeout(DISCARD_TIME, async move {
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

pub(super) fn wrong_hash() -> S3Error {
    let message = "The body does not match x-amz-content-sha256 or the signatures of its chunks. Send it again.";
    crate::failure::custom("XAmzContentSHA256Mismatch", hyper::StatusCode::BAD_REQUEST, message.into())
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
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<crate::failure::Result<Option<Bytes>>> {
        self.has_begun = true;
        loop {
            if let Some(piece) = self.ready.pop_front() {
                return Poll::Ready(Ok(Some(piece)));
            }
            let piece = if self.has_ended { None } else { ready!(self.source.poll_next_unpin(context)) };
            self.has_ended = !matches!(piece, Some(Ok(_)));
            match (piece.transpose().map_err(|error| interrupted(&error))?, &mut self.framing) {
                (Some(piece), Some(framing)) => framing.feed(piece, &mut self.ready)?,
                (None, Some(framing)) => return Poll::Ready(framing.finish().map(|()| None)),
                (piece, None) => {
                    if let Some(document) = &mut self.document {
                        document.extend(piece.clone());
                    }
                    return Poll::Ready(Ok(piece));
                }
            }
        }
    }
}

impl hyper::body::Body for WatchedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut state = self.0.lock();
        let piece = ready!(state.poll_piece(context)).map_err(|failure| {
            state.failure = Some(failure.into());
            io::Error::other("the body of the request has failed")
        });
        Poll::Ready(piece.map(|piece| piece.map(Frame::data)).transpose())
    }

    fn size_hint(&self) -> SizeHint {
        let state = self.0.lock();
        if state.framing.is_some() { SizeHint::new() } else { hyper::body::Body::size_hint(&state.source) }
    }
}
