//! Lists a directory in the order of names, with the attributes and the label of each entry.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::QueryResult;
use cairn_proto::protocol::publication::ScannedName;
use cairn_proto::tunables::tunables;

use crate::namespace::fault::{Fault, corrupt};
use crate::namespace::keys;
use crate::namespace::read::{self, Direction};
use crate::namespace::records::{self, Entry};
use crate::storage::ReadView;

pub(super) fn scan(view: &dyn ReadView, directory: InodeId, from: &[u8], limit: u32) -> Result<QueryResult, Fault> {
    if limit == 0 {
        return Err(FsError::Invalid.into());
    }
    read::directory(view, directory)?;
    // A page has half the usual number of entries, so that it fits into a message even with the largest labels.
    let limit = limit.min(tunables().server_page_entries.div_ceil(2)) as usize;
    let prefix = keys::entry(directory, b"");
    let (mut found, mut end) = (Vec::new(), true);
    read::scan(view, (keys::entry(directory, from), keys::end_of(&prefix)), Direction::Forward, &mut |key, value| {
        if found.len() == limit {
            end = false;
            return Ok(ControlFlow::Break(()));
        }
        let name = Name::new(key[prefix.len()..].to_vec())
            .map_err(|_| corrupt(format!("directory {directory} contains an invalid file name")))?;
        found.push((name, records::decode_versioned::<Entry>(value)?.1.inode));
        Ok(ControlFlow::Continue(()))
    })?;
    let mut entries = Vec::with_capacity(found.len());
    for (name, inode) in found {
        let attributes = read::named_inode(view, inode)?.attributes(inode);
        entries.push(ScannedName { name, state: Some((attributes, read::label(view, &attributes)?)) });
    }
    Ok(QueryResult::Scanned { entries, end })
}
