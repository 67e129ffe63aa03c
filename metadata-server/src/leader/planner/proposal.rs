//! Reads what a plan needs from the state, both without and with the proposed change.

use std::collections::BTreeMap;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{InodeId, PoolId, RequestId};
use cairn_proto::protocol::weights::FULL_WEIGHT;
use cairn_proto::storage_class::StorageClass;

use crate::leader::replication::pool_use::PoolUse;
use crate::namespace::block_sample::{self, Destination};
use crate::namespace::command::{Action, Command};
use crate::namespace::{self, cluster, folder_pools};
use crate::placement::PlacementDisk;
use crate::storage::{ReadView, StorageError, Transaction};

/// A proposed change.
pub(super) struct Proposal {
    /// The sampled blocks, each with the number of blocks that it represents if its pool has too many to examine.
    pub(super) blocks: Vec<(BlockId, Option<f64>)>,
    pub(super) unchanged: Settings,
    pub(super) changed: Settings,
    /// Whether the change only restores full weights, or only cancels conversions. Such a change is never refused.
    pub(super) is_reset: bool,
}

/// What decides where the data ends up.
pub(super) struct Settings {
    pub(super) disks: Vec<PlacementDisk>,
    pub(super) pools: Vec<PoolId>,
    pub(super) in_use: PoolUse,
    /// The class of the directory, if the change is about one.
    pub(super) class: Option<StorageClass>,
    /// The destination of each sampled block.
    pub(super) destinations: Vec<Destination>,
}

impl Proposal {
    /// Examines at most `limit` blocks of each pool. The state does not change.
    pub(super) fn read(
        view: &dyn ReadView,
        disks: Vec<PlacementDisk>,
        actions: Vec<Action>,
        limit: usize,
    ) -> Result<Self, StorageError> {
        let undrains = actions.iter().all(|action| matches!(action, Action::SetWeight { percent: FULL_WEIGHT, .. }));
        let directory = actions.iter().find_map(|action| match action {
            Action::SetClass { directory, .. } | Action::SetReplicas { folder: directory, .. } => Some(*directory),
            _ => None,
        });
        let (mut proposed, mut blocks) = (Transaction::new(view), Vec::new());
        for action in actions {
            namespace::apply(&mut proposed, &Command { time: Default::default(), request: RequestId(0), action })?;
        }
        for pool in pools(view)? {
            let (sample, scale) = block_sample::take(view, pool, limit)?;
            blocks.extend(sample.into_iter().map(|block| (block, scale)));
        }
        let destinations = |view: &dyn ReadView| {
            blocks.iter().map(|(block, _)| block_sample::destination(view, *block)).collect::<Result<Vec<_>, _>>()
        };
        let unchanged = Settings::read(view, disks.clone(), directory, destinations(view)?)?;
        let then = if directory.is_some() { destinations(&proposed)? } else { unchanged.destinations.clone() };
        let adds_nothing =
            then.iter().zip(&unchanged.destinations).all(|(new, old)| new.new_pools.is_subset(&old.new_pools));
        let is_reset = undrains || (directory.is_some() && adds_nothing);
        let changed = Settings::read(&proposed, disks, directory, then)?;
        Ok(Self { blocks, unchanged, changed, is_reset })
    }

    /// Returns the share by which the sample may overstate the data that the change converts: two standard deviations.
    pub(super) fn sampling_error(&self) -> f64 {
        let both = self.unchanged.destinations.iter().zip(&self.changed.destinations);
        match both.zip(&self.blocks).filter(|((old, new), (_, scale))| scale.is_some() && old != new).count() {
            0 => 0.0,
            hits => (2.0 / (hits as f64).sqrt()).min(1.0),
        }
    }
}

impl Settings {
    /// Returns the pools that a directory or a block uses.
    pub(super) fn used_pools(&self) -> impl Iterator<Item = &PoolId> {
        self.pools.iter().filter(|pool| self.in_use.contains(**pool))
    }

    fn read(
        view: &dyn ReadView,
        mut disks: Vec<PlacementDisk>,
        directory: Option<InodeId>,
        destinations: Vec<Destination>,
    ) -> Result<Self, StorageError> {
        let mut recorded = BTreeMap::new();
        for server in cluster::chunk_servers(view)? {
            for &(disk, _, capacity) in &server.disks {
                recorded
                    .insert((server.node, disk), (server.weight(disk, capacity), server.labels.get(&disk).copied()));
            }
        }
        for disk in &mut disks {
            if let Some(settings) = recorded.get(&(disk.node, disk.disk)) {
                (disk.weight, disk.label) = *settings;
            }
        }
        let class = directory.map_or(Ok(None), |directory| folder_pools::class_of(view, directory))?;
        Ok(Self { disks, pools: pools(view)?, in_use: PoolUse::read(view)?, class, destinations })
    }
}

fn pools(view: &dyn ReadView) -> Result<Vec<PoolId>, StorageError> {
    Ok([PoolId::DEFAULT].into_iter().chain(cluster::pools(view)?).collect())
}
