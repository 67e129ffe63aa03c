//! Checks that every block is in the pool of its file or is queued for conversion.

use std::collections::BTreeSet;

use cairn_proto::ids::{InodeId, PoolId};

use super::{Findings, each, each_versioned};
use crate::keys::{self, Table};
use crate::records::{Inode, Marker, Number};
use crate::storage::{ReadView, StorageError};
use crate::{file_map, folder_pools, read, waiting_blocks};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let pools = folder_pools::pools(view)?;
    let exists = |pool: PoolId| pool == PoolId::DEFAULT || pools.contains(&pool);
    for (directory, class) in folder_pools::directories_with_classes(view)? {
        let is_placed = folder_pools::class_of(view, directory)?.is_some()
            && folder_pools::Target::of(view, directory)?
                .is_some_and(|target| exists(target.first) && exists(target.last));
        findings.expect(is_placed, || {
            format!("directory {directory} has the class {class}, but the directory or its pools do not exist")
        });
    }
    each::<Marker>(view, Table::Backref, &mut |mut key, _| {
        let block = key.block()?;
        findings.expect(exists(block.pool), || format!("{block} is in use, but its pool does not exist"));
        Ok(())
    })?;
    if pools.is_empty() || folder_pools::is_scanning(view)? {
        return Ok(());
    }
    let waiting = waiting_blocks::due(view, None, u64::MAX, usize::MAX)?.into_iter();
    let waiting: BTreeSet<_> = waiting.map(|entry| (entry.block, entry.inode)).collect();
    each_versioned::<Inode>(view, Table::Inode, &mut |mut key, _, inode| {
        let id = InodeId(key.u64()?);
        let Some(target) = folder_pools::Target::of(view, id)? else { return Ok(()) };
        let queued = read::plain::<Number>(view, &keys::conversion(false, id))?.map_or(u64::MAX, |from| from.0);
        for extent in file_map::touching(view, id, &inode, (0, queued))? {
            let is_queued = target.awaited(&extent).is_none_or(|used| waiting.contains(&(used.block, id)));
            findings.expect(target.wrong_pool(&extent).is_none() && is_queued, || {
                format!("file {id} belongs to pool {}, but no conversion is pending for {extent:?}", target.last)
            });
        }
        Ok(())
    })
}
