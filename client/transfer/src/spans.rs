//! Merges the shared ranges and the holes of a page into spans, each of which takes one request. A span includes the
//! gap between two ranges only if the request leaves the gap with the extents that it has.

use std::ops::Range;

use cairn_client::api::Client;
use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;

use crate::change::Content;
use crate::cursor::Cursor;
use crate::error::Result;
use crate::step::Write;
use crate::tree::Tree;

/// Returns fewer writes with the same effect. `start` has the file before the changes, unless it is new.
#[boxed]
pub(crate) async fn merge(
    client: &Client,
    start: Option<&Tree>,
    file: InodeId,
    mut writes: Vec<Write>,
) -> Result<Vec<Write>> {
    let [first, .., last] = &writes[..] else { return Ok(writes) };
    let bounds = first.range.start..last.range.end;
    // All shared ranges of a file have one source, except in a resumed transfer.
    let origin = writes.iter().find_map(|write| match write.content {
        Content::Shared(snapshot, inode) => Some((snapshot, inode)),
        _ => None,
    });
    let shared = origin.map(|(snapshot, inode)| Content::Shared(snapshot, inode));
    let tree = origin.map(|(snapshot, inode)| Tree::new(client, snapshot, inode)).transpose()?;
    let mut source = Cursor::new(tree.as_ref().zip(origin.map(|(_, inode)| inode)), bounds.clone());
    // A hole is shared too if the source has it. A later shared range proves that the source does not end before it.
    let shared_to = writes.iter().rposition(|write| Some(&write.content) == shared.as_ref());
    if let (Some(shared), Some(end)) = (&shared, shared_to) {
        for write in &mut writes[..end] {
            if write.content == Content::Hole {
                let piece = source.piece(write.range.clone()).await?;
                if piece.range == write.range && piece.content.is_none() {
                    write.content = shared.clone();
                }
            }
        }
    }
    let (mut old, mut empty) =
        (Cursor::new(start.map(|start| (start, file)), bounds.clone()), Cursor::new(None, bounds));
    let mut spans: Vec<Write> = Vec::new();
    for write in writes {
        if let Some(span) = spans.last_mut()
            && span.content == write.content
        {
            let gap = span.range.end..write.range.start;
            let is_bridged = if write.content == Content::Hole {
                may_bridge(&mut old, &mut empty, gap).await?
            } else if Some(&write.content) == shared.as_ref() {
                may_bridge(&mut old, &mut source, gap).await?
            } else {
                gap.is_empty()
            };
            if is_bridged {
                span.range.end = write.range.end;
                continue;
            }
        }
        spans.push(write);
    }
    Ok(spans)
}

/// Returns whether a gap is stored in the same way in both files, and is small. The leader replaces each extent in a
/// span, and snapshots retain the replaced ones, so a large gap would make a small change expensive.
async fn may_bridge(old: &mut Cursor<'_>, source: &mut Cursor<'_>, mut gap: Range<u64>) -> Result<bool> {
    let (mut extents, mut bytes) = (0, 0);
    while !gap.is_empty() {
        let (before, after) = old.pair(source, gap.clone()).await?;
        gap.start = after.range.end;
        if after.content.is_some() {
            extents += 1;
            bytes += after.range.end - after.range.start;
        }
        if !crate::ranges::have_same_source(&before, &after)
            || extents > tunables().bridged_extents
            || bytes > tunables().block_bytes
        {
            return Ok(false);
        }
    }
    Ok(true)
}
