//! Finds the differences between two snapshots of a directory. They are among the old versions that ended between the
//! snapshots, so the work depends on the number of changes and not on the size of the directory.

use std::ops::ControlFlow;

use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::protocol::snapshot_changes::{
    ChangeCursor, ChangePage, ChangedEntry, ChangedInode, Comparison, Location, NamedInode,
};
use cairn_proto::tunables::tunables;

use super::reads::fix_access_time;
use super::subtree_cache::SubtreeCache;
use super::view::SnapshotView;
use crate::ancestry;
use crate::fault::{Fault, corrupt};
use crate::keys::{self, ALL_SNAPSHOTS, KeyFields, Table};
use crate::read::{self, Direction};
use crate::records::{self, Number, OrderedEntry};
use crate::storage::{ReadView, StorageError};

/// Returns a page of the changes between two snapshots, for a client that is confined to `granted`.
pub fn page(
    (live, cache): (&dyn ReadView, &SubtreeCache),
    granted: InodeId,
    comparison: Comparison,
    from: ChangeCursor,
) -> Result<Result<ChangePage, FsError>, StorageError> {
    Fault::split(read_page((live, cache), granted, comparison, from))
}

/// Returns the location of each inode in the subtree of `top`, or `None` for an inode that is not in the subtree.
pub fn locate(
    (live, cache): (&dyn ReadView, &SubtreeCache),
    granted: InodeId,
    (snapshot, top): (SnapshotId, InodeId),
    inodes: &[InodeId],
) -> Result<Result<Vec<Option<Location>>, FsError>, StorageError> {
    let locate = || {
        let subtree = Subtree::of((live, cache), snapshot, top, granted)?;
        inodes.iter().map(|inode| Ok(subtree.locate(*inode)?)).collect()
    };
    Fault::split(locate())
}

fn read_page(
    (live, cache): (&dyn ReadView, &SubtreeCache),
    granted: InodeId,
    Comparison { older, newer, top }: Comparison,
    from: ChangeCursor,
) -> Result<ChangePage, Fault> {
    let before = Subtree::of((live, cache), older, top, granted)?;
    let after = Subtree::of((live, cache), newer, top, granted)?;
    if older > newer || before.view.directory() != after.view.directory() {
        return Err(FsError::Invalid.into());
    }
    let history = if from.is_shared { ALL_SNAPSHOTS } else { before.view.directory() };
    let inode = InodeId(from.inode);
    let key = from.cookie.map_or_else(|| keys::inode(inode), |cookie| keys::entry_order(inode, cookie));
    let start = keys::history_by_end(history, from.end, &key).max(keys::history_by_end(history, older.0 + 1, &[]));
    let end = keys::history_by_end(history, newer.0 + 1, &[]);
    let next = (!from.is_shared).then(|| ChangeCursor { is_shared: true, ..ChangeCursor::default() });
    let (mut page, mut examined, mut last_end) = (ChangePage { next, ..ChangePage::default() }, 0, 0);
    read::scan(live, (start.min(end.clone()), end), Direction::Forward, &mut |listing, value| {
        let (end, key) = keys::parse_history_by_end(listing)?;
        let record = inode_or_entry(key)?;
        // A cursor must not contain a name, which may lie outside the grant. A page therefore ends only before an inode,
        // before an entry that is identified by its cookie, or between two commands.
        if examined >= tunables().change_page_records && (record.is_some() || end.0 != last_end) {
            let (inode, cookie) = record.map_or((0, None), |(inode, cookie)| (inode.0, cookie));
            page.next = Some(ChangeCursor { is_shared: from.is_shared, end: end.0, inode, cookie });
            return Ok(ControlFlow::Break(()));
        }
        (examined, last_end) = (examined + 1, end.0);
        match record {
            Some(_) if records::decode::<Number>(value)?.0 > older.0 => {}
            Some((inode, None)) => page.inodes.extend(changed_inode(&before, &after, inode)?),
            Some((directory, Some(cookie)))
                if before.has_directory(directory)? && after.has_directory(directory)? =>
            {
                let (older, newer) = (before.entry(directory, cookie)?, after.entry(directory, cookie)?);
                let older = older.filter(|older| Some(older) != newer.as_ref());
                page.entries.extend(older.map(|older| ChangedEntry { directory, older, newer }));
            }
            Some(_) | None => {}
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}

/// Returns the number in the key of an inode, or the directory and the cookie in the key of an ordered entry.
fn inode_or_entry(key: &[u8]) -> Result<Option<(InodeId, Option<u64>)>, StorageError> {
    let (mut fields, is_entry) = (KeyFields::of(key), keys::is_in(Table::EntryOrder, key));
    if !is_entry && !keys::is_in(Table::Inode, key) {
        return Ok(None);
    }
    Ok(Some((InodeId(fields.u64()?), is_entry.then(|| fields.u64()).transpose()?)))
}

fn changed_inode(before: &Subtree<'_>, after: &Subtree<'_>, id: InodeId) -> Result<Option<ChangedInode>, StorageError> {
    let Some((newer, _)) = after.describe(id)? else { return Ok(None) };
    Ok(before.describe(id)?.map(|(older, last_cookie)| ChangedInode { older, newer, last_cookie }))
}

/// The subtree of a directory in a snapshot.
struct Subtree<'v> {
    view: SnapshotView<'v>,
    top: InodeId,
}

type Described = ((Attributes, Location), u64);

impl<'v> Subtree<'v> {
    fn of(
        (live, cache): (&'v dyn ReadView, &'v SubtreeCache),
        snapshot: SnapshotId,
        top: InodeId,
        granted: InodeId,
    ) -> Result<Self, Fault> {
        match SnapshotView::open(live, snapshot)?.map(|view| view.with_cache(cache)) {
            Some(view) if view.is_visible(top, granted)? => {
                read::directory(&view, top)?;
                Ok(Self { view, top })
            }
            _ => Err(FsError::Stale.into()),
        }
    }

    fn has_directory(&self, directory: InodeId) -> Result<bool, StorageError> {
        self.view.lay_within(directory, self.top)
    }

    fn locate(&self, id: InodeId) -> Result<Option<Location>, StorageError> {
        if id == self.top {
            return Ok(Some(Location::Top));
        }
        let Some((parent, cookie)) = ancestry::find_entry(&self.view, id, &mut |parent| self.has_directory(parent))?
        else {
            return Ok(None);
        };
        let entry = self.entry(parent, cookie)?;
        let entry = entry.ok_or_else(|| corrupt(format!("a snapshot lacks entry {cookie} of {parent}")))?;
        Ok(Some(Location::Entry { parent, name: entry.name }))
    }

    /// Returns the attributes, the location and the last cookie of an inode that lies in the subtree.
    fn describe(&self, id: InodeId) -> Result<Option<Described>, StorageError> {
        let Some(location) = self.locate(id)? else { return Ok(None) };
        let inode = read::named_inode(&self.view, id)?;
        let mut attributes = inode.attributes(id);
        fix_access_time(&mut attributes);
        Ok(Some(((attributes, location), inode.next_cookie.saturating_sub(1))))
    }

    fn entry(&self, directory: InodeId, cookie: u64) -> Result<Option<NamedInode>, StorageError> {
        let Some((_, entry)) = read::latest(&self.view, &keys::entry_order(directory, cookie))? else {
            return Ok(None);
        };
        let OrderedEntry { inode, kind, name } = entry;
        let name =
            Name::new(name).map_err(|_| corrupt(format!("directory {directory} contains an invalid file name")))?;
        Ok(Some(NamedInode { name, inode, kind }))
    }
}
