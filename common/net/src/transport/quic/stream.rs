//! Reads and writes complete frames on a QUIC stream. Incoming data is copied once, from the packets into one buffer,
//! and outgoing payloads are not copied. This module limits sizes and periods of inactivity, and its callers limit the
//! total time.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{ReadError, RecvStream, SendStream, WriteError};

use crate::transport::answering::payload_bytes;
use crate::transport::frame::{ANSWER_BYTES, AnswerFrame, FrameError, REQUEST_BYTES, RequestFrame, Status};

/// The maximum number of chunks that are read at once while the connection's lock is held.
const CHUNKS: usize = 32;
/// A message up to this size, in bytes, is appended to the fixed header so that both are sent as one buffer.
const JOIN_BYTES: usize = 4 << 10;

/// The reason why a frame could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadFrameError {
    /// The stream or the connection failed.
    #[error(transparent)]
    Stream(#[from] ReadError),
    /// The received data is not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// Reads exact numbers of bytes.
pub(super) struct FrameReader {
    stream: RecvStream,
    chunks: [Bytes; CHUNKS],
    next: usize,
    filled: usize,
    received: usize,
    /// The maximum time to wait for the next bytes.
    silence: Duration,
}

impl FrameReader {
    pub(super) fn new(stream: RecvStream, silence: Duration) -> Self {
        Self { stream, chunks: std::array::from_fn(|_| Bytes::new()), next: 0, filled: 0, received: 0, silence }
    }

    /// Returns the underlying stream, so that the caller can stop it.
    pub(super) fn stream(&mut self) -> &mut RecvStream {
        &mut self.stream
    }

    pub(super) async fn request(&mut self) -> Result<RequestFrame, ReadFrameError> {
        let mut fixed = [0; REQUEST_BYTES];
        self.fill(&mut fixed).await?;
        Ok(RequestFrame::decode(&fixed)?)
    }

    pub(super) async fn answer(&mut self) -> Result<AnswerFrame, ReadFrameError> {
        let mut fixed = [0; ANSWER_BYTES];
        self.fill(&mut fixed).await?;
        Ok(AnswerFrame::decode(&fixed)?)
    }

    /// Reads the message and the payload. Fails if the stream does not end after the payload.
    pub(super) async fn body(&mut self, header: usize, payload: usize) -> Result<(Bytes, Bytes), ReadFrameError> {
        let header = self.take(header).await?;
        let payload = self.take(payload).await?;
        let want = self.received;
        if self.more().await? {
            return Err(FrameError::Length { have: want + 1, want }.into());
        }
        Ok((header, payload))
    }

    async fn take(&mut self, bytes: usize) -> Result<Bytes, ReadFrameError> {
        // The size was checked against the frame limits. The pages of a large buffer use no memory until they are
        // written.
        let mut out = BytesMut::with_capacity(bytes);
        while out.len() < bytes {
            let piece = self.piece(bytes - out.len()).await?;
            out.extend_from_slice(&piece);
        }
        Ok(out.freeze())
    }

    async fn fill(&mut self, out: &mut [u8]) -> Result<(), ReadFrameError> {
        let mut at = 0;
        while at < out.len() {
            let piece = self.piece(out.len() - at).await?;
            out[at..at + piece.len()].copy_from_slice(&piece);
            at += piece.len();
        }
        Ok(())
    }

    /// Reads at least one byte and at most `most` bytes.
    async fn piece(&mut self, most: usize) -> Result<Bytes, ReadFrameError> {
        if !self.more().await? {
            return Err(FrameError::Length { have: self.received, want: self.received + most }.into());
        }
        let chunk = &mut self.chunks[self.next];
        let piece = chunk.split_to(most.min(chunk.len()));
        self.received += piece.len();
        Ok(piece)
    }

    /// Waits until at least one byte is available. Returns false at the end of the stream.
    async fn more(&mut self) -> Result<bool, ReadError> {
        loop {
            while self.next < self.filled {
                if !self.chunks[self.next].is_empty() {
                    return Ok(true);
                }
                self.chunks[self.next] = Bytes::new();
                self.next += 1;
            }
            let chunks = tokio::time::timeout(self.silence, self.stream.read_chunks(&mut self.chunks)).await;
            // A stream that is inactive for too long is treated as closed.
            match chunks.unwrap_or(Err(ReadError::ClosedStream))? {
                None => return Ok(false),
                Some(filled) => (self.next, self.filled) = (0, filled),
            }
        }
    }
}

/// The reason why a frame could not be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteFrameError {
    /// The stream or the connection failed.
    #[error(transparent)]
    Stream(#[from] WriteError),
    /// The frame is too large.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// Writes a request and ends the stream.
pub(super) async fn write_request(
    stream: &mut SendStream,
    frame: &RequestFrame,
    header: &Bytes,
    payload: &[Bytes],
) -> Result<(), WriteFrameError> {
    write(stream, &frame.encode()?, header, payload).await
}

/// Writes a response and ends the stream.
pub(super) async fn write_answer(
    stream: &mut SendStream,
    status: Status,
    header: &Bytes,
    payload: &[Bytes],
) -> Result<(), WriteFrameError> {
    let frame = AnswerFrame { status, header_bytes: header.len(), payload_bytes: payload_bytes(payload) };
    write(stream, &frame.encode()?, header, payload).await
}

async fn write(
    stream: &mut SendStream,
    fixed: &[u8],
    header: &Bytes,
    payload: &[Bytes],
) -> Result<(), WriteFrameError> {
    let mut pieces = Vec::with_capacity(2 + payload.len());
    if header.len() <= JOIN_BYTES {
        let mut first = BytesMut::with_capacity(fixed.len() + header.len());
        first.extend_from_slice(fixed);
        first.extend_from_slice(header);
        pieces.push(first.freeze());
    } else {
        pieces.push(Bytes::copy_from_slice(fixed));
        pieces.push(header.clone());
    }
    pieces.extend(payload.iter().filter(|piece| !piece.is_empty()).cloned());
    stream.write_all_chunks(&mut pieces).await?;
    // This fails only if the stream has already been finished or reset, which is not the case here.
    let _ = stream.finish();
    Ok(())
}
