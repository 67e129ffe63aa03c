//! Reads many ranges of a file with few requests. One page of extents serves all ranges that it covers, and ranges that
//! are neighbors in a block are read together, however far apart they are in the file.

use std::ops::Range;

use bytes::Bytes;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::InodeId;
use cairn_proto::limits::VERIFY_GROUP_BYTES;
use cairn_runtime::boxed;
use futures::StreamExt;

use crate::error::{Error, Result};
use crate::tree::Tree;

/// The number of reads that one cursor has in flight.
const READS_AT_ONCE: usize = 32;

/// A file in a tree.
pub(crate) type File<'a> = (&'a Tree, InodeId);

/// A range that lies within one extent or hole.
pub(crate) struct Piece {
    pub(crate) range: Range<u64>,
    pub(crate) content: Option<ExtentContent>,
}

/// A part of a file, with the page of its extents that was used last. A missing file counts as one hole, and so does
/// everything beyond the end of a file.
pub(crate) struct Cursor<'a> {
    file: Option<File<'a>>,
    bounds: Range<u64>,
    /// The range that `extents` describes.
    covered: Range<u64>,
    extents: Vec<Extent>,
}

/// A range of a block, and the pieces in it.
struct Run {
    start: BlockReference,
    length: u32,
    /// The index of each piece, and its place in the run.
    pieces: Vec<(usize, Range<usize>)>,
}

impl<'a> Cursor<'a> {
    /// All offsets and ranges that are later passed to the cursor must lie within `bounds`.
    pub(crate) fn new(file: Option<File<'a>>, bounds: Range<u64>) -> Self {
        Self { file, bounds, covered: 0..0, extents: Vec::new() }
    }

    /// Works like [`Self::new`] if all extents within `bounds` are known already.
    pub(crate) fn loaded(file: File<'a>, bounds: Range<u64>, extents: Vec<Extent>) -> Self {
        Self { file: Some(file), covered: bounds.clone(), bounds, extents }
    }

    /// Loads the page that contains an offset, and returns the end of that page.
    pub(crate) async fn load(&mut self, at: u64) -> Result<u64> {
        while !self.covered.contains(&at) {
            // The first page begins with the bounds, so that it can also serve later passes over them.
            let from = if self.covered.is_empty() { self.bounds.start.min(at) } else { at };
            let range = from..self.bounds.end.max(at + 1);
            let (extents, end) = match self.file {
                Some((tree, inode)) => tree.extents(inode, range).await?,
                None => (Vec::new(), range.end),
            };
            (self.extents, self.covered) = (extents, from..end);
        }
        Ok(self.covered.end)
    }

    /// Returns the first piece of a range that is not empty.
    pub(crate) async fn piece(&mut self, range: Range<u64>) -> Result<Piece> {
        let (at, end) = (range.start, range.end.min(self.load(range.start).await?));
        Ok(match self.extents.get(self.extents.partition_point(|extent| extent.end() <= at)) {
            Some(extent) if extent.offset <= at => {
                Piece { range: at..end.min(extent.end()), content: extent.slice(at, end).map(|part| part.content) }
            }
            next => Piece { range: at..next.map_or(end, |extent| end.min(extent.offset)), content: None },
        })
    }

    /// Returns the first part of a range that is one piece in this file and in another one. The range must not be
    /// empty.
    pub(crate) async fn pair(&mut self, other: &mut Cursor<'_>, range: Range<u64>) -> Result<(Piece, Piece)> {
        let longest = self.piece(range).await?.range;
        let theirs = other.piece(longest).await?;
        Ok((self.piece(theirs.range.clone()).await?, theirs))
    }

    /// Reads ranges that are not larger than a block. A result is shorter if the file ends within its range.
    #[boxed]
    pub(crate) async fn read_ranges(&mut self, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let (mut pieces, mut ends) = (Vec::new(), Vec::new());
        for mut rest in ranges.iter().cloned() {
            while !rest.is_empty() {
                let piece = self.piece(rest.clone()).await?;
                rest.start = piece.range.end;
                pieces.push(piece);
            }
            ends.push(pieces.len());
        }
        let mut parts = Vec::new();
        for (Piece { range, .. }, bytes) in pieces.iter().zip(self.read(&pieces).await?) {
            parts.push(match (bytes, self.file) {
                (Some(bytes), _) => bytes,
                // The extents do not tell a hole from the end of the file.
                (None, Some((tree, inode))) => tree.read(inode, range.start, range.end - range.start).await?,
                (None, None) => Bytes::new(),
            });
        }
        let mut start = 0;
        let joined = ends.into_iter().map(|end| match &parts[std::mem::replace(&mut start, end)..end] {
            [only] => only.clone(),
            several => Bytes::from(several.concat()),
        });
        Ok(joined.collect())
    }

    /// Returns the bytes of each piece, or `None` if it has no data.
    #[boxed]
    pub(crate) async fn read(&self, pieces: &[Piece]) -> Result<Vec<Option<Bytes>>> {
        let mut found = Vec::from_iter(pieces.iter().map(|piece| match &piece.content {
            Some(ExtentContent::Inline(bytes)) => Some(bytes.clone()),
            _ => None,
        }));
        let Some(file) = self.file else { return Ok(found) };
        let reads = Vec::from_iter(runs(pieces).into_iter().map(|run| read_run(file, pieces, run)));
        let mut reads = futures::stream::iter(reads).buffer_unordered(READS_AT_ONCE);
        while let Some(read) = reads.next().await {
            for (index, bytes) in read? {
                found[index] = bytes;
            }
        }
        Ok(found)
    }
}

/// Groups the pieces that lie in blocks. A chunk server returns whole verification groups, so a gap of that size costs
/// no more than a separate read.
fn runs(pieces: &[Piece]) -> Vec<Run> {
    let mut stored = Vec::from_iter(pieces.iter().enumerate().filter_map(|(index, piece)| match piece.content {
        Some(ExtentContent::Block(reference)) => Some((reference, index)),
        _ => None,
    }));
    stored.sort_unstable_by_key(|(reference, _)| (reference.block, reference.block_offset));
    let mut runs: Vec<Run> = Vec::new();
    for (reference, index) in stored {
        let length = (pieces[index].range.end - pieces[index].range.start) as u32;
        let is_near =
            |run: &Run| reference.block_offset <= run.start.block_offset + run.length + VERIFY_GROUP_BYTES as u32;
        match runs.last_mut() {
            Some(run) if run.start.block == reference.block && is_near(run) => {
                let at = reference.block_offset - run.start.block_offset;
                run.length = run.length.max(at + length);
                run.pieces.push((index, at as usize..(at + length) as usize));
            }
            _ => runs.push(Run { start: reference, length, pieces: vec![(index, 0..length as usize)] }),
        }
    }
    runs
}

/// Returns the index and the bytes of each piece in a run.
async fn read_run((tree, inode): File<'_>, pieces: &[Piece], run: Run) -> Result<Vec<(usize, Option<Bytes>)>> {
    let error = match tree.client.read_block(run.start, run.length).await {
        Ok(bytes) => {
            let bytes = Bytes::from(bytes);
            return Ok(run.pieces.into_iter().map(|(index, place)| (index, Some(bytes.slice(place)))).collect());
        }
        Err(error) => Error::of_read(error),
    };
    // The leader may have moved the data and deleted the block since the extents were read.
    let first = &pieces[run.pieces[0].0];
    let now = Cursor::new(Some((tree, inode)), first.range.clone()).piece(first.range.clone()).await?;
    if now.content == first.content {
        return Err(error);
    }
    let mut found = Vec::new();
    for (index, _) in run.pieces {
        let Piece { range, content } = &pieces[index];
        found.push((index, tree.bytes_of(inode, range.clone(), content.as_ref()).await?));
    }
    Ok(found)
}
