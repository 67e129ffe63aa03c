//! Which pool the blocks of a file belong to, and which files may have blocks of another one. Reads only.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use cairn_common::extent::{Extent, ExtentContent};
use cairn_common::ids::{InodeId, PoolId};

pub use super::cluster::pools;
use super::keys::{self, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{self, Cluster, Number};
use super::{access, file_map};
use crate::storage::{ReadView, StorageError};

/// Names of a file that have a say: each commit looks at them.
const NAMES_MAX: usize = 64;

/// Folders with a number of replicas of their own.
pub fn folders(view: &dyn ReadView) -> Result<Vec<(InodeId, u8)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::FolderReplicas, VOLUME), Direction::Forward, &mut |key, value| {
        all.push((InodeId(KeyFields::of(key).u64()?), records::decode::<Number>(value)?.0 as u8));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// The number of one folder, if it has its own.
pub(super) fn own_replicas(view: &dyn ReadView, folder: InodeId) -> Result<Option<u8>, StorageError> {
    Ok(read::plain::<Number>(view, &keys::folder_replicas(folder))?.map(|replicas| replicas.0 as u8))
}

/// The number of the nearest folder that has one, from this one upwards.
fn inherited(view: &dyn ReadView, mut folder: InodeId) -> Result<Option<u8>, StorageError> {
    for _ in 0..access::MAX_DEPTH {
        let own = own_replicas(view, folder)?;
        if own.is_some() || folder == InodeId::ROOT {
            return Ok(own);
        }
        folder = read::named_inode(view, folder)?.parent;
    }
    Ok(None)
}

/// The pool of a file, or of the files in a directory; of several names the one with the most replicas counts. None: it
/// lies nowhere.
pub fn pool_of(view: &dyn ReadView, id: InodeId) -> Result<Option<PoolId>, StorageError> {
    let (Some(inode), Some(cluster)) = (read::inode(view, id)?, read::plain::<Cluster>(view, &keys::cluster())?) else {
        return Ok(None);
    };
    let folders = match inode.is_directory() {
        true => vec![id],
        false => access::names_of(view, id, NAMES_MAX)?.into_iter().map(|(parent, _)| parent).collect(),
    };
    let mut most = None;
    for folder in folders {
        most = most.max(inherited(view, folder)?.or(Some(cluster.replicas)));
    }
    Ok(most
        .map(|replicas| if replicas == cluster.replicas { PoolId::DEFAULT } else { PoolId::with_replicas(replicas) }))
}

/// Whether no folder asks for a pool, and nothing is left to be done with blocks of it.
pub fn is_unused(view: &dyn ReadView, pool: PoolId) -> Result<bool, StorageError> {
    if folders(view)?.iter().any(|(_, replicas)| pool.replicas() == Some(*replicas)) {
        return Ok(false);
    }
    for table in [Table::Condemned, Table::Backref, Table::Unreferenced, Table::Repair] {
        if read::any(view, keys::of_pool(table, pool))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether anything waits for its conversion.
pub fn is_converting(view: &dyn ReadView) -> Result<bool, StorageError> {
    read::any(view, keys::table_range(Table::Conversion, VOLUME))
}

/// Directories or files that wait for it, by number, from one on.
pub fn queued(
    view: &dyn ReadView,
    directories: bool,
    from: InodeId,
    most: usize,
) -> Result<Vec<InodeId>, StorageError> {
    let (mut inodes, (_, to)) = (Vec::new(), keys::conversions(directories));
    read::scan(view, (keys::conversion(directories, from), to), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        fields.u8()?;
        inodes.push(InodeId(fields.u64()?));
        Ok(if inodes.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(inodes)
}

/// Where the blocks of a file are to be.
pub(super) struct Target {
    pub(super) pool: PoolId,
    /// Blocks of these stay where they are, too.
    tolerated: BTreeSet<PoolId>,
}

impl Target {
    /// Nobody knows which folder an open file without a name was in. Its blocks stay as long as any folder asks for their
    /// pool; then they go to that of the root. None: there is no cluster.
    pub(super) fn of(view: &dyn ReadView, id: InodeId) -> Result<Option<Self>, StorageError> {
        if let Some(pool) = pool_of(view, id)? {
            return Ok(Some(Self { pool, tolerated: BTreeSet::new() }));
        }
        let asked = folders(view)?.into_iter().map(|(_, replicas)| PoolId::with_replicas(replicas));
        let tolerated = asked.chain([PoolId::DEFAULT]).collect();
        Ok(pool_of(view, InodeId::ROOT)?.map(|pool| Self { pool, tolerated }))
    }

    /// The pool of an extent's block, if that is not to be there.
    pub(super) fn wrong_pool(&self, extent: &Extent) -> Option<PoolId> {
        let ExtentContent::Block(reference) = &extent.content else { return None };
        Some(reference.block.pool).filter(|pool| *pool != self.pool && !self.tolerated.contains(pool))
    }
}

/// The next step of a file's conversion.
pub struct Misplaced {
    /// Where its blocks belong.
    pub pool: PoolId,
    /// Extents whose blocks are elsewhere.
    pub extents: Vec<Extent>,
    /// From this offset on the file was not looked at.
    pub rest: Option<u64>,
}

/// Looks at extents of a queued file, as many as are left of a step. None: there is nothing to do for the file.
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
