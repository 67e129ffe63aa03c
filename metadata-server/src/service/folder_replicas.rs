//! Handles the requests about the storage classes of directories, which include their replication factors.
//! Administrators set them, and clients query them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use cairn_proto::ids::{InodeId, PoolId, RequestId};
use cairn_proto::limits::MAX_REPLICAS;
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::folder_replicas::{MAX_FOLDERS, ReplicasReport};
use cairn_proto::storage_class::StorageClass;

use crate::errors::{invalid, unavailable};
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::planner;
use crate::leader::replication::drain;
use crate::leader::replication::pool_use::{PoolUse, root_class};
use crate::namespace::command::Action;
use crate::namespace::{ancestry, folder_pools, waiting_blocks};
use crate::storage::{ReadView, StorageError};

/// The maximum number of queued files, and of queued directories, that a report counts.
const COUNTED_MAX: usize = 100_000;

/// Sets the replication factor of a directory, or removes its class.
pub(super) async fn set_replicas(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    folder: InodeId,
    replicas: Option<u8>,
) -> Result<(), ServiceError> {
    if let Some(replicas) = replicas.filter(|replicas| !(1..=MAX_REPLICAS).contains(replicas)) {
        return Err(invalid(format!("the replication factor must be between 1 and {MAX_REPLICAS}, not {replicas}")));
    }
    set(context, leader, request, folder, replicas.map(StorageClass::with_replicas)).await
}

/// Sets or removes the storage class of a directory.
pub(super) async fn set(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    folder: InodeId,
    class: Option<StorageClass>,
) -> Result<(), ServiceError> {
    let action = class_action(context, leader, folder, class).await?;
    planner::carry_out(context, leader, request, vec![action]).await
}

/// Returns the action that sets or removes a class, or an error if the cluster cannot have that class.
pub(super) async fn class_action(
    context: &Context,
    leader: &Leader,
    folder: InodeId,
    class: Option<StorageClass>,
) -> Result<Action, ServiceError> {
    let (new_kind, default) = (class.filter(|class| class.pool.needs_classes()), leader.cluster.replicas);
    if !class.is_none_or(StorageClass::is_valid) {
        return Err(invalid("the storage class is not valid: a delay needs an erasure code or a disk label"));
    }
    let folders = folder_pools::directories_with_classes(&*context.group.view()).map_err(broken)?;
    if class.is_some() && folders.iter().filter(|(other, _)| *other != folder).count() >= MAX_FOLDERS {
        return Err(invalid(format!(
            "the limit of {MAX_FOLDERS} directories with their own replication factor or storage class is reached; \
             set it on a common parent directory instead"
        )));
    }
    if let Some(class) = class.filter(|class| class.last_pool(default) != PoolId::DEFAULT) {
        check_disks(context, leader, class)?;
    } else if (class.is_some() || folder == InodeId::ROOT) && !PoolUse::now(context).await?.contains(PoolId::DEFAULT) {
        // While the default pool was unused, drains may have left it too few servers.
        check_disks(context, leader, StorageClass::with_replicas(default))?;
    }
    Ok(match new_kind {
        Some(class) => Action::SetClass { directory: folder, class },
        None => Action::SetReplicas { folder, replicas: class.and_then(|class| class.pool.replicas()) },
    })
}

fn check_disks(context: &Context, leader: &Leader, class: StorageClass) -> Result<(), ServiceError> {
    let (disks, table) = (drain::placement_disks(context, leader)?, context.partition_table()?);
    let (default, label) = (leader.cluster.replicas, class.pool.label());
    let usable = disks.iter().filter(|disk| disk.weight > 0 && (label.is_none() || disk.label == label));
    let (servers, needed) = (usable.map(|disk| disk.node).collect::<BTreeSet<_>>().len(), class.pool.width(default));
    if servers < needed.into() {
        let (word, part) = (DiskLabel::word(label), class.pool.code().map_or("replica", |_| "shard"));
        return Err(invalid(match label {
            None => format!(
                "each {part} needs its own chunk server, so this class needs {needed} servers that accept data, but the \
                 cluster has {servers}; add chunk servers first"
            ),
            Some(_) => format!(
                "this class needs {needed} chunk servers with a disk labelled {word}, but the cluster has {servers}; \
                 label more disks with `cairnctl disk label` first"
            ),
        }));
    }
    if table.rows.is_empty() {
        return Err(unavailable(
            "the cluster has no storage for blocks yet; `cairnctl status` shows what it is waiting for",
        ));
    }
    // The size of the partition table is limited. The table must have space for a new pool's owner lists twice: once
    // for the disks that own each partition, and once for the disks to which a partition may move.
    let new = BTreeSet::from([class.first_pool(default), class.last_pool(default)])
        .into_iter()
        .filter(|pool| !table.contains(*pool));
    if table.capacity_for_owners(disks.len()) < new.map(|pool| 2 * table.capacity_needed_by_pool(pool)).sum() {
        return Err(invalid(
            "the partition table has no space for another replication factor or storage class; choose one that other \
             directories already use, or wait until no partitions are moving",
        ));
    }
    Ok(())
}

/// Returns the paths of the directories that have their own class, in order.
pub(super) fn paths_with_classes(view: &dyn ReadView) -> Result<Vec<(Vec<u8>, StorageClass)>, StorageError> {
    let mut paths = Vec::new();
    for (directory, class) in folder_pools::directories_with_classes(view)? {
        paths.extend(ancestry::path_of(view, directory)?.map(|path| (path, class)));
    }
    paths.sort();
    Ok(paths)
}

/// Returns the directories that have their own class with its equivalent in replicas, and the progress of converting their data.
pub(super) async fn report(context: &Context, leader: &Leader) -> Result<ReplicasReport, ServiceError> {
    let view = context.fresh_view().await?;
    let (default, now) = (leader.cluster.replicas, waiting_blocks::seconds(context.group.clock().now()));
    let (root, folders, pending) = read_state(move || {
        let folders = paths_with_classes(&*view)?.into_iter().map(|(path, class)| (path, class.pool.copies(default)));
        let queued = |directories| folder_pools::queued(&*view, directories, InodeId(0), COUNTED_MAX);
        let due = waiting_blocks::due(&*view, None, now, COUNTED_MAX)?.into_iter().map(|entry| entry.inode);
        let files: BTreeSet<InodeId> = due.chain(queued(false)?).collect();
        Ok((root_class(&*view, default)?, folders.collect(), (queued(true)?.len() + files.len()) as u64))
    })
    .await?;
    let waits_for = leader.conversion.obstacle().filter(|_| pending > 0).map(|obstacle| obstacle.to_string());
    let converted_bytes = leader.conversion.bytes.load(Ordering::Relaxed);
    Ok(ReplicasReport { default: root.pool.copies(default), folders, pending, converted_bytes, waits_for })
}

/// Finds the first of `inodes` that is inside the directory `granted`, and returns the pool of that inode.
/// A file that is in no directory gets the fallback pool.
pub(super) fn pool_of(context: &Context, granted: InodeId, inodes: &[InodeId]) -> Result<PoolId, ServiceError> {
    let view = context.group.view();
    for inode in inodes {
        if let Some(pool) = folder_pools::pool_of(&*view, *inode).map_err(broken)?
            && ancestry::lies_within(&*view, *inode, granted).map_err(broken)?
        {
            return Ok(pool);
        }
    }
    Ok(context.partition_table()?.fallback_pool())
}
