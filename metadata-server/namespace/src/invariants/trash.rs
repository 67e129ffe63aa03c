//! Checks the trash: every entry must be queued for expiry and have its directory and its inode, a saved inode must
//! have all its records, and the totals must match.

use std::collections::BTreeMap;

use cairn_proto::ids::InodeId;

use super::{Findings, each, files};
use crate::keys::{self, Counter, Table};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Cluster, Marker, Opaque, TrashedInode, TrashedName};
use crate::storage::{ReadView, StorageError};
use crate::trash::index;

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let (totals, mut names) = (index::totals(view)?, BTreeMap::<InodeId, u64>::new());
    let is_used = read::plain::<Cluster>(view, &keys::cluster())?.is_some_and(|found| found.trash_keep_s.is_some());
    let has_stamps = Rule::Stamps.holds_in(view)?;
    let unstamped = if has_stamps { read::counter(view, Counter::LastUnstamped, 0)? } else { u64::MAX };
    each::<TrashedName>(view, Table::TrashEntry, &mut |key, entry| {
        let key = key.trash_entry()?;
        if key.id > unstamped
            && let Some(trashed) = index::trashed(view, entry.inode)?
        {
            let is_stamped = trashed.stamps.is_some_and(|stamps| stamps.last.id >= key.id);
            findings.expect(is_stamped, || format!("the inode of {key:?} lacks the stamp of that removal"));
        }
        *names.entry(entry.inode).or_default() += 1;
        let queued = read::plain::<Opaque>(view, &index::order_key(&key, &entry))?;
        let is_queued = queued.is_some_and(|queued| queued.0 == keys::trash_entry(&key));
        findings.expect(is_used && is_queued && key.id <= totals.last_id, || format!("{key:?} would never expire"));
        let has_parent = read::inode(view, key.parent)?.is_some() || index::holds(view, key.parent)?;
        findings.expect(has_parent, || format!("the directory of {key:?} neither exists nor is in the trash"));
        Ok(())
    })?;
    let (entries, mut queued, mut bytes) = (names.values().sum::<u64>(), 0_u64, 0_u128);
    each::<Opaque>(view, Table::TrashOrder, &mut |_, _| {
        queued += 1;
        Ok(())
    })?;
    each::<TrashedInode>(view, Table::TrashInode, &mut |mut key, trashed| {
        let id = InodeId(key.u64()?);
        let (found, exists) = (names.remove(&id).unwrap_or(0), read::inode(view, id)?.is_some());
        findings.expect(found == trashed.entries && exists == trashed.saved.is_none(), || {
            format!("inode {id} (present: {exists}) has {found} entries in the trash, which records {trashed:?}")
        });
        let last_id = trashed.stamps.map(|stamps| stamps.last.id);
        findings.expect(last_id <= Some(totals.last_id), || format!("inode {id} has lost a name in the future"));
        let Some(inode) = trashed.saved else { return Ok(()) };
        bytes += u128::from(inode.allocated);
        let is_garbage = read::raw(view, &keys::garbage(id))?.is_some();
        findings.expect(!is_garbage, || format!("inode {id} is in the trash but has a garbage record"));
        files::check_inode(view, findings, id, &inode)
    })?;
    for id in names.keys().filter(|id| **id != keys::NO_INODE) {
        findings.expect(false, || format!("the trash has entries for inode {id} but lacks its record"));
    }
    findings.expect((entries, queued, bytes) == (totals.entries, totals.entries, totals.bytes), || {
        format!("the trash has {entries} entries, {queued} queued entries and {bytes} bytes, but records {totals:?}")
    });
    each::<Marker>(view, Table::TrashExclusion, &mut |mut key, _| {
        let id = InodeId(key.u64()?);
        let exists = read::inode(view, id)?.is_some_and(|inode| inode.is_directory());
        findings.expect(is_used && exists, || format!("the exclusion of directory {id} from the trash is left over"));
        key.end()
    })
}
