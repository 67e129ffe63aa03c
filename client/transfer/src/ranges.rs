//! Compares the extents of files in snapshots, and the data of a file with hashes.

use std::ops::Range;

use bytes::Bytes;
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

fn has_data(piece: &Piece) -> bool {
    !matches!(piece.content, None | Some(ExtentContent::Unwritten))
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

/// Returns whether each byte in these ascending ranges of the first file is the byte that one of the other files has
/// there. A piece is read only if none of them stores it in the same way.
pub(crate) async fn is_mixture(files: &mut [Cursor<'_>], ranges: Vec<Range<u64>>) -> Result<bool> {
    // For each file, the pieces that must be read.
    let (mut page, mut bytes) = (Vec::<Vec<Piece>>::new(), 0);
    page.resize_with(files.len(), Vec::new);
    for mut rest in ranges {
        while !rest.is_empty() {
            let (mut range, mut pieces) = (rest.clone(), Vec::new());
            for file in files.iter_mut() {
                range = file.piece(range).await?.range;
            }
            for file in files.iter_mut() {
                pieces.push(file.piece(range.clone()).await?);
            }
            rest.start = range.end;
            let own = &pieces[0];
            if pieces[1..].iter().all(|other| !have_same_source(own, other) && (has_data(own) || has_data(other))) {
                bytes += range.end - range.start;
                page.iter_mut().zip(pieces).for_each(|(unread, piece)| unread.push(piece));
            }
            if is_full_page(page[0].len(), bytes) {
                if !read_mixed(files, &page).await? {
                    return Ok(false);
                }
                page.iter_mut().for_each(Vec::clear);
                bytes = 0;
            }
        }
    }
    read_mixed(files, &page).await
}

async fn read_mixed(files: &[Cursor<'_>], page: &[Vec<Piece>]) -> Result<bool> {
    let mut read = Vec::new();
    for (file, pieces) in files.iter().zip(page) {
        read.push(file.read(pieces).await?);
    }
    Ok(page[0].iter().enumerate().all(|(index, piece)| is_mixed_piece(&read, index, &piece.range)))
}

/// `read` has the bytes of each piece of each file.
fn is_mixed_piece(read: &[Vec<Option<Bytes>>], index: usize, range: &Range<u64>) -> bool {
    let all = Vec::from_iter(read.iter().map(|file| file[index].as_deref().unwrap_or_default()));
    let (own, others) = (all[0], &all[1..]);
    let byte = |bytes: &[u8], at: usize| bytes.get(at).copied().unwrap_or(0);
    others.contains(&own)
        || (0..(range.end - range.start) as usize).all(|at| others.iter().any(|other| byte(other, at) == byte(own, at)))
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
