//! Compares the extents of two files in snapshots of one cluster, and the data of a file with hashes.

use std::ops::Range;

use cairn_proto::block::BlockHash;
use cairn_proto::extent::ExtentContent;
use cairn_runtime::boxed;

use crate::cursor::{Cursor, File, Piece};
use crate::error::Result;
use crate::step::is_full_page;

/// A range that lies within one extent or hole of each file, and that the two files store differently.
pub(crate) struct Mismatch {
    pub(crate) range: Range<u64>,
    /// The contents in the new file.
    pub(crate) new: Option<ExtentContent>,
}

/// Returns whether two pieces of equal length have the same content. Blocks with one hash have the same bytes in every
/// pool, so a conversion to another storage class is no change.
pub(crate) fn have_same_source(one: &Piece, other: &Piece) -> bool {
    match (&one.content, &other.content) {
        (Some(ExtentContent::Block(one)), Some(ExtentContent::Block(other))) => {
            (one.block.hash, one.block_offset) == (other.block.hash, other.block_offset)
        }
        (one, other) => one == other,
    }
}

/// Returns the mismatches in the first part of a range that is not empty, and the end of that part. A missing old file
/// counts as one hole, and so does everything beyond the end of a file.
pub(crate) async fn mismatches(
    old: Option<File<'_>>,
    new: File<'_>,
    range: Range<u64>,
) -> Result<(Vec<Mismatch>, u64)> {
    let mut new = Cursor::new(Some(new), range.clone());
    let mut old = Cursor::new(old, range.start..new.load(range.start).await?);
    let (mut rest, mut found) = (range.start..old.load(range.start).await?, Vec::new());
    while !rest.is_empty() {
        let (before, after) = old.pair(&mut new, rest.clone()).await?;
        rest.start = after.range.end;
        if !have_same_source(&before, &after) {
            found.push(Mismatch { range: after.range, new: after.content });
        }
    }
    Ok((found, rest.end))
}

/// Returns whether two files have the same bytes in a range. Only the data that they store differently is read.
pub(crate) async fn have_same_bytes(old: Option<File<'_>>, new: File<'_>, range: Range<u64>) -> Result<bool> {
    are_equal(&mut Cursor::new(old, range.clone()), &mut Cursor::new(Some(new), range.clone()), vec![range]).await
}

/// Works like [`have_same_bytes`] for ranges in ascending order.
#[boxed]
pub(crate) async fn are_equal(old: &mut Cursor<'_>, new: &mut Cursor<'_>, ranges: Vec<Range<u64>>) -> Result<bool> {
    let has_data = |piece: &Piece| !matches!(piece.content, None | Some(ExtentContent::Unwritten));
    let (mut page, mut bytes) = (Vec::new(), 0);
    for mut rest in ranges {
        while !rest.is_empty() {
            let (before, after) = old.pair(new, rest.clone()).await?;
            rest.start = after.range.end;
            if !have_same_source(&before, &after) && (has_data(&before) || has_data(&after)) {
                bytes += after.range.end - after.range.start;
                page.push((before, after));
            }
            if is_full_page(page.len(), bytes) {
                bytes = 0;
                if !read_equal(old, new, std::mem::take(&mut page)).await? {
                    return Ok(false);
                }
            }
        }
    }
    read_equal(old, new, page).await
}

async fn read_equal(old: &Cursor<'_>, new: &Cursor<'_>, page: Vec<(Piece, Piece)>) -> Result<bool> {
    let (before, after): (Vec<Piece>, Vec<Piece>) = page.into_iter().unzip();
    let (before, after) = futures::try_join!(old.read(&before), new.read(&after))?;
    Ok(before.into_iter().zip(after).all(|pair| match pair {
        (Some(bytes), None) | (None, Some(bytes)) => bytes.iter().all(|byte| *byte == 0),
        (before, after) => before == after,
    }))
}

/// Returns the hash of an extent's bytes, if the extent is a whole block.
pub(crate) fn block_hash(content: &ExtentContent, length: u64) -> Option<BlockHash> {
    match content {
        ExtentContent::Block(reference) if u64::from(reference.block_length) == length => Some(reference.block.hash),
        _ => None,
    }
}

/// Returns whether the bytes in each range of a page have the given hash. A whole block is not read.
#[boxed]
pub(crate) async fn have_hashes(file: &mut Cursor<'_>, page: Vec<(Range<u64>, BlockHash)>) -> Result<bool> {
    let (mut unread, mut wanted) = (Vec::new(), Vec::new());
    for (range, hash) in page {
        let first = file.piece(range.clone()).await?;
        let whole = first.content.filter(|_| first.range == range);
        match whole.and_then(|content| block_hash(&content, range.end - range.start)) {
            Some(found) if found == hash => {}
            Some(_) => return Ok(false),
            None => {
                unread.push(range);
                wanted.push(hash);
            }
        }
    }
    let read = file.read_ranges(&unread).await?;
    Ok(read.iter().zip(wanted).all(|(bytes, hash)| BlockHash::of(bytes) == hash))
}
