//! Sets the replication factors of directories, and creates and removes the corresponding pools.

use cairn_proto::ids::{InodeId, PoolId};

use super::conversion;
use crate::namespace::feature_level::Feature;
use crate::namespace::keys::{self, Counter, Table};
use crate::namespace::records::Number;
use crate::namespace::state::State;
use crate::namespace::{folder_pools, read};
use crate::storage::StorageError;

/// Sets or clears a directory's own replication factor. Does nothing if the directory no longer exists.
pub(crate) fn set_replicas(
    state: &mut State<'_, '_>,
    directory: InodeId,
    replicas: Option<u8>,
) -> Result<(), StorageError> {
    let is_directory = read::inode(state.view(), directory)?.is_some_and(|inode| inode.is_directory());
    let is_possible = replicas.is_none_or(|replicas| PoolId::with_replicas(replicas).replicas().is_some());
    if !is_directory || !is_possible || !state.features()?.has(Feature::DirectoryPools) {
        return Ok(());
    }
    let before = folder_pools::pool_of(state.view(), directory)?;
    forget(state, directory)?;
    if let Some(replicas) = replicas {
        state.put(keys::folder_replicas(directory), &Number(replicas.into()));
    }
    let pool = folder_pools::pool_of(state.view(), directory)?;
    if let Some(replicas) = pool.and_then(PoolId::replicas) {
        let pools = read::counter(state.view(), Counter::FolderPools, 0)?;
        state.set_counter(Counter::FolderPools, pools | 1 << replicas);
    }
    if pool != before {
        conversion::queue(state, true, directory);
    }
    Ok(())
}

/// Clears a directory's own replication factor, on request or because the directory is removed.
pub(super) fn forget(state: &mut State<'_, '_>, directory: InodeId) -> Result<(), StorageError> {
    if folder_pools::own_replicas(state.view(), directory)?.is_some() {
        state.delete(keys::folder_replicas(directory));
        conversion::queue_orphans(state);
    }
    Ok(())
}

/// Removes a directory pool from the partition table, unless it is in use. Later commits to that pool are rejected.
pub(crate) fn remove_pool(state: &mut State<'_, '_>, pool: PoolId) -> Result<(), StorageError> {
    let pools = read::counter(state.view(), Counter::FolderPools, 0)?;
    let bit = pool.replicas().map_or(0, |replicas| 1 << replicas);
    if pools & bit == 0 || !folder_pools::is_unused(state.view(), pool)? {
        return Ok(());
    }
    state.set_counter(Counter::FolderPools, pools & !bit);
    for key in read::keys_of(state.view(), keys::of_pool(Table::PartitionRows, pool))? {
        state.delete(key);
    }
    state.next(Counter::TableEpoch, 0).map(drop)
}
