//! Read-only queries for the storage class of a file, and for files that may have blocks in the wrong pool.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{InodeId, PoolId};
use cairn_proto::storage_class::StorageClass;
use cairn_proto::tunables::tunables;

pub use super::cluster::pools;
use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{self, Cluster, Number};
use super::{ancestry, file_map};
use crate::storage::{ReadView, StorageError};

/// The maximum number of hard links that are considered when a file's pool is determined. Every commit examines these
/// links.
const NAMES_MAX: usize = 64;

/// The bits of a stored class that hold the number of its pool. The bits above them hold its delay, so a class that has
/// only a replication factor is stored as that factor.
const POOL_BITS: u32 = 8;

/// Returns the stored form of a class.
pub(super) fn number_of(class: StorageClass) -> u64 {
    u64::from(class.after_s) << POOL_BITS | u64::from(class.pool.0 - PoolId::with_replicas(0).0)
}

/// Returns the class that has this stored form.
pub(super) fn class_from(number: u64) -> StorageClass {
    let pool = PoolId(PoolId::with_replicas(0).0 + (number % (1 << POOL_BITS)) as u16);
    StorageClass { pool, after_s: (number >> POOL_BITS) as u32 }
}

/// Returns the directories that have their own storage class.
pub fn directories_with_classes(view: &dyn ReadView) -> Result<Vec<(InodeId, StorageClass)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::FolderReplicas, VOLUME), Direction::Forward, &mut |key, value| {
        all.push((InodeId(KeyFields::of(key).u64()?), class_from(records::decode::<Number>(value)?.0)));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns a directory's own storage class, if it has one.
pub(super) fn own_class(view: &dyn ReadView, directory: InodeId) -> Result<Option<StorageClass>, StorageError> {
    Ok(read::plain::<Number>(view, &keys::folder_replicas(directory))?.map(|number| class_from(number.0)))
}

/// Returns the replication factor of the default pool, or 0 if the cluster is not initialized.
pub(super) fn default_replicas(view: &dyn ReadView) -> Result<u8, StorageError> {
    Ok(read::plain::<Cluster>(view, &keys::cluster())?.map_or(0, |cluster| cluster.replicas))
}

/// Returns the class of a file, or of the files in a directory. For a file with several hard links, the class that
/// tolerates the most failures applies. Returns `None` if the inode is not in any directory.
pub fn class_of(view: &dyn ReadView, id: InodeId) -> Result<Option<StorageClass>, StorageError> {
    let (Some(inode), default @ 1..) = (read::inode(view, id)?, default_replicas(view)?) else { return Ok(None) };
    let directories = match inode.is_directory() {
        true => vec![id],
        false => ancestry::entries_of(view, id, NAMES_MAX)?.into_iter().map(|(parent, _)| parent).collect(),
    };
    let mut safest = None;
    for directory in directories {
        let inherited = ancestry::search(view, directory, |at| own_class(view, at))?.found();
        let class = inherited.unwrap_or(StorageClass::with_replicas(default));
        safest = safest.max(Some((class.pool.copies(default), class)));
    }
    Ok(safest.map(|(_, class)| class))
}

/// Returns the pool in which clients store the full blocks of a file, or of the files in a directory.
pub fn pool_of(view: &dyn ReadView, id: InodeId) -> Result<Option<PoolId>, StorageError> {
    let default = default_replicas(view)?;
    Ok(class_of(view, id)?.map(|class| class.write_pool(default)))
}

/// Returns the default pool and the pools of the directories' classes.
pub(super) fn required_pools(view: &dyn ReadView) -> Result<BTreeSet<PoolId>, StorageError> {
    let default = default_replicas(view)?;
    let of_class = |(_, class): (InodeId, StorageClass)| [class.first_pool(default), class.last_pool(default)];
    Ok(directories_with_classes(view)?.into_iter().flat_map(of_class).chain([PoolId::DEFAULT]).collect())
}

/// Returns whether a pool is unused: no directory requires the pool, and none of the pool's blocks is referenced or
/// awaits deletion or repair.
pub fn is_unused(view: &dyn ReadView, pool: PoolId) -> Result<bool, StorageError> {
    // Defragmentation stores the data of a coded pool as replicas first.
    let default = default_replicas(view)?;
    let is_served = |coded: PoolId| coded.code().is_some() && coded.replicated(default) == pool;
    if required_pools(view)?.contains(&pool) || pools(view)?.into_iter().any(is_served) {
        return Ok(false);
    }
    let of_blocks = [Table::Condemned, Table::Backref, Table::Unreferenced].map(|table| keys::of_pool(table, pool));
    for range in of_blocks.into_iter().chain(pool.parts().map(|part| keys::of_pool(Table::Repair, part))) {
        if read::any(view, range)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether any file or directory is waiting for conversion.
pub fn is_converting(view: &dyn ReadView) -> Result<bool, StorageError> {
    read::any(view, keys::table_range(Table::Conversion, VOLUME))
}

/// Returns whether any directory is waiting for conversion.
pub(crate) fn is_scanning(view: &dyn ReadView) -> Result<bool, StorageError> {
    read::any(view, keys::conversions(true))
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

/// The pools in which the blocks of a file belong.
pub(super) struct Target {
    /// The pool of the blocks that are too recent or too small for `last`.
    pub(super) first: PoolId,
    /// The pool in which the other blocks end up.
    pub(super) last: PoolId,
    /// The delay of the class, in seconds.
    pub(super) after_s: u32,
    /// Other pools in which the file's blocks may stay without being converted.
    tolerated: BTreeSet<PoolId>,
}

impl Target {
    /// Returns the target of a file, or `None` if the cluster is not initialized. An open, unlinked file has no
    /// directory from which to take a class. The blocks of such a file stay in their current pool. They move to the root
    /// directory's pools only when no directory uses their current pool any more.
    pub(super) fn of(view: &dyn ReadView, id: InodeId) -> Result<Option<Self>, StorageError> {
        let (class, tolerated) = match class_of(view, id)? {
            Some(class) => (Some(class), BTreeSet::new()),
            None => (class_of(view, InodeId::ROOT)?, required_pools(view)?),
        };
        let default = default_replicas(view)?;
        Ok(class.map(|class| Self {
            first: class.first_pool(default),
            last: class.last_pool(default),
            after_s: class.after_s,
            tolerated,
        }))
    }

    /// Returns whether blocks may be in a pool, at least for some time.
    pub(super) fn accepts(&self, pool: PoolId) -> bool {
        pool == self.first || pool == self.last || self.tolerated.contains(&pool)
    }

    /// Returns whether a block has yet to move to a last pool that differs from the first one.
    pub(super) fn is_awaited(&self, pool: PoolId, block_bytes: u32) -> bool {
        let is_suitable = self.last.code().is_none() || block_bytes >= tunables().coded_min_bytes;
        self.first != self.last && is_suitable && pool != self.last && !self.tolerated.contains(&pool)
    }

    /// Returns an extent's block if it [is awaited](Self::is_awaited).
    pub(super) fn awaited(&self, extent: &Extent) -> Option<BlockReference> {
        let ExtentContent::Block(reference) = extent.content else { return None };
        self.is_awaited(reference.block.pool, reference.block_length).then_some(reference)
    }

    /// Returns the pool of an extent's block if the block must move to the first pool.
    pub(super) fn wrong_pool(&self, extent: &Extent) -> Option<PoolId> {
        let ExtentContent::Block(reference) = &extent.content else { return None };
        Some(reference.block.pool).filter(|pool| !self.accepts(*pool) && self.awaited(extent).is_none())
    }
}

/// The next step of a file's conversion.
pub struct Misplaced {
    /// The pool in which the file's blocks belong.
    pub pool: PoolId,
    /// The extents whose blocks are in another pool.
    pub extents: Vec<Extent>,
    /// The extents whose blocks are converted through the queue of waiting blocks instead.
    pub awaited: Vec<Extent>,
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
    let awaited = extents.iter().filter(|extent| target.awaited(extent).is_some()).cloned().collect();
    extents.retain(|extent| target.wrong_pool(extent).is_some());
    Ok(Some(Misplaced { pool: target.first, extents, awaited, rest: (end < u64::MAX).then_some(end) }))
}
