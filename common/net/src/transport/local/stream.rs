//! Reads and writes consecutive frames on a Unix socket.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::transport::frame::FrameError;

/// Reads a message and its payload. The lengths come from a frame header and were validated when it was decoded.
pub(super) async fn read_body(stream: &mut UnixStream, header: usize, payload: usize) -> io::Result<(Bytes, Bytes)> {
    Ok((take(stream, header).await?, take(stream, payload).await?))
}

async fn take(stream: &mut UnixStream, bytes: usize) -> io::Result<Bytes> {
    let mut out = BytesMut::with_capacity(bytes);
    let mut rest = stream.take(bytes as u64);
    while out.len() < bytes {
        if rest.read_buf(&mut out).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(out.freeze())
}

/// Writes a frame's fixed header, its message and its payload.
pub(super) async fn write(stream: &mut UnixStream, fixed: &[u8], header: &[u8], payload: &[Bytes]) -> io::Result<()> {
    stream.write_all(&[fixed, header].concat()).await?;
    for piece in payload {
        stream.write_all(piece).await?;
    }
    Ok(())
}

/// Converts the error of an invalid frame into an I/O error.
pub(super) fn invalid(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
