//! Sets the storage classes of directories, and creates and removes the corresponding pools.

use cairn_proto::ids::{InodeId, PoolId};
use cairn_proto::limits::MAX_REPLICAS;
use cairn_proto::storage_class::StorageClass;

use super::conversion;
use crate::keys::{self, Counter, Table};
use crate::migrate::rules::Rule;
use crate::records::Number;
use crate::state::State;
use crate::storage::StorageError;
use crate::{folder_pools, read};

/// Does the same as [`set_class`] for a class that has only a replication factor.
pub(crate) fn set_replicas(
    state: &mut State<'_, '_>,
    directory: InodeId,
    replicas: Option<u8>,
) -> Result<(), StorageError> {
    match replicas.is_none_or(|replicas| (1..=MAX_REPLICAS).contains(&replicas)) {
        true => set_class(state, directory, replicas.map(StorageClass::with_replicas)),
        false => Ok(()),
    }
}

/// Sets or clears a directory's own storage class. Does nothing if the directory no longer exists.
pub(crate) fn set_class(
    state: &mut State<'_, '_>,
    directory: InodeId,
    class: Option<StorageClass>,
) -> Result<(), StorageError> {
    let is_directory = read::inode(state.view(), directory)?.is_some_and(|inode| inode.is_directory());
    let needs_classes = class.is_some_and(|class| class.pool.needs_classes());
    if !is_directory || !class.is_none_or(StorageClass::is_valid) {
        return Ok(());
    }
    let before = folder_pools::class_of(state.view(), directory)?;
    forget(state, directory)?;
    if let Some(class) = class {
        state.put(keys::folder_replicas(directory), &Number(folder_pools::number_of(class)));
    }
    let (class, default) =
        (folder_pools::class_of(state.view(), directory)?, folder_pools::default_replicas(state.view())?);
    let bits = class.map_or(0, |class| bit_of(class.first_pool(default)) | bit_of(class.last_pool(default)));
    if bits != 0 {
        let pools = read::counter(state.view(), Counter::FolderPools, 0)?;
        state.set_counter(Counter::FolderPools, pools | bits);
    }
    // The scan of an ancestor skips this directory from now on, although its blocks may not have the inherited class yet.
    let may_be_skipped = state.follows(Rule::UnscannedClasses)? && folder_pools::is_scanning(state.view())?;
    // Setting a class again converts the waiting blocks that are as old as its delay.
    if class != before || needs_classes || may_be_skipped {
        conversion::queue(state, true, directory);
    }
    Ok(())
}

/// Returns the bit that represents a directory pool in the set of pools, or 0 for any other pool.
fn bit_of(pool: PoolId) -> u64 {
    PoolId::directory_pools().find(|(_, other)| *other == pool).map_or(0, |(bit, _)| 1 << bit)
}

/// Clears a directory's own storage class, on request or because the directory is removed.
pub(super) fn forget(state: &mut State<'_, '_>, directory: InodeId) -> Result<(), StorageError> {
    if folder_pools::own_class(state.view(), directory)?.is_some() {
        state.delete(keys::folder_replicas(directory));
        conversion::queue_orphans(state);
    }
    Ok(())
}

/// Removes a directory pool from the partition table, unless it is in use. Later commits to that pool are rejected.
pub(crate) fn remove_pool(state: &mut State<'_, '_>, pool: PoolId) -> Result<(), StorageError> {
    let pools = read::counter(state.view(), Counter::FolderPools, 0)?;
    let bit = bit_of(pool);
    if pools & bit == 0 || !folder_pools::is_unused(state.view(), pool)? {
        return Ok(());
    }
    state.set_counter(Counter::FolderPools, pools & !bit);
    for part in pool.parts() {
        read::keys_of(state.view(), keys::of_pool(Table::PartitionRows, part))?
            .into_iter()
            .for_each(|key| state.delete(key));
    }
    state.next(Counter::TableEpoch, 0).map(drop)
}
