//! Compares the extents of two files in snapshots of one cluster.

use std::ops::Range;

use cairn_proto::block::BlockHash;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::InodeId;

use crate::error::Result;
use crate::tree::Tree;

/// A file in a snapshot.
pub(crate) type File<'a> = (&'a Tree, InodeId);

/// A range that lies within one extent or hole of each file, and that the two files store differently.
pub(crate) struct Mismatch {
    pub(crate) range: Range<u64>,
    pub(crate) old: Option<ExtentContent>,
    pub(crate) new: Option<ExtentContent>,
}

/// Returns the mismatches in the first part of a range that is not empty, and the end of that part. A missing old file
/// counts as one hole, and so does everything beyond the end of a file.
pub(crate) async fn mismatches(
    old: Option<File<'_>>,
    (tree, inode): File<'_>,
    range: Range<u64>,
) -> Result<(Vec<Mismatch>, u64)> {
    let (new, end) = tree.extents(inode, range.clone()).await?;
    let (old, end) = match old {
        Some((tree, inode)) => tree.extents(inode, range.start..end).await?,
        None => (Vec::new(), end),
    };
    let (mut old, mut new, mut at, mut found) = (&old[..], &new[..], range.start, Vec::new());
    while at < end {
        let to = end.min(boundary(&mut old, at)).min(boundary(&mut new, at));
        let [old, new] = [old, new].map(|extents| Some(extents.first()?.slice(at, to)?.content));
        if old != new {
            found.push(Mismatch { range: at..to, old, new });
        }
        at = to;
    }
    Ok((found, end))
}

/// Drops the extents that end at or before an offset, and returns the next offset at which an extent begins or ends.
fn boundary(extents: &mut &[Extent], at: u64) -> u64 {
    *extents = &extents[extents.partition_point(|extent| extent.end() <= at)..];
    extents.first().map_or(u64::MAX, |first| if first.offset > at { first.offset } else { first.end() })
}

/// Returns whether two files have the same bytes in a range. Only the data that they store differently is read.
pub(crate) async fn have_same_bytes(old: Option<File<'_>>, new: File<'_>, mut range: Range<u64>) -> Result<bool> {
    while !range.is_empty() {
        let (found, end) = mismatches(old, new, range.clone()).await?;
        for mismatch in found {
            let after = new.0.bytes_of(new.1, mismatch.range.clone(), mismatch.new.as_ref()).await?;
            let before = match old {
                Some((tree, inode)) => tree.bytes_of(inode, mismatch.range, mismatch.old.as_ref()).await?,
                None => None,
            };
            let is_same = match (before, after) {
                (Some(bytes), None) | (None, Some(bytes)) => bytes.iter().all(|byte| *byte == 0),
                (before, after) => before == after,
            };
            if !is_same {
                return Ok(false);
            }
        }
        range.start = end;
    }
    Ok(true)
}

/// Returns the hash of an extent's bytes, if the extent is a whole block.
pub(crate) fn block_hash(content: &ExtentContent, length: u64) -> Option<BlockHash> {
    match content {
        ExtentContent::Block(reference) if u64::from(reference.block_length) == length => Some(reference.block.hash),
        _ => None,
    }
}

/// Returns the hash of the bytes in a range that is not larger than a block. A whole block is not read.
pub(crate) async fn hash_of((tree, inode): File<'_>, offset: u64, length: u64) -> Result<BlockHash> {
    if let [only] = &tree.extents(inode, offset..offset + length).await?.0[..]
        && only.length == length
    {
        if let ExtentContent::Inline(bytes) = &only.content {
            return Ok(BlockHash::of(bytes));
        }
        if let Some(hash) = block_hash(&only.content, length) {
            return Ok(hash);
        }
    }
    Ok(BlockHash::of(&tree.read(inode, offset, length).await?))
}
