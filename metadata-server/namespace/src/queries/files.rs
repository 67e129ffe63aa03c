//! Reads the attributes and extents of several files, for a client that expects them to be read soon.

use std::ops::ControlFlow;

use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, QueryResult};
use cairn_proto::tunables::tunables;

use crate::fault::Fault;
use crate::storage::ReadView;
use crate::{file_map, read};

/// All files share the limits of one page of extents.
pub(super) fn files(view: &dyn ReadView, ids: &[InodeId]) -> Result<QueryResult, Fault> {
    let mut files: Vec<(Attributes, Option<Vec<Extent>>)> = Vec::new();
    let (mut extents_left, mut inline_left) = (tunables().extents_per_message, tunables().extent_page_inline_bytes);
    for id in ids.iter().take(tunables().files_per_query) {
        let Some(inode) = read::inode(view, *id)? else { continue };
        let attributes = inode.attributes(*id);
        if attributes.kind != NodeKind::File || attributes.links == 0 {
            continue;
        }
        let (mut extents, mut inline, mut fits) = (Vec::new(), 0, true);
        file_map::visit(view, *id, &inode, (0, u64::MAX), &mut |extent| {
            if let ExtentContent::Inline(bytes) = &extent.content {
                inline += bytes.len();
            }
            extents.push(extent);
            fits = extents.len() <= extents_left.min(tunables().extents_per_small_file) && inline <= inline_left;
            if fits { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if fits {
            (extents_left, inline_left) = (extents_left - extents.len(), inline_left - inline);
        }
        files.push((attributes, fits.then_some(extents)));
    }
    Ok(QueryResult::Files(files))
}
