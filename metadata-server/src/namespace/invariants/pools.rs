//! Checks that every block is in the pool of its file or is queued for conversion.

use cairn_proto::ids::{InodeId, PoolId};

use super::{Findings, each, each_versioned};
use crate::namespace::keys::{self, Table};
use crate::namespace::records::{Inode, Marker, Number};
use crate::namespace::{file_map, folder_pools, read};
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let pools = folder_pools::pools(view)?;
    let exists = |pool: PoolId| pool == PoolId::DEFAULT || pools.contains(&pool);
    for (directory, replicas) in folder_pools::directories_with_replicas(view)? {
        findings.expect(folder_pools::pool_of(view, directory)?.is_some_and(exists), || {
            format!(
                "directory {directory} has replication factor {replicas}, but the directory or its pool does not \
                 exist"
            )
        });
    }
    each::<Marker>(view, Table::Backref, &mut |mut key, _| {
        let block = key.block()?;
        findings.expect(exists(block.pool), || format!("{block} is in use, but its pool does not exist"));
        Ok(())
    })?;
    if pools.is_empty() || read::any(view, keys::conversions(true))? {
        return Ok(());
    }
    each_versioned::<Inode>(view, Table::Inode, &mut |mut key, _, inode| {
        let id = InodeId(key.u64()?);
        let Some(target) = folder_pools::Target::of(view, id)? else { return Ok(()) };
        let queued = read::plain::<Number>(view, &keys::conversion(false, id))?.map_or(u64::MAX, |from| from.0);
        for extent in file_map::touching(view, id, &inode, (0, queued))? {
            findings.expect(target.wrong_pool(&extent).is_none(), || {
                format!("file {id} belongs to pool {}, but no conversion is pending for {extent:?}", target.pool)
            });
        }
        Ok(())
    })
}
