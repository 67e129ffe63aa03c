//! Queries about where inodes lie in the tree.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::QueryResult;
use cairn_proto::tunables::tunables;

use crate::ancestry::{self, MAX_DEPTH, Step};
use crate::fault::Fault;
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::storage::ReadView;

pub(super) fn lies_within(view: &dyn ReadView, inode: InodeId, top: InodeId) -> Result<QueryResult, Fault> {
    read::requested_inode(view, inode)?;
    Ok(QueryResult::LiesWithin(ancestry::is_in_subtree(view, inode, &mut BTreeMap::from([(top, true)]))?))
}

/// Examines one page of the index, which covers the whole cluster.
pub(super) fn upload_holders(view: &dyn ReadView, directory: InodeId, from: u64) -> Result<QueryResult, Fault> {
    read::directory(view, directory)?;
    let range = (keys::upload_holder(InodeId(from)), keys::table_range(Table::UploadHolder, VOLUME).1);
    let (mut found, mut next, mut examined) = (Vec::new(), None, 0);
    read::scan(view, range, Direction::Forward, &mut |key, _| {
        let holder = InodeId(KeyFields::of(key).u64()?);
        if examined == tunables().server_page_entries {
            next = Some(holder.0);
            return Ok(ControlFlow::Break(()));
        }
        examined += 1;
        let mut depth = 0;
        let end = ancestry::walk(holder, MAX_DEPTH, |at| {
            if at == directory {
                return Ok(Step::Found(depth));
            }
            depth += 1;
            Ok(read::inode(view, at)?.map_or(Step::End, |inode| Step::Up(inode.parent)))
        })?;
        found.extend(end.found().filter(|depth| *depth > 0).map(|depth| (holder, depth)));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(QueryResult::UploadHolders { found, next })
}
