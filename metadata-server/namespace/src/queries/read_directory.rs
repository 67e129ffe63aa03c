//! Reads one page of a directory. Entries are ordered by their cookie, a number that identifies their position in the
//! listing. An entry keeps its cookie as long as the entry exists, and new entries receive larger cookies. If an entry
//! exists throughout a listing, the reader therefore sees that entry exactly once.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{DirectoryEntry, QueryResult};
use cairn_proto::tunables::tunables;

use crate::fault::{Fault, corrupt};
use crate::keys::{self, KeyFields};
use crate::read::{self, Direction};
use crate::records::{self, OrderedEntry};
use crate::storage::ReadView;

/// The fields of `Query::ReadDirectory`.
pub(super) struct Page {
    pub(super) inode: InodeId,
    pub(super) after: u64,
    pub(super) up_to: u64,
    pub(super) limit: u32,
    pub(super) attributes: bool,
}

pub(super) fn read_directory(view: &dyn ReadView, page: &Page) -> Result<QueryResult, Fault> {
    if page.limit == 0 {
        return Err(FsError::Invalid.into());
    }
    let directory = read::directory(view, page.inode)?;
    let limit = page.limit.min(tunables().server_page_entries) as usize;
    let (mut entries, mut end) = (Vec::new(), true);
    let from = keys::entry_order(page.inode, page.after.saturating_add(1));
    // In a snapshot, the limit keeps the scan from stepping over all the entries that were created later.
    let to = keys::end_of(&keys::entry_order(page.inode, page.up_to.min(directory.next_cookie - 1)));
    read::scan(view, (from, to), Direction::Forward, &mut |key, value| {
        if entries.len() == limit {
            end = false;
            return Ok(ControlFlow::Break(()));
        }
        let mut fields = KeyFields::of(key);
        fields.u64()?;
        let cookie = fields.u64()?;
        fields.end()?;
        let (_, OrderedEntry { inode, kind, name }) = records::decode_versioned(value)?;
        let name =
            Name::new(name).map_err(|_| corrupt(format!("directory {} contains an invalid file name", page.inode)))?;
        entries.push(DirectoryEntry { name, inode, kind, cookie, attributes: None });
        Ok(ControlFlow::Continue(()))
    })?;
    if page.attributes {
        for entry in &mut entries {
            entry.attributes = Some(read::named_inode(view, entry.inode)?.attributes(entry.inode));
        }
    }
    Ok(QueryResult::Entries { entries, end, last_cookie: directory.next_cookie - 1 })
}
