//! Handles the requests about per-directory replication factors. Administrators set and list the factors, and clients
//! query them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use cairn_proto::ids::{InodeId, PoolId, RequestId};
use cairn_proto::limits::MAX_REPLICAS;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::folder_replicas::{MAX_FOLDERS, ReplicasReport};

use super::compat;
use crate::errors::invalid;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::replication::drain;
use crate::namespace::command::Action;
use crate::namespace::feature_level::Feature;
use crate::namespace::{ancestry, folder_pools};
use crate::storage::{ReadView, StorageError};

/// The maximum number of queued files, and of queued directories, that a report counts.
const COUNTED_MAX: usize = 100_000;

/// Sets the replication factor of a directory, or removes the setting.
pub(super) async fn set(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    folder: InodeId,
    replicas: Option<u8>,
) -> Result<(), ServiceError> {
    context.require(Feature::DirectoryPools)?;
    let folders = folder_pools::directories_with_replicas(&*context.group.view()).map_err(broken)?;
    if replicas.is_some() && folders.iter().filter(|(other, _)| *other != folder).count() >= MAX_FOLDERS {
        return Err(invalid(format!(
            "the limit of {MAX_FOLDERS} directories with their own replication factor is reached; set the factor \
             on a common parent directory instead"
        )));
    }
    if let Some(replicas) = replicas.filter(|replicas| *replicas != leader.cluster.replicas) {
        check_disks(context, leader, replicas)?;
        compat::v1::check_absent(context, leader).await?;
    }
    context.group.propose(request, Action::SetReplicas { folder, replicas }).await?;
    leader.disks_changed.notify_one();
    Ok(())
}

fn check_disks(context: &Context, leader: &Leader, replicas: u8) -> Result<(), ServiceError> {
    if !(1..=MAX_REPLICAS).contains(&replicas) {
        return Err(invalid(format!("the replication factor must be between 1 and {MAX_REPLICAS}, not {replicas}")));
    }
    let (disks, table) = (drain::placement_disks(context, leader)?, context.partition_table()?);
    let servers = disks.iter().filter(|disk| disk.weight > 0).map(|disk| disk.node).collect::<BTreeSet<_>>().len();
    if servers < replicas.into() || table.rows.is_empty() {
        return Err(invalid(format!(
            "only {servers} chunk servers accept data, but each replica needs its own server; add chunk servers \
             first"
        )));
    }
    // The size of the partition table is limited. The table must have space for the new pool's owner lists twice: once
    // for the disks that own each partition, and once for the disks to which a partition may move.
    let pool = PoolId::with_replicas(replicas);
    if table.rows_of(pool).is_empty()
        && table.capacity_for_owners(disks.len()) < 2 * table.capacity_needed_by_pool(pool)
    {
        return Err(invalid(
            "the partition table has no space for another replication factor; choose a factor that other directories \
             already use, or wait until no partitions are moving",
        ));
    }
    Ok(())
}

/// Returns the directories that have their own replication factor, and the progress of converting their data.
pub(super) async fn report(context: &Context, leader: &Leader) -> Result<ReplicasReport, ServiceError> {
    let view = context.fresh_view().await?;
    let (folders, pending) = read_state(move || {
        let mut folders = Vec::new();
        for (folder, replicas) in folder_pools::directories_with_replicas(&*view)? {
            folders.extend(ancestry::path_of(&*view, folder)?.map(|path| (path, replicas)));
        }
        folders.sort();
        let queued = |directories| folder_pools::queued(&*view, directories, InodeId(0), COUNTED_MAX);
        Ok((folders, (queued(true)?.len() + queued(false)?.len()) as u64))
    })
    .await?;
    let waits_for = leader.conversion.waits_for.lock().clone().filter(|_| pending > 0);
    let converted_bytes = leader.conversion.bytes.load(Ordering::Relaxed);
    Ok(ReplicasReport { default: leader.cluster.replicas, folders, pending, converted_bytes, waits_for })
}

/// Finds the first of `inodes` that is inside the directory `granted`, and returns the pool of that inode.
pub(super) fn pool_of(view: &dyn ReadView, granted: InodeId, inodes: &[InodeId]) -> Result<PoolId, StorageError> {
    for inode in inodes {
        if let Some(pool) = folder_pools::pool_of(view, *inode)?
            && ancestry::lies_within(view, *inode, granted)?
        {
            return Ok(pool);
        }
    }
    Ok(PoolId::DEFAULT)
}
