//! Holds the data of a new object until it is published. Small data stays in memory, so that one Raft entry creates the
//! whole file. Other data goes into an unnamed file, which the cluster deletes if the gateway fails.

use std::ops::Range;

use bytes::Bytes;
use cairn_client::api::OpenFile;
use cairn_proto::protocol::publication::Content;
use cairn_proto::tunables::tunables;
use futures::future::{Either, ready};
use futures::{Stream, TryStreamExt};

use super::object::Reader;
use crate::checksum::{Algorithm, Digester, Digests};
use crate::failure::Result;
use crate::limits::PIECE_BYTES;

/// The largest amount of data that is hashed on the thread of the request, in bytes. Changing threads takes longer.
const HASHED_IN_PLACE_BYTES: usize = 64 << 10;

/// The data of a new object.
pub(crate) enum Staged {
    Inline(Bytes),
    File(OpenFile),
}

impl Staged {
    pub(crate) fn content(&self) -> Content {
        match self {
            Self::Inline(data) => Content::Inline(data.clone()),
            Self::File(file) => Content::Unnamed(file.inode),
        }
    }

    /// Stores and hashes a stream. `create` is awaited only if the data needs a file. One batch is hashed while it is
    /// written and the next batch arrives, so an upload holds at most two batches.
    pub(crate) async fn receive(
        mut body: impl Stream<Item = Result<Bytes>> + Unpin,
        algorithm: Option<Algorithm>,
        create: impl Future<Output = Result<OpenFile>>,
    ) -> Result<(Self, Digests)> {
        let mut digester = Digester::new(algorithm);
        let (mut batch, mut length) = next_batch(&mut body).await?;
        if length <= tunables().inline_bytes {
            let data = Bytes::from(batch.concat());
            digester.update(&data);
            return Ok((Self::Inline(data), digester.finish()));
        }
        let (file, mut offset) = (create.await?, 0);
        while length > 0 {
            let hashing = if length <= HASHED_IN_PLACE_BYTES {
                batch.iter().for_each(|piece| digester.update(piece));
                Either::Left(ready(Ok(digester)))
            } else {
                Either::Right(digester.update_apart(batch.clone()))
            };
            write(&file, offset, std::mem::take(&mut batch)).await?;
            offset += length as u64;
            (batch, length) = if length < PIECE_BYTES { (batch, 0) } else { next_batch(&mut body).await? };
            digester = hashing.await?;
        }
        Ok((Self::File(file), digester.finish()))
    }

    /// Copies a range of a file by sharing its blocks. Only the present blocks can be shared, so the data of a held
    /// version is read and written if the file has changed.
    pub(crate) async fn copy(
        source: &Reader,
        mut range: Range<u64>,
        create: impl Future<Output = Result<OpenFile>>,
    ) -> Result<Self> {
        if range.end - range.start > tunables().inline_bytes as u64 {
            let file = create.await?;
            match source.share_with(&file, 0, range.clone()).await {
                Err(failure) if source.is_kept_readable() && failure.has_code(&s3s::S3ErrorCode::SlowDown) => {
                    let start = range.start;
                    while !range.is_empty() {
                        let offset = range.start - start;
                        write(&file, offset, vec![source.next_piece(&mut range).await?]).await?;
                    }
                }
                shared => shared?,
            }
            return Ok(Self::File(file));
        }
        let mut data = Vec::new();
        while !range.is_empty() {
            data.extend_from_slice(&source.next_piece(&mut range).await?);
        }
        Ok(Self::Inline(data.into()))
    }
}

/// Writes consecutive pieces of data.
async fn write(file: &OpenFile, mut offset: u64, batch: Vec<Bytes>) -> Result<()> {
    let mut pieces = &batch[..];
    while let [first, rest @ ..] = pieces
        && let Some(written) = file.try_write(offset, first)
    {
        (offset, pieces) = (offset + u64::from(written?), rest);
    }
    // A write that cannot be buffered becomes a block of its own, so the remaining pieces are written together.
    let data = match pieces {
        [] => return Ok(()),
        [only] => only.clone(),
        _ => pieces.concat().into(),
    };
    // The write may wait for long, and the pieces keep their network buffers alive.
    drop(batch);
    Ok(file.write(offset, data).await.map(drop)?)
}

/// Returns the next pieces and their length, which is less than [`PIECE_BYTES`] only if the stream has ended.
async fn next_batch(body: &mut (impl Stream<Item = Result<Bytes>> + Unpin)) -> Result<(Vec<Bytes>, usize)> {
    /// A small piece can keep a much larger network buffer alive, so small pieces are copied together.
    const SMALL_BYTES: usize = 32 << 10;
    let (mut batch, mut small, mut length) = (Vec::new(), Vec::new(), 0);
    while length < PIECE_BYTES
        && let Some(piece) = body.try_next().await?
    {
        length += piece.len();
        if piece.len() < SMALL_BYTES {
            small.extend_from_slice(&piece);
            continue;
        }
        batch.extend((!small.is_empty()).then(|| std::mem::take(&mut small).into()));
        batch.push(piece);
    }
    batch.extend((!small.is_empty()).then(|| small.into()));
    Ok((batch, length))
}
