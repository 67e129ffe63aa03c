//! Divides the usage of a directory among users or groups. No record has these numbers, so a scan computes them.
//!
//! The scan follows the inode numbers and not the tree. It therefore meets a file once, however many names the file has
//! and wherever it moves, and one number is enough to continue it on any server.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::quotas::{OwnerKind, OwnerPage, Usage};
use cairn_proto::tunables::tunables;

use super::charges::UNCHARGED;
use super::rows;
use crate::ancestry::{self, Step};
use crate::keys::{self, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Inode};
use crate::storage::{ReadView, StorageError};

/// The number of directories that a page may visit for each inode that it may examine. The walks of a page end at the
/// first directory that an earlier one has visited, so only unrelated deep trees use this up.
const VISITS_PER_INODE: usize = 8;

/// Counts the inodes that follow the number `after`. Returns `None` if `top` is not a directory.
pub fn page(view: &dyn ReadView, top: InodeId, by: OwnerKind, after: u64) -> Result<Option<OwnerPage>, StorageError> {
    if !read::inode(view, top)?.is_some_and(|inode| inode.is_directory()) {
        return Ok(None);
    }
    let (limit, recount) = (tunables().server_page_entries as usize, rows::recount(view)?.unwrap_or_default());
    let (mut owners, mut examined, mut next) = (BTreeMap::<u32, Usage>::new(), 0, None);
    let mut known = BTreeMap::from([(top, true)]);
    let range = (keys::end_of(&keys::inode(InodeId(after))), keys::table_range(Table::Inode, VOLUME).1);
    read::scan(view, range, Direction::Forward, &mut |key, value| {
        let (id, (_, inode)) = (InodeId(KeyFields::of(key).u64()?), records::decode_versioned::<Inode>(value)?);
        let used = match inode.is_directory() {
            true => Usage { bytes: inode.xattr_bytes, inodes: (id != top).into() },
            false => rows::amount(&recount, id, &inode).usage(),
        };
        // The usage records also lead upwards from a removed directory in which a file is still open.
        let parent = |at| Ok(rows::get(view, at)?.map_or(Step::End, |row| Step::Up(row.parent)));
        if let Some(payer) = rows::payer(id, &inode).filter(|payer| *payer != UNCHARGED && used != Usage::default())
            && (top == InodeId::ROOT || ancestry::walk_once(payer, &mut known, parent)?)
        {
            let total = owners.entry(if by == OwnerKind::User { inode.uid } else { inode.gid }).or_default();
            *total = total.plus(used);
        }
        examined += 1;
        next = (examined == limit || known.len() > VISITS_PER_INODE * limit).then_some(id.0);
        Ok(if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let all = read::counter(view, Counter::Inodes, 0)?;
    Ok(Some(OwnerPage { owners: Vec::from_iter(owners), examined: examined as u64, all, next }))
}
