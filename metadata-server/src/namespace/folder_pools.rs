//! Read-only queries for the pool in which a file's blocks belong, and for files that may have blocks in another pool.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, PoolId};

pub use super::cluster::pools;
use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{self, Cluster, Number};
use super::{ancestry, file_map};
use crate::storage::{ReadView, StorageError};

/// The maximum number of hard links that are considered when a file's pool is determined. Every commit examines these
/// links.
const NAMES_MAX: usize = 64;

/// Returns the directories that have their own replication factor.
pub fn directories_with_replicas(view: &dyn ReadView) -> Result<Vec<(InodeId, u8)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::FolderReplicas, VOLUME), Direction::Forward, &mut |key, value| {
        all.push((InodeId(KeyFields::of(key).u64()?), records::decode::<Number>(value)?.0 as u8));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns a directory's own replication factor, if it has one.
pub(super) fn own_replicas(view: &dyn ReadView, directory: InodeId) -> Result<Option<u8>, StorageError> {
    Ok(read::plain::<Number>(view, &keys::folder_replicas(directory))?.map(|replicas| replicas.0 as u8))
}

/// Returns the pool of a file, or of the files in a directory. For a file with several hard links, the highest
/// replication factor applies. Returns `None` if the inode is not in any directory.
pub fn pool_of(view: &dyn ReadView, id: InodeId) -> Result<Option<PoolId>, StorageError> {
    let (Some(inode), Some(cluster)) = (read::inode(view, id)?, read::plain::<Cluster>(view, &keys::cluster())?) else {
        return Ok(None);
    };
    let directories = match inode.is_directory() {
        true => vec![id],
        false => ancestry::entries_of(view, id, NAMES_MAX)?.into_iter().map(|(parent, _)| parent).collect(),
    };
    let mut highest = None;
    for directory in directories {
        let inherited = ancestry::search(view, directory, |at| own_replicas(view, at))?.found();
        highest = highest.max(inherited.or(Some(cluster.replicas)));
    }
    Ok(highest
        .map(|replicas| if replicas == cluster.replicas { PoolId::DEFAULT } else { PoolId::with_replicas(replicas) }))
}

/// Returns whether a pool is unused: no directory requires the pool, and none of the pool's blocks is referenced or
/// awaits deletion or repair.
pub fn is_unused(view: &dyn ReadView, pool: PoolId) -> Result<bool, StorageError> {
    if directories_with_replicas(view)?.iter().any(|(_, replicas)| pool.replicas() == Some(*replicas)) {
        return Ok(false);
    }
    for table in [Table::Condemned, Table::Backref, Table::Unreferenced, Table::Repair] {
        if read::any(view, keys::of_pool(table, pool))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether any file or directory is waiting for conversion.
pub fn is_converting(view: &dyn ReadView) -> Result<bool, StorageError> {
    read::any(view, keys::table_range(Table::Conversion, VOLUME))
}

/// Returns up to `limit` directories or files that are waiting for conversion, in inode order starting at `from`.
pub fn queued(
    view: &dyn ReadView,
    directories: bool,
    from: InodeId,
    limit: usize,
) -> Result<Vec<InodeId>, StorageError> {
    let (mut inodes, (_, to)) = (Vec::new(), keys::conversions(directories));
    read::scan(view, (keys::conversion(directories, from), to), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        fields.u8()?;
        inodes.push(InodeId(fields.u64()?));
        Ok(if inodes.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(inodes)
}

/// The pool in which the blocks of a file belong.
pub(super) struct Target {
    pub(super) pool: PoolId,
    /// Other pools in which the file's blocks may stay without being converted.
    tolerated: BTreeSet<PoolId>,
}

impl Target {
    /// Returns the target pool of a file, or `None` if the cluster is not initialized. An open, unlinked file has no
    /// directory from which to take a pool. The blocks of such a file stay in their current pool. They move to the root
    /// directory's pool only when no directory uses their current pool any more.
    pub(super) fn of(view: &dyn ReadView, id: InodeId) -> Result<Option<Self>, StorageError> {
        if let Some(pool) = pool_of(view, id)? {
            return Ok(Some(Self { pool, tolerated: BTreeSet::new() }));
        }
        let required =
            directories_with_replicas(view)?.into_iter().map(|(_, replicas)| PoolId::with_replicas(replicas));
        let tolerated = required.chain([PoolId::DEFAULT]).collect();
        Ok(pool_of(view, InodeId::ROOT)?.map(|pool| Self { pool, tolerated }))
    }

    /// Returns the pool of an extent's block if the block must move to another pool.
    pub(super) fn wrong_pool(&self, extent: &Extent) -> Option<PoolId> {
        let ExtentContent::Block(reference) = &extent.content else { return None };
        Some(reference.block.pool).filter(|pool| *pool != self.pool && !self.tolerated.contains(pool))
    }
}

/// The next step of a file's conversion.
pub struct Misplaced {
    /// The pool in which the file's blocks belong.
    pub pool: PoolId,
    /// The extents whose blocks are in another pool.
    pub extents: Vec<Extent>,
    /// The offset at which the next step must continue examining the file.
    pub rest: Option<u64>,
}

/// Finds the extents of a queued file whose blocks are in the wrong pool. Examines at most `left` extents, and reduces
/// `left` by the number examined. Returns `None` if there is nothing to do for the file.
pub fn misplaced(view: &dyn ReadView, id: InodeId, left: &mut usize) -> Result<Option<Misplaced>, StorageError> {
    let from = read::plain::<Number>(view, &keys::conversion(false, id))?;
    let (Some(Number(from)), Some(inode), Some(target)) = (from, read::inode(view, id)?, Target::of(view, id)?) else {
        return Ok(None);
    };
    let (mut extents, end) = file_map::some_touching(view, id, &inode, (from, u64::MAX), *left)?;
    *left -= extents.len();
    extents.retain(|extent| target.wrong_pool(extent).is_some());
    Ok(Some(Misplaced { pool: target.pool, extents, rest: (end < u64::MAX).then_some(end) }))
}
