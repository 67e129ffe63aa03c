//! Lists a directory in the order of names, with the attributes and the label of each entry.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::QueryResult;
use cairn_proto::protocol::publication::ScannedName;
use cairn_proto::tunables::tunables;

use super::names::entries_in;
use crate::fault::Fault;
use crate::keys;
use crate::read::{self, Direction};
use crate::storage::ReadView;

pub(super) fn scan(view: &dyn ReadView, directory: InodeId, from: &[u8], limit: u32) -> Result<QueryResult, Fault> {
    if limit == 0 {
        return Err(FsError::Invalid.into());
    }
    read::directory(view, directory)?;
    // A page has half the usual number of entries, so that it fits into a message even with the largest labels.
    let limit = limit.min(tunables().server_page_entries.div_ceil(2)) as usize;
    let range = (keys::entry(directory, from), keys::end_of(&keys::entry(directory, b"")));
    let (found, end) = entries_in(view, directory, range, Direction::Forward, limit)?;
    let mut entries = Vec::with_capacity(found.len());
    for (name, inode) in found {
        let attributes = read::named_inode(view, inode)?.attributes(inode);
        entries.push(ScannedName { name, state: Some((attributes, read::label(view, &attributes)?)) });
    }
    Ok(QueryResult::Scanned { entries, end })
}
