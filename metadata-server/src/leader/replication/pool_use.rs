//! Finds out which pools and which replication factor are in use. The default pool keeps the factor with which the
//! cluster was created, and stays in the partition table even if `/` has had another class for years. Reports and
//! checks therefore start from here, and use that factor only to identify pools.

use std::collections::BTreeSet;

use cairn_proto::ids::{InodeId, PoolId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::redundancy::Redundancy;
use cairn_proto::storage_class::StorageClass;

use crate::leader::context::{Context, read_state};
use crate::namespace::{cluster, folder_pools, partition_blocks};
use crate::storage::{ReadView, StorageError};

/// The pools that directories and blocks use.
pub(crate) struct PoolUse {
    /// The replication factor of the default pool.
    default: u8,
    /// The class of `/`.
    pub(crate) root: StorageClass,
    /// The pools in which the class of some directory stores data.
    pub(crate) of_classes: BTreeSet<PoolId>,
    /// The other pools that have blocks: those of snapshots, backups, the trash, and files that await conversion.
    former: BTreeSet<PoolId>,
}

impl PoolUse {
    /// Reads the present state on a thread that may block. Finding a pool empty can skip many deleted keys.
    pub(crate) async fn now(context: &Context) -> Result<Self, ServiceError> {
        let view = context.group.view();
        read_state(move || Self::read(&*view)).await
    }

    pub(crate) fn read(view: &dyn ReadView) -> Result<Self, StorageError> {
        let (default, count) = cluster::cluster(view)?.map_or((0, 0), |record| (record.replicas, record.partitions));
        let root = root_class(view, default)?;
        let classes = folder_pools::directories_with_classes(view)?.into_iter().map(|(_, class)| class).chain([root]);
        let of_classes =
            BTreeSet::from_iter(classes.flat_map(|class| [class.first_pool(default), class.last_pool(default)]));
        let mut former = BTreeSet::new();
        for pool in folder_pools::pools(view)?.into_iter().chain([PoolId::DEFAULT]) {
            if !of_classes.contains(&pool)
                && !partition_blocks::blocks_of_partitions(view, pool.partitions(count), count, None, 1)?.is_empty()
            {
                former.insert(pool);
            }
        }
        Ok(Self { default, root, of_classes, former })
    }

    /// Returns a state in which every pool of the table belongs to a class, and `/` has the default class.
    #[cfg(test)]
    pub(crate) fn all_of(table: &PartitionTable) -> Self {
        let (default, of_classes) = (table.replicas, table.block_pools().collect());
        Self { default, root: StorageClass::with_replicas(default), of_classes, former: BTreeSet::new() }
    }

    /// Returns whether a directory or a block uses the pool.
    pub(crate) fn contains(&self, pool: PoolId) -> bool {
        self.of_classes.contains(&pool) || self.former.contains(&pool)
    }

    /// Returns the pools of the table that are in use.
    pub(crate) fn of_table(&self, table: &PartitionTable) -> impl Iterator<Item = PoolId> {
        table.block_pools().filter(|pool| self.contains(*pool))
    }

    /// Returns the highest number of servers that a pool needs. An unused default pool needs only a write quorum,
    /// because it merely holds the writes that other pools have not accepted.
    pub(crate) fn most_servers(&self, table: &PartitionTable) -> u8 {
        let needed = |pool: PoolId| match pool == PoolId::DEFAULT && !self.contains(pool) {
            true => table.replicas / 2 + 1,
            false => pool.width(table.replicas),
        };
        table.block_pools().map(needed).max().unwrap_or(0)
    }

    /// Adds the replication factors in use to a count of replicas.
    pub(crate) fn describe(&self, count: Redundancy) -> Redundancy {
        let copies = |pool: &PoolId| pool.copies(self.default);
        let replicas = copies(&self.root.pool);
        let factors = BTreeSet::from_iter(self.of_classes.iter().chain(&self.former).map(copies));
        let counted = if count.under_replicated() > 0 { count.fewest_copies } else { replicas };
        Redundancy {
            replicas,
            folder_replicas: factors.into_iter().filter(|factor| *factor != replicas).collect(),
            fewest_copies: self.former.iter().map(copies).fold(counted, u8::min),
            ..count
        }
    }
}

/// Returns the class of `/`. `default` is the replication factor of the default pool.
pub(crate) fn root_class(view: &dyn ReadView, default: u8) -> Result<StorageClass, StorageError> {
    Ok(folder_pools::class_of(view, InodeId::ROOT)?.unwrap_or(StorageClass::with_replicas(default)))
}

/// Returns how many chunk servers must remain for a lost one to be replaced. It suffices that they can restore the
/// class of `/`, or else the fallback pool.
pub(crate) fn servers_for_repair(root: StorageClass, table: &PartitionTable) -> u8 {
    root.pool.width(table.replicas).min(table.replicas_of(table.fallback_pool()))
}
