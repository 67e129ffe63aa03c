//! Reads the extents in a range of a file.

use std::ops::ControlFlow;

use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::QueryResult;
use cairn_proto::tunables::tunables;

use crate::fault::Fault;
use crate::file_map;
use crate::read;
use crate::storage::ReadView;

/// Returns the first page of extents in `range`. The caller needs only the extents that begin before the offset
/// `needed_to`. The page includes at most `spare` further extents.
pub(super) fn extents(
    view: &dyn ReadView,
    id: InodeId,
    range: (u64, u64),
    needed_to: u64,
    mut spare: u32,
) -> Result<QueryResult, Fault> {
    let inode = read::file(view, id)?;
    let (mut extents, mut inline, mut complete_to) = (Vec::new(), 0, u64::MAX);
    file_map::visit(view, id, &inode, range, &mut |extent| {
        if let ExtentContent::Inline(bytes) = &extent.content {
            inline += bytes.len();
        }
        let is_full = extents.len() == tunables().extents_per_message || inline > tunables().extent_page_inline_bytes;
        let is_spare = extent.offset >= needed_to;
        if is_full || (is_spare && spare == 0) {
            complete_to = extent.offset;
            return ControlFlow::Break(());
        }
        spare -= u32::from(is_spare);
        extents.push(extent);
        ControlFlow::Continue(())
    })?;
    Ok(QueryResult::Extents { extents, complete_to, size: inode.size, data_version: inode.data_version })
}
